"""Conversation IDs, for agent programs (harnesses) that run several conversations in one process.

Such a program puts the conversation's ID in the environment of each tool call. Its process cannot identify a session,
so a call without that ID is refused.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.self_file import row_leaf
from sotbus.errors import GateRefused
from sotbus.machine import PROC
from sotbus.machine.harnesses import HarnessTable
from sotbus.machine.processes import arguments_of, environ_at_start

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

MAX_NAME_CHARACTERS = 64
"""Maximum length of a conversation ID in a file name. A longer ID is replaced by its hash."""


def find_conversation(
    harnesses: HarnessTable, harness: str, environ: Mapping[str, str], below: Iterable[int] = (), proc: str = PROC
) -> str:
    """Return the calling conversation's ID in a form that is safe in a file name, or ``""`` if there is none.

    :param environ: this process's environment.
    :param below: the processes between the harness and this process, outermost first; see :func:`named_above`.
    """
    return _safe_in_file_name(named_above(harnesses, harness, below, proc) or named_in(harnesses, harness, environ))


def environ_of_daemon(harnesses: HarnessTable, harness: str, pid: int, proc: str = PROC) -> dict[str, str]:
    """Return the initial environment of the process ``pid``, if it is an agent program's background daemon.

    The result is empty for any other process, or if the environment cannot be read.

    Such a daemon inherits the environment of whichever terminal started it, and passes it on to all its conversations.
    Callers use the result to ignore a ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID`` that was inherited that way.
    """
    try:
        arguments = arguments_of(pid, proc)
    except OSError:
        return {}
    kind = harnesses.named(harness)
    return environ_at_start(pid, proc) if kind is not None and kind.daemon_argument in arguments else {}


def named_above(harnesses: HarnessTable, harness: str, below: Iterable[int], proc: str = PROC) -> str:
    """Return the conversation ID that an agent program set in the environment of the caller's ancestors, or ``""``.

    The ID comes from the ancestor nearest to the agent program that has one, because processes further down may have
    been started with a changed environment. Each ancestor's environment is read as it was at the ancestor's start, so
    later setenv(3) calls have no effect (proc_pid_environ(5)).

    A shell may replace itself with the only program of its command line. If that line sets the variable, the agent
    program's value is lost.

    :param below: the PIDs of the processes between the agent program and the caller, from the agent program down.
    """
    for pid in below:
        named = named_in(harnesses, harness, environ_at_start(pid, proc))
        if named:
            return named
    return ""


def named_in(harnesses: HarnessTable, harness: str, environ: Mapping[str, str]) -> str:
    """Return the conversation ID that the agent program ``harness`` has set in an environment, or ``""``."""
    kind = harnesses.named(harness)
    return kind.conversation(environ) if kind is not None else ""


def conversation_uuid(harness: str, conversation: str) -> str:
    """Return a conversation's session ID: the conversation ID if that is a UUID, else a UUID derived from it."""
    digits = conversation.replace("-", "").lower()
    if len(digits) == 32 and not digits.strip("0123456789abcdef"):
        return _hyphenated(digits)
    import hashlib

    return format_uuid4(hashlib.sha256(ascii((harness, conversation.lower())).encode()).hexdigest())


def format_uuid4(digits: str) -> str:
    """Format random hex digits as a version 4 UUID.

    The ``uuid`` module is avoided because importing it takes longer than a join holds the registry lock.
    """
    return _hyphenated(f"{digits[:12]}4{digits[13:16]}{'89ab'[int(digits[16], 16) % 4]}{digits[17:32]}")


def _hyphenated(digits: str) -> str:
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


def _safe_in_file_name(named: str) -> str:
    """Return an ID unchanged if it is short and safe in a file name, or else its hash."""
    if not named:
        return ""
    if len(named) <= MAX_NAME_CHARACTERS and row_leaf(named) == named:
        return named
    import hashlib
    import os

    return hashlib.sha256(os.fsencode(named)).hexdigest()[:32]


def unnamed(harnesses: HarnessTable, harness: str, pid: int) -> GateRefused:
    """Return the error for a call that does not identify its conversation."""
    kind = harnesses.named(harness)
    why = f": {kind.variables[0]} is not set" if kind is not None and kind.variables else ""
    return GateRefused(
        f"one {harness} process (pid {pid}) runs several conversations, and this call does not identify its "
        f"conversation{why}; nothing was written",
        hint=f"run 'sotbus setup' and restart {harness}, update it, or give this session its own self file with "
        "'SOT_COMM_SELF_FILE=/a/private/path sotbus join'",
    )
