"""One entry of registry.json: its fields, whether its session is alive, and which session owns it.

Other sot-comm programs write the same file, so a field may be missing or have any type, and unknown fields must survive
a rewrite (sot-comm v1, registry.json).
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import Any, Protocol

from sotbus.machine.processes import ProcessId
from sotbus.wire.message import is_stamp, shown, stamp


class Observer(Protocol):
    """An object that can tell whether a local process is running.

    Commands use a ``Session`` object for this, and the node uses a ``Processes`` object.
    """

    @property
    def host(self) -> str:
        """The host name that this box writes into the registry."""

    @property
    def pidns(self) -> str:
        """The observer's PID namespace; ``""`` if it is unknown."""

    def is_alive(self, pid: int, start: int, /) -> bool:
        """Check whether a process with this PID and start time (in clock ticks) runs in this PID namespace."""

    def is_alive_elsewhere(self, process: ProcessId, /) -> bool | None:
        """Check whether a process of this host runs in another PID namespace. Return None if that is unknown."""


LIVE_S = 600
"""How long a handle stays live after its ``last_seen``, in seconds."""

SPAWNING = "spawning"
"""The status of an entry whose session was started by ``sotbus spawn`` and has not joined yet."""

PROCESS_FIELDS = ("conversation", "exited", "pid", "pidns", "shared_pid", "shared_start", "start")
"""The fields that describe the session's process."""

ROW_PREFIX, ROW_DIGITS = "ws-", 12
"""The form of the workspace IDs that a node gives: this prefix, and so many hex digits.

sot-comm's daemon puts the row's name and another dash after the same prefix.
"""

OWN_FIELDS = frozenset(("harness", "instance", "slot", "conversation", "pid", "shared_pid"))
"""Fields of a registry entry that only sotbus writes. Each of its other fields comes with one of these."""

MAX_TICK_DIGITS = 20
"""Maximum number of digits in a process's start time, which is a 64-bit count of clock ticks.

The limit matters because ``int()`` rejects very long strings.
"""

_stale_at = (-1, "")
"""A cache for :func:`is_live`: the current second, and the newest ``last_seen`` that counts as stale then.

It saves formatting that timestamp again for every handle in a listing.
"""


class _TextField:
    """A string field of an :class:`Entry`, which reads as ``""`` if it is missing or has another type."""

    def __set_name__(self, _owner: type, name: str) -> None:
        self._name = name

    def __get__(self, entry: Entry, _owner: type) -> str:
        value = entry.fields.get(self._name)
        return value if isinstance(value, str) else ""

    def __set__(self, entry: Entry, value: str) -> None:
        entry.fields[self._name] = str(value)  # marshal, which finds the changed entries, refuses an enum's member


