"""The user's drop-in files (systemd.unit(5)), which follow the node's unit when its name changes."""

from __future__ import annotations

import filecmp
import os
import shutil
from contextlib import suppress
from pathlib import Path

from sotbus.admin.setup import migrations
from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.client.session.autostart import RECORD_ENDING, hosts_set_up
from sotbus.config import documents
from sotbus.node import systemd

COPIED_TO = "copied-to"
"""The file in which a drop-in folder lists the units that have a copy of it, so that a deleted copy stays deleted.

systemd reads only the files that end in ``.conf``.
"""


def add_step(plan: SetupPlan, record: SetupRecord, unit: str) -> bool:
    """Add a step that gives a unit the drop-ins of its former names, if it lacks any. Return whether it does."""
    if not unit or systemd.is_foreign(unit):
        return False
    common = f"{os.path.dirname(unit)}/{systemd.NAME}"
    former = [record.unit] if record.unit not in ("", unit) else []
    if renamed := migrations.find_renamed_unit(unit, record.unit):
        former.append(renamed)
    folder, name = os.path.split(record.path)
    is_alone = set(hosts_set_up(folder)) <= {name.removesuffix(RECORD_ENDING)}
    found = {old: files for old in former if (files := _pending(old, unit))}

    def carry_all() -> str:
        for old in found:
            _carry_over(old, unit, is_shared=old == common and not is_alone)
        return "carried over"

    if found:
        details = [str(file) for files in found.values() for file in files]
        plan.add("unit", f"carry your settings over to {unit}.d:", carry_all, details)
    return bool(found)


def _carry_over(old: str, new: str, *, is_shared: bool) -> None:
    """Move the drop-ins of the unit ``old`` to the unit ``new``. *Errors*: OSError.

    :param is_shared: copy them instead, since other hosts may need them. A linked or read-only folder is copied too.
    """
    source, files = Path(f"{old}.d"), _pending(old, new)
    for file in files:
        _copy(file, Path(f"{new}.d"))
    if is_shared or source.is_symlink() or not os.access(source, os.W_OK):
        with suppress(OSError), open(source / COPIED_TO, "a", encoding="utf-8") as note:
            note.write(os.path.basename(new) + "\n")
    else:
        for file in files:
            file.unlink()
        with suppress(OSError):
            source.rmdir()


def _pending(old: str, new: str) -> list[Path]:
    """List the drop-ins of ``old`` that are still to be carried over to ``new``."""
    source, target = Path(f"{old}.d"), Path(f"{new}.d")
    if source.resolve() == target.resolve() or os.path.basename(new) in documents.read(f"{source}/{COPIED_TO}").split():
        return []
    files = sorted(file for file in source.glob("*.conf") if file.exists() and not file.is_dir())
    return files if os.access(source, os.W_OK) else [file for file in files if not _place(file, target).exists()]


def _place(file: Path, folder: Path) -> Path:
    """Return the path for a copy of a drop-in: a free one, or one that has the same content.

    A different file of the same name is newer, and must win. systemd applies ``NAME-old.conf`` before ``NAME.conf``.
    """
    path = folder / file.name
    while os.path.lexists(path) and not (path.exists() and filecmp.cmp(file, path, shallow=False)):
        path = path.with_stem(f"{path.stem}-old")
    return path


def _copy(file: Path, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    path = _place(file, folder)
    if file.is_symlink() or file.parent.is_symlink():  # it belongs to a collection of dotfiles
        if path.resolve() != file.resolve() or path.is_symlink():
            path.unlink(missing_ok=True)
            path.symlink_to(file.resolve())
    elif path.is_symlink() or not path.exists():  # a link may lead to the file that is being moved
        path.unlink(missing_ok=True)
        path.touch(0o600)  # it may hold a password
        shutil.copy2(file, path)
