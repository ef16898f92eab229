"""Turns the CLI's hooks into sotbus's events: ``python relay.py HOOK AGY_PID SOTBUS_COMMAND...``.

``agy`` has no hook for a resumed conversation, a prompt, a subagent or an end, so they are inferred from
``PreInvocation`` and ``Stop``. It also waits for every hook, so the time that sotbus may take is bounded here.

The real CLI was never run. The hooks' format is the one that the SDK's engine documents. That lock files distinguish a
subagent from a new conversation is an assumption.

``sotbus setup`` installs a copy of this file. It imports nothing of sotbus, which may be broken or missing, and reads
processes with a copy of sotbus's back end for the operating system.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from functools import cache
from types import ModuleType

FINISHED = (None, "", "NO_TOOL_CALL", "model_stop")
"""The values of ``terminationReason`` with which the model ended its turn itself. They differ between versions."""

PATIENCE_S = 1.5
"""The longest that one hook waits for sotbus."""

PAUSE_S = 300
"""How long sotbus is left out after a timeout. Hooks cannot run in the background, so a retry has to wait again."""


class RootState(StrEnum):
    """The state of a root conversation."""

    OPEN = "open"
    LOCKED = "locked"  # seen with a presence lock, whose release is then its end
    ENDED = "ended"


CHILD_OF = "child of "


class Notes:
    """What the hooks of one ``agy`` process remember: a file for each conversation, as their hooks run in parallel.

    sotbus deletes old files with this prefix.
    """

    def __init__(self, pid: str) -> None:
        self.folder = os.path.join(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "sotbus")
        start: list[str] = []
        with suppress(OSError):
            start = (_system().stat_fields(pid, _system().PROC) or [])[19:20]
        self._prefix = "-".join(("hook-agy", pid, *start, ""))
        os.makedirs(self.folder, 0o700, exist_ok=True)

    def get(self, key: str) -> str:
        return _read(f"{self.folder}/{self._prefix}{key}")

    def set(self, key: str, value: str) -> None:
        if self.get(key) != value:
            with suppress(OSError), open(f"{self.folder}/{self._prefix}{key}", "w", encoding="ascii") as file:
                file.write(value)

    def keys_with(self, value: str) -> list[str]:
        keys = (name.removeprefix(self._prefix) for name in os.listdir(self.folder) if name.startswith(self._prefix))
        return [key for key in keys if self.get(key) == value]

    def is_due(self, conversation: str) -> bool:
        """sotbus dates this file for the next work of its ``tool`` hook, and resets it when mail arrives."""
        try:
            return os.stat(f"{self.folder}/hook-{conversation}").st_mtime <= time.time()
        except OSError:
            return True


def _read(path: str) -> str:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.read(65_536)  # its files hold a few words
    except OSError:
        return ""


@cache
def _system() -> ModuleType:
    """Load ``system.py`` from this script's folder, without leaving bytecode there."""
    module = ModuleType("system")
    module.__file__ = os.path.join(os.path.dirname(__file__), "system.py")
    with open(module.__file__, "rb") as file:
        exec(file.read(), vars(module))
    return module


def _is_id(value: object) -> bool:
    return isinstance(value, str) and value.isascii() and value.replace("-", "").isalnum()


def presence_locks(pid: str) -> set[str]:
    """The conversations whose ``presence/ID.lock`` the process has open. Empty if that cannot be read."""
    found = set()
    with suppress(OSError):
        for folder, name in map(os.path.split, _system().open_files(int(pid), _system().PROC)):
            if folder.endswith("/presence") and name.endswith(".lock"):
                found.add(name.removesuffix(".lock"))
    return found