class Entry:
    """A typed view of one registry entry. Assigning to a field changes the underlying JSON object.

    :param fields: the JSON object, including the fields that sotbus does not know. It is not copied.
    """

    __slots__ = ("fields",)

    # Fields of sot-comm v1. Times are UTC timestamps.
    host = _TextField()
    workspace_id = _TextField()
    repo = _TextField()
    root = _TextField()
    status = _TextField()
    joined = _TextField()
    last_seen = _TextField()
    state = _TextField()
    summary = _TextField()
    status_at = _TextField()
    stop_at = _TextField()
    nonce = _TextField()

    # Fields that only sotbus writes.
    harness = _TextField()
    instance = _TextField()
    """The session's ID."""
    slot = _TextField()
    """The name of the session's self file, which stores its handle between commands. It identifies the entry's owner.
    """
    conversation = _TextField()
    """The agent program's ID for the conversation. It is set only if one process runs several conversations."""
    service_ended = _TextField()
    """When a service's program stopped serving; ``""`` if it serves, or nobody has recorded its end."""
    exited = _TextField()
    """When its own node found that a terminal or program had exited. The other hosts cannot see that."""
    release = _TextField()
    """The release of sotbus that a named program runs, which may be older than its node's."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self.fields = fields

    def __repr__(self) -> str:
        return f"Entry({self.fields!r})"

    @classmethod
    def find(cls, agents: Mapping[str, Any], handle: str) -> Entry | None:
        """Return a handle's entry, or None if it is missing or not a JSON object.

        :param agents: the registry's ``agents`` object.
        """
        fields = agents.get(handle)
        return cls(fields) if isinstance(fields, dict) else None

    @classmethod
    def find_or_empty(cls, agents: Mapping[str, Any], handle: str) -> Entry:
        """Return a handle's entry, or one without fields if :meth:`find` finds none."""
        return cls.find(agents, handle) or cls({})

    @classmethod
    def items(cls, agents: Mapping[str, Any]) -> Iterator[tuple[str, Entry]]:
        """Yield each handle with its entry, skipping values that are not JSON objects."""
        return ((handle, cls(fields)) for handle, fields in agents.items() if isinstance(fields, dict))

    @property
    def expertise(self) -> list[str]:
        """The topics that the session named when it joined."""
        words = self.fields.get("expertise")
        return [word for word in words if isinstance(word, str)] if isinstance(words, list) else []

    @property
    def has_slot(self) -> bool:
        """Whether the entry names the file in which its session stores its handle (the self file).

        sotbus writes this ``slot`` field; other sot-comm programs do not.
        """
        return "slot" in self.fields

    @property
    def is_service(self) -> bool:
        """Whether a program has served requests under this handle; see :mod:`sotbus.client.session.service_mark`."""
        return self.fields.get("service") is True

    @property
    def is_paused(self) -> bool:
        """Whether a named program is paused; see :mod:`sotbus.client.session.service_pause`."""
        return self.fields.get("paused") is True

    @is_paused.setter
    def is_paused(self, is_paused: bool) -> None:
        if is_paused:
            self.fields["paused"] = True
        else:
            self.remove("paused")

    @property
    def is_spawning(self) -> bool:
        """Whether ``sotbus spawn`` has reserved the handle for a session that has not joined yet."""
        return self.status == SPAWNING and self.has_slot

    @property
    def is_foreign_row(self) -> bool:
        """Whether the entry is of another daemon's row: it has a workspace ID that no sotbus node gave.

        An entry without any field of sotbus is so, whatever the form of its ID.
        """
        row = self.workspace_id
        digits = row[len(ROW_PREFIX) :]
        is_hex = not digits.strip("0123456789abcdef")
        has_our_form = row.startswith(ROW_PREFIX) and len(digits) == ROW_DIGITS and is_hex
        return bool(row) and (not has_our_form or OWN_FIELDS.isdisjoint(self.fields))

    def is_closed_to(self, row: str) -> bool:
        """Check whether the entry is of another daemon's row, and a session with the workspace ID ``row`` is outside.

        Such a session must not use the handle. While the entry is live, it must not take or remove it either: a row
        keeps its handle when its agent exits, so no process proves that the handle is free.
        """
        return self.workspace_id != row and self.is_foreign_row

    def describe_row(self) -> str:
        """Format another daemon's row for an error message."""
        return f"another daemon's row ({shown(self.workspace_id)[:64]} on {shown(self.host)[:64] or '?'})"

    @property
    def is_conversation(self) -> bool:
        """Whether the session has no process of its own, but shares one with other conversations."""
        fields = self.fields
        return "pid" not in fields and ("conversation" in fields or "shared_pid" in fields)

    @property
    def pidns(self) -> str:
        """The PID namespace in which the session ran; ``""`` if it is not recorded."""
        value = self.fields.get("pidns")
        return value if isinstance(value, str) else ""

    @property
    def process(self) -> ProcessId | None:
        """The process that the session runs in, alone or with other conversations; None if no valid one is recorded.

        The registry has no boot id, so the result's ``boot`` is always empty.
        """
        fields = self.fields
        if "pid" in fields:
            pid, start = fields["pid"], fields.get("start")
        else:
            pid, start = fields.get("shared_pid"), fields.get("shared_start")
        if isinstance(start, str) and start.isascii() and start.isdigit() and len(start) <= MAX_TICK_DIGITS:
            start = int(start)
        if type(pid) is not int or type(start) is not int or pid <= 0:
            return None
        return ProcessId(pid, start, self.pidns, "")

    def has_process(self, pid: int, start: int | str) -> bool:
        """Check whether the session runs in the process with this PID and start time (in clock ticks)."""
        process = self.process
        return process is not None and process.pid == pid and str(process.start) == str(start)

    @property
    def own_pid(self) -> int | None:
        """The PID of the session's process, or None if other conversations run in the same process."""
        pid = self.fields.get("pid")
        return pid if type(pid) is int else None

    def describe_process(self) -> str:
        """Format the session's process or conversation for an error message."""
        fields = self.fields
        if self.is_conversation:
            return f"conversation {shown(str(fields.get('conversation', '?')))[:64]} of pid {fields.get('shared_pid')}"
        return f"pid {fields.get('pid')}"

    def copy(self) -> Entry:
        """Return a shallow copy, on which a change can be tried without affecting the registry's cache."""
        return Entry(dict(self.fields))

    def set_state(self, state: str, now: str) -> None:
        """Set the session's work state, and set ``status_at`` and ``last_seen`` to the timestamp ``now``."""
        self.state, self.status_at, self.last_seen = state, now, now

    def remove(self, *names: str) -> None:
        """Remove these fields, if they are present."""
        for name in names:
            self.fields.pop(name, None)

    def is_on(self, host: str) -> bool:
        """Check whether the entry was written on a host. Case is ignored, as in DNS and in the sot-comm daemon."""
        return self.host.lower() == host.lower()

    def is_live(self, now_s: float | None = None) -> bool:
        """Check whether the session was last seen less than ``LIVE_S`` seconds ago.

        This is how sot-comm defines a live session. Unlike a check of the process, it works from any machine.
        """
        return is_live(self.fields.get("last_seen"), now_s)

    def is_alive(self, observer: Observer) -> bool | None:
        """Check whether the session's process runs on the observer's box.

        Return True if it runs, False if it has exited, and None if that cannot be known: the entry is of another host
        or of a PID namespace that the observer cannot see, or records no process.
        """
        process = self.process if self.is_on(observer.host) else None
        if process is None:
            return None
        if process.pidns == observer.pidns:
            return observer.is_alive(process.pid, process.start)
        if process.pidns and observer.pidns:
            return observer.is_alive_elsewhere(process)
        # One namespace is unknown. A match of both PID and start tick is no accident, but a miss proves nothing.
        return observer.is_alive(process.pid, process.start) or None

    def has_exited(self, observer: Observer) -> bool:
        """Check whether the entry is of a terminal, or a program other than a service, whose process has exited."""
        if self.harness or self.is_service:
            return False
        is_alive = self.is_alive(observer)
        return bool(self.exited) if is_alive is None else not is_alive

    def is_starting(self, observer: Observer) -> bool:
        """Check whether the handle is reserved for a spawned program that runs on the observer's box.

        The field ``spawned`` describes that program as an entry does. It may be a wrapper of the session's process.
        """
        return self.is_spawning and bool(Entry.find_or_empty(self.fields, "spawned").is_alive(observer))

    def may_be_alive(self, observer: Observer) -> bool:
        """Check whether a session on the observer's machine may still be using this entry.

        If so, no other session may take its handle.

        If :meth:`is_alive` cannot tell whether the process runs, return whether ``last_seen`` is recent. Return False
        for an entry that records neither a process nor a conversation, such as one that the sot-comm scripts wrote.
        """
        if not self.is_on(observer.host):
            return False
        if self.is_spawning:
            return self.is_live() or self.is_starting(observer)
        is_alive = self.is_alive(observer)
        if is_alive is not None:
            return is_alive
        return (self.process is not None or self.is_conversation) and self.is_live()

    def belongs_to(
        self,
        *,
        slot: str = "",
        instance: str = "",
        process: ProcessId | None = None,
        conversation: str | None = None,
    ) -> bool | None:
        """Check whether this entry belongs to the session that the arguments describe.

        A ``slot`` is the name of the file that stores a session's handle, and identifies one session in one project. If
        both the caller and the entry have a slot, return whether the two are equal. Otherwise a match of either the
        session ID (``instance``) or the process is enough. The process is compared because the entry's ID can be
        outdated: an agent's ``/clear`` changes the ID, and a full disk can prevent the entry's update. Return None if
        the entry has nothing to compare with.

        :param process: compared by :meth:`ProcessId.matches`.
        :param conversation: the session's conversation in that process; ``""`` if the process runs only one. Without
            this argument, a process that several conversations share is not compared, because the process alone does
            not identify the session.
        """
        if slot and self.slot:
            return slot == self.slot
        if instance and instance == self.instance:
            return True
        if process is not None and self.process is not None and (conversation is not None or not self.is_conversation):
            return self.process.matches(process) and conversation in (None, self.conversation)
        return False if instance and self.instance else None


