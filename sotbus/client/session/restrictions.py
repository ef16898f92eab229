"""The options and variables that restrict an agent's conversation, which ``sotbus spawn --resume`` repeats.

They are not in the session's record. A container can read and write that, and an option such as Claude Code's
``--settings`` can hold a key or name a command. So they have a private file in the state folder, which no container
mounts, and the record says only that there is one.
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.client.session.conversation import conversation_uuid
from sotbus.client.session.provider import Provider
from sotbus.client.session.record import Records, paths_in
from sotbus.client.session.states import Restricted
from sotbus.client.state_folder import state_path
from sotbus.folder.folder import make_folders, remove_quietly, replace_file

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.client.session.record import Record
    from sotbus.client.state_folder import Located

UUID_CHARACTERS = 36


@dataclass(repr=False)
class Restrictions:
    """The restrictions with which an agent's process was started.

    :param options: each option with its values.
    :param variables: the environment variables that restrict it, or choose its settings.
    :param folder: the folder to which their relative paths refer.
    :param provider: its model provider, which a resume checks and does not repeat; None if that was not recorded.
    """

    options: Sequence[Sequence[str]]
    variables: dict[str, str]
    folder: str
    provider: Provider | None = None

    def __post_init__(self) -> None:
        self.options = [list(option) for option in self.options]  # so that a damaged file fails when it is loaded
        self.variables = dict(self.variables)

    def __repr__(self) -> str:
        return f"<Restrictions {' '.join(self.names)}>"  # a value may be a key

    @property
    def names(self) -> list[str]:
        """The names of the options and variables. Unlike their values, these may be shown."""
        return [*dict.fromkeys(option[0] for option in self.options), *self.variables]


def restrictions_folder(client: Located) -> str:
    """Return the folder of the files. The path that a node publishes is not used, since a container can change it."""
    return f"{state_path(client.environ, client.settings.node_state)}/restrictions/{client.box.declared_host}"


def _path(client: Located, record: Record) -> str:
    """Name the file after the ID that a resume would use, so that no record can choose another conversation's file."""
    conversation = conversation_uuid(record.harness, record.native or record.conversation)
    return f"{restrictions_folder(client)}/{conversation}.json"


def store(client: Located, record: Record, restrictions: Restrictions) -> None:
    """Replace the restrictions of a record's conversation, and note in the record if it has any. *Errors*: OSError."""
    path = _path(client, record)
    remove_quietly(path)  # an earlier run's must not outlast a failed write
    has_provider = restrictions.provider is not None and bool(restrictions.provider.digests)
    is_needed = bool(restrictions.names) or has_provider
    try:  # even without restrictions, the file tells that no variable chose the provider
        make_folders(os.path.dirname(path))
        replace_file(path, json.dumps(restrictions, default=vars).encode())
    except OSError:
        if is_needed:
            raise
    record.restrictions = Restricted.STORED if is_needed else Restricted.NO


def load(client: Located, record: Record) -> Restrictions | None:
    """Return the restrictions of a record's conversation, or None if it had some that cannot be read."""
    try:
        stored = dict(json.loads(client.folder.files.read(_path(client, record))))
        provider = stored.pop("provider", None)
        return Restrictions(**stored, provider=Provider(**provider) if provider else None)
    except FileNotFoundError:
        return None if record.restrictions == Restricted.STORED else Restrictions((), {}, record.folder)
    except (OSError, ValueError, TypeError):
        return None


def list_unused(client: Located) -> list[str]:
    """Return the paths of the files whose conversation has no lasting record, and so cannot be resumed."""
    recorded = {os.path.basename(path)[:UUID_CHARACTERS] for path in paths_in(Records(client.folder, client.box).by_id)}
    stored = paths_in(restrictions_folder(client))
    return [path for path in stored if os.path.basename(path)[:UUID_CHARACTERS] not in recorded]
