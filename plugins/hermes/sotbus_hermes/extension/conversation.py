"""One conversation of hermes as a sotbus session. The counterpart of sotbus's ``conversation.js``."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from functools import partial
from threading import Event, RLock, Thread

from .hook_runner import Hook, HookRunner

RETRY_S = 30.0
"""The pause before a watcher that failed is started again."""

WOKEN = 2
WAKE_LINE = re.compile(r"^\[sot-comm\] .*", re.MULTILINE)
"""A broken program may exit with 2 too, so only this line makes a wake."""


class Conversation:
    """Any thread may call it, and no method waits for a hook. While it is idle, a watcher waits for mail.

    :param wake: starts a turn with a text; None for a run that must not be woken.
    """

    def __init__(self, hooks: HookRunner, conversation_id: str, cwd: str, wake: Callable[[str], None] | None) -> None:
        self.id, self.cwd = conversation_id, cwd
        self.is_busy = self.has_ended = False
        self._hooks, self._wake = hooks, wake
        self._fields = {"session_id": conversation_id, "cwd": cwd, "interactive": wake is not None}
        self._lock = RLock()
        self._texts: list[str] = []
        self._watcher: Hook | None = None
        self._turns = 0
        self._is_checking = False

    def start(self, **fields: object) -> Event:
        """Join. The greeting goes to :meth:`take_text`."""
        return self.report("start", self._started, **fields)

    def begin_turn(self) -> None:
        with self._lock:
            self.is_busy = True
            self._turns += 1
            self._stop_watching()
            self.report("prompt")

    def after_tool(self) -> None:
        """A notice of new mail goes to :meth:`take_text`."""
        with self._lock:
            if not self._is_checking and self._is_due():
                self._is_checking = True
                self.report("tool", self._checked)

    def unblock(self) -> None:
        """A dialog has closed."""
        self.report("tool", self._keep)

    def end_turn(self, *, aborted: bool = False) -> None:
        """Unless the turn was ``aborted``, unread mail starts another one."""
        with self._lock:
            self.is_busy = False
            self.report("turn-abort" if aborted else "turn-end", partial(self._turn_ended, self._turns))

    def end(self, **fields: object) -> Event:
        """Leave. With ``reason="clear"`` the process goes on with another conversation, and keeps its handle."""
        with self._lock:
            done = self.report("end", None, **fields)
            self.has_ended = True
            self._stop_watching()
            return done

    def take_text(self) -> str:
        """What the agent has not been shown yet, or ``""``."""
        with self._lock:
            texts, self._texts = self._texts, []
        return "\n".join(texts)

    def report(self, event: str, then: Callable[[str], None] | None = None, /, **fields: object) -> Event:
        """Report any event, as :meth:`HookRunner.report` does."""
        with self._lock:
            if not self.has_ended:
                return self._hooks.report(event, self._fields | fields, then)
        done = Event()
        done.set()
        return done

    def _keep(self, text: str) -> None:
        with self._lock:
            if text and text not in self._texts:
                self._texts.append(text)

    def _started(self, greeting: str) -> None:
        self._keep(greeting)
        self._watch()

    def _checked(self, notice: str) -> None:
        self._keep(notice)
        self._is_checking = False

    def _turn_ended(self, turns: int, reason: str) -> None:
        with self._lock:
            if turns != self._turns:
                self._keep(reason)
            elif reason:
                self._start_turn(reason)
            else:
                self._watch()

    def _is_due(self) -> bool:
        """The hooks date this file for their next work, and the node resets it when mail arrives."""
        cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        try:
            return os.stat(f"{cache}/sotbus/hook-{self.id}").st_mtime <= time.time()
        except OSError:
            return True

    def _start_turn(self, text: str) -> None:
        if self._wake is not None and not (self.has_ended or self.is_busy):
            self._stop_watching()
            self._wake(text)
            self.is_busy = True

    def _watch(self) -> None:
        with self._lock:
            if self._wake is not None and not (self._watcher or self.is_busy or self.has_ended):
                self._watcher = Hook(self._hooks.command, "wait")
                Thread(target=self._await_mail, args=(self._watcher,), name="sotbus-watcher", daemon=True).start()

    def _await_mail(self, watcher: Hook) -> None:
        status, _, errors = watcher.finish(self._fields)
        line = found[0] if status == WOKEN and (found := WAKE_LINE.search(errors)) else ""
        with self._lock:
            if self._watcher is not watcher:
                self._keep(line)
                return
            self._watcher = None
            if line:
                self._start_turn(line)
        if not line and status != 0:
            time.sleep(RETRY_S)
            self._watch()

    def _stop_watching(self) -> None:
        if self._watcher is not None:
            self._watcher.kill()
        self._watcher = None