def is_live(last_seen: object, now_s: float | None = None) -> bool:
    """Check whether a timestamp is less than ``LIVE_S`` seconds old.

    A timestamp in the future counts as live, and a malformed one does not.

    :param now_s: seconds since the epoch; by default this machine's clock.
    """
    global _stale_at
    now, stale_at = int(time.time() if now_s is None else now_s), _stale_at
    if stale_at[0] != now:
        stale_at = _stale_at = now, stamp(now - LIVE_S)
    return isinstance(last_seen, str) and last_seen > stale_at[1] and is_stamp(last_seen)


def is_time(text: str) -> bool:
    """Check whether a text is a timestamp with a valid date and time."""
    return age_s(text) is not None


def age_s(text: object, now_s: float | None = None) -> int | None:
    """Return a timestamp's age in whole seconds, negative if it is in the future; None if it is not a valid time."""
    if not isinstance(text, str) or not is_stamp(text):
        return None
    from datetime import UTC, datetime

    try:
        then = datetime(
            int(text[:4]), int(text[5:7]), int(text[8:10]), int(text[11:13]), int(text[14:16]), int(text[17:19]),
            tzinfo=UTC,
        )  # fmt: skip
    except ValueError:
        return None
    now = time.time() if now_s is None else now_s
    return int(now) - int(then.timestamp())
