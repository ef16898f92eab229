"""The files in which Claude Code's processes describe themselves: ``<config folder>/sessions/<pid>.json``.

A home may be shared by several machines and containers, and a file outlives a process that was killed. So a file counts
only where its process runs in this pid namespace of this machine, and started when the file says.
"""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any

from sotbus.api import HarnessSession, ancestry, is_alive, pid_namespace, system
from sotbus_claude.transcript import is_branch_title

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_BYTES = 1 << 16
"""More than such a file has; a longer one is skipped, being no JSON when it is cut."""

BUSY = {"busy": True, "waiting": True, "idle": False, "shell": False}
"""The values of ``status``. ``waiting`` is a dialog; ``shell`` is an idle prompt beside a background command."""

_domains: dict[int, str] = {}


def calling_session(environ: Mapping[str, str]) -> HarnessSession | None:
    """The session whose process is the nearest ancestor of this one, None where no file shows it."""
    folder = _folder(environ)
    if not os.path.isdir(folder):
        return None
    domain = _pid_domain()
    found = (_session(folder, process.pid, domain) for process in ancestry(os.getpid()).chain)
    return next((session for session in found if session), None)


def is_in_background(environ: Mapping[str, str]) -> bool:
    """Whether the nearest agent above this process is a session of ``claude --bg``."""
    return any(state_of(environ, agent.pid).get("kind") == "bg" for agent in ancestry(os.getpid()).layers()[:1])


def describe_start(environ: Mapping[str, str], conversation: str) -> dict[str, object] | None:
    """Return the hook fields that a ``SessionStart`` lacks, or None if the calling process only shows other sessions.

    The left arrow and ``/background`` copy a conversation into a background session, which Claude Code calls a job.
    After the arrow, the old process stays to show that job, and its file names it. After ``/background`` it exits, and
    the job's own file names the original until the job first changes its state.
    """
    pid = environ.get("CLAUDE_PID", "")
    own = state_of(environ, int(pid)) if _is_pid(pid) else {}
    if own.get("parkedJobId"):
        return None
    if own.get("spare") is True:
        return {"unprompted": True}
    job = _text(own, "jobId")
    if not (job and conversation.startswith(job)):  # a job is named after its first conversation
        return {}
    states = (state_of(environ, other) for other in _list_pids(_folder(environ)))
    parked = next((state["sessionId"] for state in states if state.get("parkedJobId") == job), "")
    original = parked or _text(_read(f"{config_folder(environ)}/jobs/{job}/state.json"), "movedFromSessionId")
    return {"source": "fork", "replaces": original} if original else {}


def live_sessions(environ: Mapping[str, str]) -> list[HarnessSession]:
    """The sessions that run here, by pid. A spare has none yet, and a process that only shows a job has none left."""
    folder = _folder(environ)
    domain = _pid_domain()
    states = {pid: _state(folder, pid, domain) for pid in _list_pids(folder)}
    pids = [pid for pid, state in states.items() if not (state.get("spare") or state.get("parkedJobId"))]
    return [session for pid in pids if (session := _session(folder, pid, domain))]


def _list_pids(folder: str) -> list[int]:
    try:
        names = os.listdir(folder) if folder else []
    except OSError:
        return []
    return sorted(int(pid) for name in names if (pid := name.removesuffix(".json")) != name and _is_pid(pid))


def process_sessions(environ: Mapping[str, str], pid: int) -> list[HarnessSession]:
    """Return the session of one process, or nothing if no file shows it."""
    folder = _folder(environ)
    session = _session(folder, pid, _pid_domain()) if folder else None
    return [session] if session else []


def last_busy(transcript: str, pid: int) -> bool | None:
    """Return whether a killed process was busy, by the file that it left; None if it left none.

    :param transcript: its conversation's file, which is ``<config folder>/projects/<project>/<conversation>.jsonl``.
    """
    state = _read(f"{transcript.rsplit('/', 3)[0]}/sessions/{pid}.json")
    is_own = transcript.endswith(f"/{_text(state, 'sessionId')}.jsonl")
    return BUSY.get(_text(state, "status")) if is_own else None


