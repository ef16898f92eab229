"""Runs ``sotbus hook`` in the background, so that a broken sotbus cannot hold up hermes."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from subprocess import PIPE, Popen, TimeoutExpired
from threading import Event, Lock, Thread
from typing import NamedTuple

PATIENCE_S = 1.5
"""The longest that hermes ever waits for sotbus. After one timeout it does not wait until a hook succeeds."""

KILL_S = 25.0
"""A hook gives up after 20 s by itself; one that still runs after this long is killed."""


class HookOutput(NamedTuple):
    """A hook's ``text`` for the agent, its ``summary`` for the person, and an ``offer`` if the text holds mail."""

    text: str = ""
    summary: str = ""
    offer: str = ""

    @classmethod
    def parse(cls, output: str) -> HookOutput:
        try:
            fields = [json.loads(output).get(name) for name in cls._fields]
        except (ValueError, AttributeError):
            return cls()
        return cls(*(field if isinstance(field, str) else "" for field in fields))


Receiver = Callable[[HookOutput], None]
Report = tuple[str, Mapping[str, object], Receiver | None, Event]


class Hook:
    """One running hook. If it cannot be started, it counts as one that failed."""

    def __init__(self, command: Sequence[str], event: str) -> None:
        self._process: Popen[str] | None = None
        words = [*command, "hook", event, "--harness", "hermes"]
        with suppress(OSError):
            self._process = Popen(
                words, stdin=PIPE, stdout=PIPE, stderr=PIPE, cwd="/", encoding="utf-8", errors="replace"
            )

    def finish(self, fields: Mapping[str, object], timeout_s: float | None = None) -> tuple[int | None, str, str]:
        """Write its input; return its exit status, output and errors."""
        if self._process is not None:
            with self._process as process:
                try:
                    output, errors = process.communicate(json.dumps(fields), timeout_s)
                    return process.returncode, output, errors
                except (OSError, TimeoutExpired):
                    process.kill()
        return None, "", ""

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()


class HookRunner:
    """Reports the events of all conversations of this process, in order."""

    def __init__(self, command: Sequence[str]) -> None:
        self.command = command
        self._reports: SimpleQueue[Report] = SimpleQueue()
        self._lock = Lock()
        self._running: Hook | None = None
        self._is_unresponsive = self._is_closed = False
        # An executor would not do: the interpreter waits for its threads at exit.
        Thread(target=self._work, name="sotbus-hooks", daemon=True).start()

    def report(self, event: str, fields: Mapping[str, object], then: Receiver | None = None) -> Event:
        """Queue an event. ``then`` gets the hook's output, which is empty if it failed; then the result is set."""
        done = Event()
        self._reports.put((event, fields, then, done))
        return done

    def briefly(self, done: Event) -> None:
        """Wait for a report, but only briefly."""
        if not self._is_unresponsive and not done.wait(PATIENCE_S):
            self._is_unresponsive = True

    def discard(self) -> None:
        """Drop the reports that have not started, so that the next one has time before hermes exits."""
        with suppress(Empty):
            while True:
                self._reports.get_nowait()[-1].set()

    def close(self) -> None:
        """Kill the running hook, and start no other."""
        with self._lock:
            self._is_closed = True
            if self._running is not None:
                self._running.kill()

    def _work(self) -> None:
        while True:
            event, fields, then, done = self._reports.get()
            with self._lock:
                if self._is_closed:
                    return
                hook = self._running = Hook(self.command, event)
            began = time.monotonic()
            status, output, _ = hook.finish(fields, KILL_S)
            if status == 0 and time.monotonic() - began < PATIENCE_S:
                self._is_unresponsive = False
            if then is not None:
                with suppress(Exception):  # a traceback would be printed into hermes's screen
                    then(HookOutput.parse(output) if status == 0 else HookOutput())
            done.set()
