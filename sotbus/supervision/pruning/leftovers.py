"""The search for what ended sessions leave behind, apart from mail.

That is their registry entries, their record files, the self files in which they remember their handles, and their
hooks' state files.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from enum import StrEnum
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sotbus.agents.hook.presence import FAULT_TICK, MAIL_TICK
from sotbus.bus.program import self_leaf
from sotbus.client.session import agent_text, old_rows, restrictions
from sotbus.client.session import record as records
from sotbus.client.session.record import Records
from sotbus.config.loader import cache_folder
from sotbus.folder.mailbox.owner import owners_folder
from sotbus.folder.registry.entry import Entry
from sotbus.machine.processes import is_alive
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.client.session.client import Client


LONG_KEY = 21
"""Minimum length of an identifier that is searched for in file names. A short handle would match by chance."""

_PROCESS = re.compile(r"-(?=(\d{1,9})-(\d+))")
"""The pattern of a pid and the process's start time (in clock ticks) in a file name."""

_TEMPORARY = re.compile(r"\.(tmp|prune)\.\d+\.\d+(\.old)?$")


class LeftoverKind(StrEnum):
    """The kind of a file that is pruned. Each value is the noun under which such files are counted."""

    RECORDS = "session records"
    SELF_FILES = "self files"
    HOOK_FILES = "hook files"
    TEMPORARY_FILES = "temporary files"
    JOB_LOGS = "job logs"


def old_entries(client: Client, agents: Mapping[str, Any], older_s: float, *, services: bool = False) -> dict[str, int]:
    """Return the age in seconds of each stale registry entry that sotbus wrote on this box; see ``old_rows.find``."""
    host = client.box.declared_host
    own = {handle: entry.fields for handle, entry in Entry.items(agents) if entry.has_slot and entry.is_on(host)}
    return old_rows.find(client, own, older_s, services=services)


class Leftovers:
    """The search for files that this box's ended sessions have left in the comm folder (``~/.sot-comm`` by default).

    ``in_use`` holds the IDs, handles and other identifiers of the sessions whose files must be kept.

    :param agents: the registry entries that stay. Their sessions' files are kept.
    :param before_s: the cutoff, in seconds since the epoch. A session counts as ended if it is not running and its
        files have not changed since the cutoff.
    """

    def __init__(self, client: Client, agents: Mapping[str, Any], before_s: float) -> None:
        self.records = Records(client.folder, client.box)
        self.in_use = set(agents)
        self._client = client
        self._before_s = before_s
        self._old_records: set[str] = set()
        for _, entry in Entry.items(agents):
            self.in_use |= {entry.instance, entry.slot, entry.conversation}
        for path in records.paths_in(self.records.current):
            record = records.read(shared_files, path) or records.Record()
            if self.is_recent(path) or (not record.ended and self.records.runs(record) is not False):
                self.in_use |= {
                    record.instance,
                    record.former,
                    record.conversation,
                    record.native,
                    *record.handles.values(),
                }
            else:
                self._old_records.add(path)
        self.in_use.discard("")

    def is_recent(self, path: str) -> bool:
        try:
            return os.lstat(path).st_mtime >= self._before_s
        except FileNotFoundError:
            return False

    def files(self, *folders: str) -> Iterator[tuple[LeftoverKind, str]]:
        """Yield the kind and path of each file that can be removed. *Errors*: OSError.

        :param folders: more folders to search for the temporary files of killed processes.
        """
        folder, host = self._client.folder, self._client.box.declared_host
        for path in sorted(self._old_records):
            if not self.is_recent(path):
                yield LeftoverKind.RECORDS, path
        for path in restrictions.list_unused(self._client) + agent_text.list_unused(self._client):
            if not self.is_recent(path):
                yield LeftoverKind.RECORDS, path
        for entry in self._old(self.records.current):
            record = entry.path.removesuffix(".lock")
            if record != entry.path and (record in self._old_records or not os.path.lexists(record)):
                yield LeftoverKind.RECORDS, entry.path
        program_prefix = self_leaf(host, "").removesuffix(".txt")
        kept_programs = {self_leaf(host, name) for name in self.in_use}
        for entry in self._old(folder.selves):
            if entry.name.startswith(program_prefix):
                is_left = entry.name not in kept_programs
            else:
                is_left = entry.name.startswith(f"{host}__sotbus-") and self._is_free(entry.name)
            if is_left and entry.name.endswith(".txt"):
                yield LeftoverKind.SELF_FILES, entry.path
        hooks = ((folder.state, (MAIL_TICK, FAULT_TICK)), (cache_folder(self._client.environ), ("hook-",)))
        for place, prefixes in hooks:
            for entry in self._old(place):
                if entry.name.startswith(prefixes) and not _TEMPORARY.search(entry.name) and self._is_free(entry.name):
                    yield LeftoverKind.HOOK_FILES, entry.path
        written = (folder.selves, folder.cursors, owners_folder(folder), self.records.current, self.records.by_id)
        for place in (*written, *folders):
            yield from ((LeftoverKind.TEMPORARY_FILES, entry.path) for entry in self._old(place, _TEMPORARY))

    def _old(self, folder: str, pattern: re.Pattern[str] | None = None) -> Iterator[os.DirEntry[str]]:
        with suppress(FileNotFoundError), os.scandir(folder) as entries:
            for entry in entries:
                if (pattern is None or pattern.search(entry.name)) and not self.is_recent(entry.path):
                    yield entry

    @cached_property
    def _long_keys(self) -> dict[str, list[str]]:
        """The IDs and slots in use, by their last ``LONG_KEY`` characters."""
        found: dict[str, list[str]] = {}
        for key in self.in_use:
            if len(key) >= LONG_KEY:
                found.setdefault(key[-LONG_KEY:], []).append(key)
        return found

    def _is_free(self, name: str) -> bool:
        """Check that a file name refers to neither a kept session nor a running process."""
        for end in range(LONG_KEY, len(name) + 1):
            if any(key in name for key in self._long_keys.get(name[end - LONG_KEY : end], ())):
                return False
        return not any(is_alive(int(pid), start, self._client.box.proc) for pid, start in _PROCESS.findall(name))
