"""Whether a spoke may declare a comm folder that is not on its local disk to be its own (``[topology] folder``).

A folder needs one owner, whose node answers for its handles. Boxes that share a home must not all claim it.
"""

from __future__ import annotations

import glob
import os
from contextlib import suppress

from sotbus.comm.lock.gate import ManagerRecord
from sotbus.config import loader
from sotbus.errors import ConfigError
from sotbus.machine import mounts
from sotbus.machine.box import Box


def obstacle(box: Box, config: str, config_folder: str, record: ManagerRecord | None, can_file: bool) -> str:
    """Return why this box must not claim its comm folder, or ``""`` if it may.

    :param config: the file that would get the setting.
    :param config_folder: the folder in which the boxes that share this home have their config files.
    :param record: the comm folder's lock record, which names the machine that set the folder up.
    :param can_file: whether this box locks the inboxes as the record says.
    """
    own = os.path.join(config_folder, f"{box.declared_host}.toml")
    if config != own and mounts.of_mount(box.mount_of(config)).network:
        return f"other boxes may read {config}"
    if owner := find_owner(config_folder, own, config):
        return f"{owner} owns it"
    # If that machine's config is here, it has made no claim.
    if record and record.writer != box.machine_id and not (can_file and _other_configs(config_folder, own, config)):
        return "another machine set it up"
    return ""


def find_owner(config_folder: str, *own: str) -> str:
    """Return the other host whose config claims the comm folder, or ``""``. ``own`` are this box's config files."""
    for path in _other_configs(config_folder, *own):
        host = os.path.basename(path).removesuffix(".toml")
        with suppress(ConfigError):
            settings = loader.load(path, None, loader.supplement_file(os.environ, host, path))
            if settings.own_folder or (settings.hub or "").lower() == host.lower():
                return host
    return ""


def _other_configs(config_folder: str, *own: str) -> list[str]:
    return [
        path
        for path in sorted(glob.glob(os.path.join(glob.escape(config_folder), "*.toml")))
        if path not in own and os.path.basename(path) != loader.COMMON_LEAF
        if not path.endswith((".peers.toml", loader.SUPPLEMENT_ENDING))
    ]
