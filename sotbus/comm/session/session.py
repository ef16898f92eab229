"""A session: its self file, the process or conversation that it is, and which registry entries are its own.

Two sessions of one box and one folder must never take each other's handle, whether or not a launcher pinned anything.
:mod:`sotbus.comm.session.key` finds out which session this process belongs to.
"""

from __future__ import annotations

import os

from sotbus.comm.registry_entry import is_live
from sotbus.comm.session.self_file import NOPANE, TEMP_BYTES
from sotbus.errors import FolderError, GateRefused
from sotbus.machine.box import MAX_LEAF_BYTES
from sotbus.machine.processes import Ancestry, is_alive, pid_namespace, start_ticks
from sotbus.wire.message import shown, unicode_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from sotbus.machine.box import Box

REPIN_HINT = "unset SOT_COMM_SELF_FILE and SOT_WORKSPACE_ID, then run 'sotbus join'"

SPAWNING = "spawning"
"""The status of an entry whose session has not joined yet."""

ROOT_SUFFIX = len("-01234567.txt")
"""Length of the end of a self file's name that tells one session's projects apart."""

PROCESS_FIELDS = ("conversation", "pid", "pidns", "shared_pid", "shared_start", "start")
"""The fields of an entry about its session's process."""


class Session:
    """This process's session.

    :param own_path: the self file that is this session's alone.
    :param shared_path: the box's ``nopane`` file, written for other clients; None for a pin or a row.
    :param row: the workspace id its registry entry gets, or ``""``.
    :param process: pid and start tick that a join records; ``(0, "")`` where it is not known, or runs other
        conversations too.
    :param harness: the name of the nearest harness among the ancestors, or ``""``.
    :param conversation: the harness's conversation, where its process runs several; ``""`` otherwise.
    :param shared: pid and start tick of the process that runs this conversation and others.
    :param retired: the self file that earlier releases gave to all conversations of that process, or ``""``.

    ``slot`` names the session's self file in its registry entry, which shows whose entry it is. ``own_path`` is ``""``
    where the call's conversation is not known; such a session may do nothing.
    """

    def __init__(
        self,
        own_path: str,
        shared_path: str | None,
        row: str,
        process: tuple[int, str],
        harness: str,
        ancestors: Ancestry,
        box: Box,
        *,
        conversation: str = "",
        shared: tuple[int, str] = (0, ""),
        retired: str = "",
    ) -> None:
        self.own_path = own_path
        self._leaf = unicode_of(os.path.basename(own_path))
        self.shared_path = shared_path if shared_path != own_path else None
        self.row = row
        self.harness = harness
        self.ancestry = ancestors
        self.box = box
        self.pidns = pid_namespace(os.getpid(), box.proc) or ""
        self.process = process
        self.conversation = conversation
        self.shared = shared
        self.retired = retired
        self.subagent = ""
        """The ID of the subagent that calls, where the harness gives it a conversation ID of its own."""
        self._agent_key = ""
        if harness and not self.guarded:
            self._agent_key = "-".join(filter(None, (harness, *map(str, self.running_in), conversation)))

    @property
    def running_in(self) -> tuple[int, str]:
        """Pid and start tick of its process, shared with other conversations or not."""
        return self.process if self.process[0] else self.shared

    @property
    def key(self) -> str:
        """The name of its record. An agent's key is the same in every directory."""
        return self._agent_key or self.slot

    @property
    def fork_path(self) -> str:
        """Its self file if another process runs the same conversation, and has the usual file."""
        return f"{self.own_path[:-ROOT_SUFFIX]}-{self.shared[0]}-{self.shared[1]}{self.own_path[-ROOT_SUFFIX:]}"

    def become_script(self) -> None:
        """Act as a script that lives as long as the harness's tool call, and not as the agent."""
        chain = self.ancestry.chain
        below = chain[: chain.index(self.ancestry.layers()[0])]
        pid = below[-1].pid if below else os.getpid()
        self.process = pid, start_ticks(pid, self.box.proc) or "0"
        self.harness, self.conversation, self.shared = "", "", (0, "")

    def become_fork(self) -> None:
        self.own_path = self.fork_path
        self._leaf = unicode_of(os.path.basename(self.own_path))

    @property
    def slot(self) -> str:
        """The self file's name; for a private file with its folder's inode, the same through every mount of it."""
        leaf = self._leaf
        if not leaf.startswith(self.box.declared_host + "__"):
            try:
                leaf += f"-{os.stat(os.path.dirname(self.own_path)).st_ino}"
            except OSError:
                pass  # the folder is not there yet, so neither is anything that names this slot
        return leaf

    @property
    def guarded(self) -> bool:
        """Whether the environment gave the slot (a pin, a row): the conflict guard and the agent gate hold there."""
        return self.shared_path is None and not self.own_path.endswith(NOPANE)

    def entry_fields(self) -> dict[str, Any]:
        """The registry entry's fields about the session: its slot, its conversation and its process.

        ``pidns`` is the pid namespace in which the pid means anything. A conversation has no ``pid`` of its own:
        the process that it shares with others is ``shared_pid``.
        """
        fields: dict[str, Any] = {"slot": self.slot}
        if self.conversation:
            fields["conversation"] = self.conversation
        if self.process[0]:
            fields |= {"pid": self.process[0], "start": int(self.process[1])}
        elif self.shared[0]:
            fields |= {"shared_pid": self.shared[0], "shared_start": int(self.shared[1])}
        if len(fields) > 1 and self.pidns:
            fields["pidns"] = self.pidns
        return fields

    def recorded_by(self, entry: Mapping[str, Any] | None) -> bool:
        """Whether a registry entry is this very session's."""
        if entry is None:
            return False
        slot = entry.get("slot")
        if isinstance(slot, str) and slot:
            return slot.startswith(self._leaf) and slot == self.slot  # which asks the file system
        return self.process[0] > 0 and same_process(entry, self.process)

    def has_joined_as(self, entry: Mapping[str, Any]) -> bool:
        """Whether a registry entry is this session's; for an agent, in any project."""
        if self.recorded_by(entry):
            return True
        if not self._agent_key or not same_process(entry, self.running_in):
            return False
        return str(entry.get("slot"))[:-ROOT_SUFFIX] == self._leaf[:-ROOT_SUFFIX]

    def is_process_of(self, entry: Mapping[str, Any]) -> bool:
        """Whether a registry entry is of this session or its process, in whatever project."""
        if self.recorded_by(entry):
            return True
        here = self.process[0] > 0 and entry.get("host") == self.box.declared_host
        return here and same_process(entry, self.process)

    def taken_by_another(self, entry: Mapping[str, Any] | None) -> bool:
        """Whether another session of this box holds a registry entry, and may be alive."""
        return entry is not None and not self.recorded_by(entry) and self.lives_here(entry)

    def lives_here(self, entry: Mapping[str, Any]) -> bool:
        """Whether an entry's session may be alive on this box.

        Processes in another pid namespace are invisible here, so there the entry's stamp decides. A conversation is
        alive until it leaves or its process ends.
        """
        if entry.get("host") != self.box.declared_host:
            return False
        if entry.get("status") == SPAWNING and "slot" in entry:  # without a slot, its session is known by its name only
            return is_live(entry.get("last_seen"))
        pidns = entry.get("pidns")
        if isinstance(pidns, str) and pidns and self.pidns and pidns != self.pidns:
            return is_live(entry.get("last_seen"))
        if is_conversation(entry):
            shared = entry.get("shared_pid")
            if shared is None:
                return is_live(entry.get("last_seen"))
            return is_alive(shared, entry.get("shared_start"), self.box.proc)
        return is_alive(entry.get("pid"), entry.get("start"), self.box.proc)

    def may_adopt(self, entry: Mapping[str, Any]) -> bool:
        """Whether this session may act by an entry that only the box's shared self file names.

        Never by one of a conversation, which may be resumed at any time and has a self file of its own.
        """
        return not is_conversation(entry) and not self.taken_by_another(entry)

    def check_named(self) -> None:
        """Refuse a call whose harness runs several conversations and does not name this one. *Errors*: GateRefused."""
        if not self.own_path:
            from sotbus.comm.session.conversation import unnamed

            raise unnamed(self.harness, self.shared[0])

    def check_gate(self, entry: Mapping[str, Any] | None, *, repin: bool = False) -> None:
        """Refuse a pin or a row that a nested agent or another conversation merely inherited.

        At most one harness may lie between this process and the one that joined, that one included; where no joined
        process is among the ancestors, between this process and the top of its tree. All conversations of one process
        inherit its environment; the one that joined with the pin keeps it.

        :param repin: take it over from another conversation.

        *Errors*: :class:`GateRefused`.
        """
        self.check_named()
        if not self.guarded:
            return
        if not self.ancestry.readable:
            raise GateRefused(
                "cannot read all of this process's ancestors, so it may not use a pinned identity; nothing was written",
                hint=REPIN_HINT,
            )
        chain = self.ancestry.chain
        joined = next((one for one in chain if entry is not None and same_process(entry, (one.pid, one.start))), None)
        below = chain[: chain.index(joined) + 1] if joined is not None else chain
        layers = Ancestry(below, readable=True, complete=True).layers()
        if len(layers) > 1:
            raise GateRefused(
                f"another agent ({layers[0].harness}, pid {layers[0].pid}) runs between this process and the session "
                "that owns this identity, so this process may not use it; nothing was written",
                hint=REPIN_HINT,
            )
        other = entry.get("conversation") if entry is not None else None
        if entry is None or repin or not self.conversation or not other or other == self.conversation:
            return
        if self.lives_here(entry):
            raise GateRefused(
                f"another conversation of {self.harness} holds this identity ({shown(str(other))[:64]}), so this "
                "conversation may not use it; nothing was written",
                hint="unset SOT_COMM_SELF_FILE and SOT_WORKSPACE_ID, or run 'sotbus join --repin' to take it over",
            )

    def check_names(self) -> None:
        """Refuse a self file whose name no file system takes, before anything is written. *Errors*: FolderError."""
        if len(os.fsencode(os.path.basename(self.own_path))) + TEMP_BYTES > MAX_LEAF_BYTES:
            raise FolderError(
                f"FAILED: the self file's name is too long ({self.own_path}); nothing was written",
                hint="use a shorter SOT_SELF_HOST, SOT_WORKSPACE_ID or SOT_COMM_SELF_FILE",
            )


def process_of(entry: Mapping[str, Any]) -> tuple[Any, Any]:
    """The pid and start tick in a registry entry, unvalidated: of its own process, else of the one that it shares."""
    prefix = "" if "pid" in entry else "shared_"
    return entry.get(f"{prefix}pid"), entry.get(f"{prefix}start")


def same_process(entry: Mapping[str, Any], process: tuple[int, str]) -> bool:
    """Whether a registry entry records this process, by pid and start tick: as its own, or as one that it shares."""
    return process in (
        (entry.get("pid"), str(entry.get("start"))),
        (entry.get("shared_pid"), str(entry.get("shared_start"))),
    )


def process_text(entry: Mapping[str, Any]) -> str:
    """The process, or the conversation, of an entry's session, as a message names it."""
    if is_conversation(entry):
        return f"conversation {shown(str(entry.get('conversation', '?')))[:64]} of pid {entry.get('shared_pid')}"
    return f"pid {entry.get('pid')}"


def is_conversation(entry: Mapping[str, Any]) -> bool:
    """Whether a registry entry's session has no process of its own, but shares one with other conversations."""
    return "pid" not in entry and ("conversation" in entry or "shared_pid" in entry)