def root_of(own: str, given: Mapping[str, object], notes: Notes, locks: set[str]) -> str:
    """The conversation that ``own`` is a subagent of; itself if there is none, or if that cannot be determined.

    Up to 1.5.3 at least, the input names no parent. Then a new conversation without a presence lock is taken for a
    subagent of the only one that has a lock.
    """
    for key in ("rootConversationId", "parentConversationId"):
        if _is_id(named := given.get(key)):
            noted = notes.get(str(named))
            return noted.removeprefix(CHILD_OF) if noted.startswith(CHILD_OF) else str(named)
    noted = notes.get(own)
    if noted.startswith(CHILD_OF):
        root = noted.removeprefix(CHILD_OF)
        return root if root in locks or own not in locks else own
    if not noted and own not in locks and len(locks) == 1 and notes.get(only := min(locks)) == RootState.LOCKED:
        return only
    return own


def events_of(hook: str, given: Mapping[str, object], notes: Notes, locks: set[str]) -> Iterator[tuple[str, object]]:
    """sotbus's events for one hook, with their inputs. An event is noted as done when the next one is asked for."""
    own = str(given["conversationId"])
    root = root_of(own, given, notes, locks)
    is_first_call = hook == "PreInvocation" and not given.get("invocationNum")
    if root != own:
        if hook == "Stop" or is_first_call or not notes.get(own):
            yield "subagent-end" if hook == "Stop" else "subagent-start", {**given, "rootConversationId": root}
            notes.set(own, CHILD_OF + root)
        return
    noted = notes.get(own)
    if hook == "Stop":
        if noted != RootState.ENDED:
            yield "turn-end" if given.get("terminationReason") in FINISHED else "turn-abort", given
        return
    for closed in notes.keys_with(RootState.LOCKED) if own in locks and noted != RootState.LOCKED else ():
        if closed not in locks:  # by /new or /resume
            yield "end", {**given, "conversationId": closed, "rootConversationId": closed}
            notes.set(closed, RootState.ENDED)
    if noted not in (RootState.OPEN, RootState.LOCKED):
        yield "start", given
    elif notes.is_due(own):
        yield "tool", given
    notes.set(own, RootState.LOCKED if own in locks or noted == RootState.LOCKED else RootState.OPEN)
    if is_first_call:
        yield "prompt", given


def report(command: Sequence[str], event: str, hook_input: object, timeout_s: float) -> str:
    """The hook's answer if it is a JSON object, else ``""``. *Errors*: OSError, SubprocessError."""
    words = [*command, "hook", event, "--harness", "antigravity"]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, start_new_session=True) as child:
        try:
            output, _ = child.communicate(json.dumps(hook_input).encode(), timeout_s)
        except subprocess.TimeoutExpired:
            os.killpg(child.pid, signal.SIGKILL)
            raise
    if child.returncode:
        raise subprocess.CalledProcessError(child.returncode, words)
    with suppress(ValueError):
        if isinstance(answer := json.loads(output), dict):
            return json.dumps(answer)
    return ""


def relay(hook: str, pid: str, command: Sequence[str], given: Mapping[str, object]) -> str:
    """The answer for ``agy``, or ``""``."""
    notes, answer = Notes(pid), ""
    if 0 <= time.time() - float(notes.get(".timeout") or 0) < PAUSE_S:
        return ""
    given = {key: value for key, value in given.items() if key != "lastUserInput"}
    deadline = time.monotonic() + PATIENCE_S
    with suppress(OSError, subprocess.CalledProcessError):
        try:
            for event, hook_input in events_of(hook, given, notes, presence_locks(pid)):
                answer = report(command, event, hook_input, deadline - time.monotonic()) or answer
        except subprocess.TimeoutExpired:
            notes.set(".timeout", str(time.time()))
    return answer


def main(hook: str, pid: str, *command: str) -> None:
    given = json.loads(sys.stdin.buffer.read())
    is_wanted = os.environ.get("SOT_COMM_HOOKS") != "off" and _is_id(given.get("conversationId"))
    print((is_wanted and relay(hook, pid, command, given)) or "{}")


if __name__ == "__main__":
    main(*sys.argv[1:])