def file_path(environ: Mapping[str, str], pid: int) -> str:
    """Return the path of a process's file; ``""`` if the environment does not determine it."""
    folder = _folder(environ)
    return f"{folder}/{pid}.json" if folder else ""


def given_name(path: str, conversation: str) -> str:
    """Return the name that a file shows for a conversation, if it comes from ``/rename`` or ``--name``; else ``""``.

    Claude Code makes up the others: ``derived`` from the folder, ``auto`` by the model, and ``collision`` if another
    session has the name.
    """
    state = _read(path)
    is_own = _text(state, "sessionId").lower() == conversation.lower()
    name = _text(state, "name")
    return name if is_own and state.get("nameSource") == "user" and not is_branch_title(name) else ""


def _is_pid(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 10


def config_folder(environ: Mapping[str, str]) -> str:
    """Return Claude Code's settings folder; ``""`` if the environment does not determine it."""
    home = environ.get("HOME")
    return environ.get("CLAUDE_CONFIG_DIR") or (f"{home}/.claude" if home else "")


def _folder(environ: Mapping[str, str]) -> str:
    """Where the files are, ``""`` where nothing says it."""
    config = config_folder(environ)
    return f"{config}/sessions" if config else ""


def _pid_domain() -> str:
    """Return the ``pidDomain`` that Claude Code writes here. On Linux it names the machine and the pid namespace."""
    if system.NAME != "linux":
        return system.NAME
    own_pid = os.getpid()  # a forked child may be in another namespace
    if own_pid in _domains:
        return _domains[own_pid]
    try:
        with open(system.MACHINE_ID_SOURCE, "rb", buffering=0) as file:
            machine = file.read(256).decode("ascii", "replace").strip()
    except OSError:
        machine = ""
    namespace = pid_namespace("self")
    if not namespace:
        return f"linux:{machine}:"
    domain = f"linux:{machine}:pid:[{namespace}]"
    if machine:
        _domains[own_pid] = domain
    return domain


def _start(state: dict[str, Any]) -> str:
    """The process's start time in sotbus's unit. Without /proc, ``procStart`` is ps(1)'s ``lstart`` in UTC."""
    start = _text(state, "procStart")
    if start.isdigit():
        return start
    import calendar
    import time

    try:
        return str(calendar.timegm(time.strptime(start, "%a %b %d %H:%M:%S %Y")))
    except ValueError:
        return ""


def state_of(environ: Mapping[str, str], pid: int) -> dict[str, Any]:
    """What a process that runs here says of itself; empty where no file shows it."""
    folder = _folder(environ)
    return _state(folder, pid, _pid_domain()) if folder else {}


def _state(folder: str, pid: int, domain: str) -> dict[str, Any]:
    """A process's own file; empty where it is missing, broken, or of another process."""
    state = _read(f"{folder}/{pid}.json")
    if state.get("pid") != pid or state.get("pidDomain") != domain:
        return {}
    return state if _text(state, "sessionId") and is_alive(pid, _start(state)) else {}


def _read(path: str) -> dict[str, Any]:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            state: Any = json.loads(os.read(fd, MAX_BYTES))
        finally:
            os.close(fd)
    except (OSError, ValueError, RecursionError):
        return {}
    return state if isinstance(state, dict) else {}


def _session(folder: str, pid: int, domain: str) -> HarnessSession | None:
    """The live session of a process; None where no file shows it."""
    state = _state(folder, pid, domain)
    if not state:
        return None
    conversation, start = _text(state, "sessionId"), _start(state)
    pane, status = _text(state, "tmux").rpartition(".")[2], _text(state, "status")
    return HarnessSession(
        conversation,
        pid,
        start,
        label=_text(state, "name"),
        busy=BUSY.get(status),
        pane=pane if pane.startswith("%") else "",
        waiting=status == "waiting" if status in BUSY else None,
        path=f"{folder}/{pid}.json",
    )


def _text(state: dict[str, Any], key: str) -> str:
    value = state.get(key)
    return value if isinstance(value, str) else ""
