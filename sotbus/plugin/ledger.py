"""An installer's record of what it changed outside of its own folder."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from sotbus.config import documents
from sotbus.config.baseline import Baseline
from sotbus.folder.folder import remove_quietly

FILES = "files.json"
"""The name of the JSON file that lists the installed files.

It maps each path to the backup of the user's file that was replaced, or to ``""`` if none was.
"""

PROFILES = "profiles.json"
"""The name of the JSON file that lists the agent's profiles (folders of settings) that sotbus is installed in.

It maps each profile to the folders that the installer created for it.
"""

BASELINES = "baselines.json"
"""The name of the JSON file that stores the original state (:class:`Baseline`) of each edited settings file."""


class Ledger:
    """The JSON files in an installer's folder that record its changes, so that they can be undone.

    A damaged file counts as empty. *Errors* of all methods: OSError.
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder

    def files(self) -> dict[str, str]:
        return self._read(FILES, str)

    def note_files(self, files: Mapping[str, str]) -> None:
        self._write(FILES, self.files() | dict(files))

    def profiles(self) -> list[str]:
        return list(self._read(PROFILES, list))

    def note_profile(self, profile: str, paths: Iterable[str]) -> None:
        """Record that sotbus is being installed into a profile (an agent's folder of settings).

        The missing parent folders of ``paths`` are recorded too, so that they can be removed again.
        """
        profiles = self._read(PROFILES, list)
        missing = {str(folder) for path in paths for folder in Path(path).parents if not os.path.lexists(folder)}
        noted = sorted({*map(str, profiles.get(profile, ())), *missing})
        if profiles.get(profile) != noted:
            self._write(PROFILES, profiles | {profile: noted})

    def remove_empty_folders(self) -> None:
        created = [str(folder) for folders in self._read(PROFILES, list).values() for folder in folders]
        for folder in sorted(created, reverse=True):
            with suppress(OSError):
                os.rmdir(folder)

    @contextmanager
    def baseline(self, path: str) -> Iterator[Baseline]:
        """Yield a settings file's :class:`Baseline`, which records what was empty before sotbus edited the file.

        If the ``with`` block changes the baseline, save it afterwards. It is saved under the file's real path, so all
        symbolic links to one file share a baseline.
        """
        baselines, path = self._read(BASELINES, dict), os.path.realpath(path)
        baseline = Baseline.restore(baselines.get(path))
        before = asdict(baseline)
        yield baseline
        if asdict(baseline) != before and os.path.isdir(self._folder):
            self._write(BASELINES, baselines | {path: asdict(baseline)})

    def is_written(self, path: str) -> bool:
        """Return whether any installer wrote this file, under this name or through a linked folder."""
        return any(_location(other) == _location(path) for _, other in self._all_files())

    def withdraw(self, paths: Iterable[str]) -> None:
        """Delete installed files, and restore the user's files that they replaced.

        A file stays on disk if another installation of sotbus, in another agent or folder of settings, uses it through
        a symbolic link.

        Each path is removed from the ledger as soon as it is handled. Otherwise a second run after a failure would
        mistake a restored file for an installed one, and delete it.
        """
        for path in list(paths):
            backup = self.files()[path]
            heirs = [
                (ledger, other)
                for ledger, other in self._all_files()
                if (ledger, other) != (self, path) and os.path.realpath(other) == _location(path)
            ]
            if not heirs:
                _restore(path, backup)
            for ledger, other in heirs:
                if backup and _location(other) == _location(path):
                    ledger.note_files({other: backup})
            self._write(FILES, {other: kept for other, kept in self.files().items() if other != path})

    def _all_files(self) -> Iterator[tuple[Ledger, str]]:
        own = Path(self._folder)
        others = [Ledger(str(path.parent)) for path in own.parent.glob(f"*/{FILES}") if path.parent != own]
        return ((ledger, path) for ledger in (self, *others) for path in ledger.files())

    def _read(self, name: str, kind: type) -> dict[str, Any]:
        try:
            found = json.loads(documents.read(f"{self._folder}/{name}"))
            return {path: value for path, value in found.items() if os.path.isabs(path) and isinstance(value, kind)}
        except (ValueError, AttributeError):
            return {}

    def _write(self, name: str, entries: Mapping[str, object]) -> None:
        if entries:
            documents.write(f"{self._folder}/{name}", json.dumps(entries, indent=2) + "\n")
        else:
            remove_quietly(f"{self._folder}/{name}")


def _location(path: str) -> str:
    """Resolve the symbolic links in a path, except in its last component."""
    return os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))


def _restore(path: str, backup: str) -> None:
    """Replace an installed file with the backup of the user's file, or delete it if there is no backup.

    After a deletion, the file's folder is removed too if it is named ``sotbus`` and is empty.
    """
    if backup and os.path.lexists(backup):
        os.replace(backup, path)
        return
    with suppress(FileNotFoundError, NotADirectoryError):
        os.unlink(path)
    if Path(path).parent.name == "sotbus":
        with suppress(OSError):
            Path(path).parent.rmdir()
