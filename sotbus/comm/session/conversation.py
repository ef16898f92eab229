"""The conversations of a harness whose one process runs several.

Such a harness names the conversation in the environment of each tool call. Where the nearest harness is one of these,
its process never identifies a session: the conversation does, or the call is refused.
"""

from __future__ import annotations

from sotbus.comm.session.self_file import row_leaf
from sotbus.errors import GateRefused
from sotbus.machine import IS_MACOS, harnesses
from sotbus.machine.processes import arguments_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

MAX_NAME_CHARACTERS = 64
"""A longer ID is replaced by its hash, since it becomes part of a file's name."""


ENVIRON_BYTES = 1 << 21
"""More than a process's arguments and environment can have together by default (execve(2), Limits)."""


def conversation_of(harness: str, environ: Mapping[str, str], below: Iterable[int] = (), proc: str = "/proc") -> str:
    """The conversation that this call belongs to, fit for a file's name; ``""`` where the harness names none.

    :param environ: this process's.
    :param below: as of :func:`named_above`, without this process.
    """
    return _plain(named_above(harness, below, proc) or named_in(harness, environ))


def environ_of_daemon(harness: str, pid: int, proc: str = "/proc") -> dict[str, str]:
    """The environment that a harness's daemon was started with; empty where the process is no daemon, or hides it.

    It is that of whichever terminal came first, so a pin or a row in it belongs to none of the conversations.
    """
    try:
        arguments = arguments_of(pid, proc)
    except OSError:
        return {}
    kind = harnesses.named(harness)
    return environ_at_start(pid, proc) if kind is not None and kind.daemon_argument in arguments else {}


def named_above(harness: str, below: Iterable[int], proc: str = "/proc") -> str:
    """The conversation that a harness named in the environment of what it started; ``""`` where it did not.

    The outermost process that names one decides: those below it may have been given any environment. A process can
    change what it sees of its environment, and not what was put there at its start (proc_pid_environ(5)).

    :param below: the processes between the harness and the call, the one that it started first.
    """
    for pid in below:
        named = named_in(harness, environ_at_start(pid, proc))
        if named:
            return named
    return ""


def environ_at_start(pid: int, proc: str) -> dict[str, str]:
    """What a process was started with; empty where it has ended, or hides it (PR_SET_DUMPABLE(2const))."""
    try:
        if IS_MACOS:
            from sotbus.machine import macos

            return macos.environ(pid)
        with open(f"{proc}/{pid}/environ", "rb") as file:
            data = file.read(ENVIRON_BYTES)
    except OSError:
        return {}
    pairs = (entry.decode("utf-8", "surrogateescape").partition("=") for entry in data.split(b"\0"))
    return {name: value for name, _, value in pairs if name}


def named_in(harness: str, environ: Mapping[str, str]) -> str:
    """The conversation of a harness that an environment names, or ``""``."""
    kind = harnesses.named(harness)
    return kind.conversation(environ) if kind is not None else ""


def uuid_of(harness: str, conversation: str) -> str:
    """A conversation's ID on the bus: its own if that is a UUID, else one that is derived from it."""
    digits = conversation.replace("-", "").lower()
    if len(digits) == 32 and not digits.strip("0123456789abcdef"):
        return _hyphenated(digits)
    import hashlib

    return uuid4_of(hashlib.sha256(ascii((harness, conversation.lower())).encode()).hexdigest())


def uuid4_of(digits: str) -> str:
    """A UUID from random hex digits. The module ``uuid`` takes longer to load than a join holds the registry."""
    return _hyphenated(f"{digits[:12]}4{digits[13:16]}{'89ab'[int(digits[16], 16) % 4]}{digits[17:32]}")


def _hyphenated(digits: str) -> str:
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


def _plain(named: str) -> str:
    """An ID as it is, or the hash of one that is too long or has bytes that a file's name should not have."""
    if not named:
        return ""
    if len(named) <= MAX_NAME_CHARACTERS and row_leaf(named) == named:
        return named
    import hashlib
    import os

    return hashlib.sha256(os.fsencode(named)).hexdigest()[:32]


def unnamed(harness: str, pid: int) -> GateRefused:
    """The refusal of a call whose conversation is not known."""
    kind = harnesses.named(harness)
    why = f": {kind.variables[0]} is not set" if kind is not None and kind.variables else ""
    return GateRefused(
        f"one {harness} process (pid {pid}) runs several conversations, and this call does not identify its "
        f"conversation{why}; nothing was written",
        hint=f"run 'sotbus setup' and restart {harness}, update it, or give this session its own self file with "
        "'SOT_COMM_SELF_FILE=/a/private/path sotbus join'",
    )
