"""The conversations of a harness whose one process runs several.

Such a harness names the conversation in the environment of each tool call. Where the nearest harness is one of these,
its process never identifies a session: the conversation does, or the call is refused.
"""

from __future__ import annotations

from sotbus.comm.session.self_file import row_leaf
from sotbus.errors import GateRefused
from sotbus.machine import IS_MACOS
from sotbus.machine.processes import arguments_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

VARIABLES = {"codex": ("CODEX_SESSION_ID", "CODEX_THREAD_ID")}
"""Each harness whose process runs several conversations, and the variables that name one, the preferred first.

The thread of a Codex subagent has an ID of its own; its session is the conversation.
"""

NAMED_BY = {"claude": "CLAUDE_CODE_SESSION_ID", "codex": "CODEX_SESSION_ID"}
"""Each harness that names the conversation to its hooks, and the variable that names it to all that it runs."""

DAEMONS = {"codex": "app-server"}
"""The argument with which a harness runs as the user's daemon, for the conversations of every terminal."""

MAX_NAME_CHARACTERS = 64
"""A longer ID is replaced by its hash, since it becomes part of a file's name."""


ENVIRON_BYTES = 1 << 21
"""More than a process's arguments and environment can have together by default (execve(2), Limits)."""


def conversation_of(harness: str, environ: Mapping[str, str], below: Iterable[int] = (), proc: str = "/proc") -> str:
    """The conversation that this call belongs to, fit for a file's name; ``""`` where the harness names none.

    :param environ: this process's.
    :param below: as of :func:`named_above`, without this process.
    """
    return _plain(named_above(harness, below, proc) or _named_in(harness, environ))


def environ_of_daemon(harness: str, pid: int, proc: str = "/proc") -> dict[str, str]:
    """The environment that a harness's daemon was started with; empty where the process is no daemon, or hides it.

    It is that of whichever terminal came first, so a pin or a row in it belongs to none of the conversations.
    """
    try:
        arguments = arguments_of(pid, proc)
    except OSError:
        return {}
    daemon = DAEMONS.get(harness)
    return environ_at_start(pid, proc) if daemon in arguments else {}


def named_above(harness: str, below: Iterable[int], proc: str = "/proc") -> str:
    """The conversation that a harness named in the environment of what it started; ``""`` where it did not.

    The outermost process that names one decides: those below it may have been given any environment. A process can
    change what it sees of its environment, and not what was put there at its start (proc_pid_environ(5)).

    :param below: the processes between the harness and the call, the one that it started first.
    """
    for pid in below:
        named = _named_in(harness, environ_at_start(pid, proc))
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


def _named_in(harness: str, environ: Mapping[str, str]) -> str:
    return next((environ[name] for name in VARIABLES.get(harness, ()) if environ.get(name)), "")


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
    variable = VARIABLES[harness][0]
    return GateRefused(
        f"one {harness} process (pid {pid}) runs several conversations, and this call does not say which one it "
        f"belongs to: {variable} is not set; nothing was written",
        hint=f"update {harness} to a version that sets {variable}, or give this session a self file of its own: "
        "SOT_COMM_SELF_FILE=/a/private/path sotbus join",
    )
