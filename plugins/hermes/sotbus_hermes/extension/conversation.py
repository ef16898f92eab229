"""One conversation of hermes as a sotbus session. The counterpart of sotbus's ``conversation.js``."""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections.abc import Callable
from functools import partial
from threading import Event, RLock, Thread

from .hook_runner import Hook, HookOutput, HookRunner, Receiver

RETRY_S = 30.0
"""The pause before a watcher that failed is started again."""

WOKEN = 2
WAKE_LINE = re.compile(r"^\[sot-comm\] .*", re.MULTILINE)
"""A broken program may exit with 2 too, so only this line makes a wake."""

WAKE_PROMPT = "[sot-comm] you have mail: unless it follows, read it with the tool sotbus_inbox or run sotbus poll"
"""The prompt of a wake that quotes mail or names its senders. These follow as the context of ``pre_llm_call``, since
hermes runs the commands and reads the files that a prompt mentions. It drops the context after a failed turn."""

SHELL_WAKE_PROMPT = "[sot-comm] you have mail: unless it follows, run sotbus poll"


class HermesConversation:
    """Any thread may call it, and no method waits for a hook. While it is idle, a watcher waits for mail.

    :param wake: starts a turn with a prompt; None for a run that must not be woken.
    """

    def __init__(
        self,
        hooks: HookRunner,
        conversation_id: str,
        cwd: str,
        wake: Callable[[str], None] | None,
        *,
        has_tools: bool = True,
    ) -> None:
        self.id, self.cwd = conversation_id, cwd
        self.is_busy = self.has_ended = False
        self.has_greeting = False
        self.failure = ""
        """The kind of error with which the latest model request has failed, or ``""``."""
        self.last_words = ""
        """The turn's final response, which its end reports."""
        # Whether the model has answered in this turn, and whether it has not since a turn failed.
        self._has_answered = self._has_failed = False
        self._hooks, self._wake = hooks, wake
        self._wake_prompt = WAKE_PROMPT if has_tools else SHELL_WAKE_PROMPT
        self._fields = {"session_id": conversation_id, "cwd": cwd, "interactive": wake is not None, "shows_text": True}
        self._fields["arguments"] = sys.argv  # a process title may have overwritten the command line
        self._lock = RLock()
        self._kept: list[HookOutput] = []
        # Outputs with mail that the agent has taken; those in the latest request; the offers to report as shown.
        self._offered: list[HookOutput] = []
        self._requested: list[HookOutput] = []
        self._shown: list[str] = []
        self._watcher: Hook | None = None
        self._turns = 0
        self._check = Event()
        self._check.set()

    def start(self, **fields: object) -> Event:
        """Join. The greeting goes to :meth:`take`."""
        return self.report("start", self._started, **fields)

    def begin_turn(self, *, by_person: bool) -> Event:
        """Report a prompt. If the start has failed, the greeting goes to :meth:`take` before the result is set."""
        with self._lock:
            self.is_busy = True
            self._turns += 1
            self.failure, self._has_answered = "", False
            self._has_failed &= not by_person
            self._stop_watching()
            return self.report("prompt", self._keep_greeting, by_person=by_person)

    def rename(self, name: str) -> None:
        """Make a name that the user gave the session's label."""
        with self._lock:
            self._fields = self._fields | {"given_name": name}
            self.report("rename")

    def begin_request(self, messages: object) -> None:
        """Note which mail a model request holds, as plain text or inside a tool's JSON result."""
        with self._lock:
            self.failure = ""
            request = json.dumps(messages, ensure_ascii=False, default=str) if self._offered else ""
            self._requested = [
                output
                for output in self._offered
                if _escape(output.text) in request or _escape(_escape(output.text)) in request
            ]

    def answered(self) -> None:
        """Note that the model has answered the latest request. The next hook marks the mail in it as read."""
        with self._lock:
            self._shown += [output.offer for output in self._requested]
            self._offered = [output for output in self._offered if output not in self._requested]
            self._requested = []
            if self._has_failed and self.is_busy:
                self.report("prompt", self._keep_greeting, by_person=False, answered=True)
            self.failure, self._has_answered, self._has_failed = "", True, False

    def after_tool(self) -> Event:
        """Check for mail. A notice goes to :meth:`take` before the result is set."""
        with self._lock:
            if self._check.is_set() and (self._shown or self._is_due()):
                self._check = self.report("tool", self._keep)
            return self._check

    def unblock(self) -> None:
        """A dialog has closed."""
        self.report("tool", self._keep)

    def end_turn(self, *, aborted: bool = False, interrupted: bool = False) -> None:
        """Unless the turn was ``aborted``, ``interrupted`` or has failed, unread mail starts another one."""
        with self._lock:
            self.is_busy = False
            self._offered, self._requested = [], []  # mail without proof stays unread
            failure, self.failure = "" if interrupted else self.failure, ""
            fields = {"failure": failure, "answered": self._has_answered} if failure else {}
            self._has_failed |= bool(failure)
            event = "turn-abort" if aborted or interrupted or failure else "turn-end"
            self.report(event, partial(self._turn_ended, self._turns), last_words=self.last_words, **fields)
            self.last_words = ""

    def end(self, **fields: object) -> Event:
        """Leave. With ``reason="clear"`` the process goes on with another conversation, and keeps its handle."""
        with self._lock:
            done = self.report("end", None, **fields)
            self.has_ended = True
            self._stop_watching()
            return done

    def take(self) -> tuple[str, list[str]]:
        """Return the text that the agent has not been shown yet, or ``""``, and the lines to show the person for it."""
        with self._lock:
            outputs, self._kept = self._kept, []
            self._offered += [output for output in outputs if output.offer]
        return "\n".join(output.text for output in outputs), [output.summary for output in outputs if output.summary]

    def report(self, event: str, then: Receiver | None = None, /, **fields: object) -> Event:
        """Report any event, as :meth:`HookRunner.report` does."""
        with self._lock:
            if not self.has_ended:
                if self._shown and "agent_id" not in fields:  # a delegate's hook would ignore them
                    fields["shown"], self._shown = self._shown, []
                return self._hooks.report(event, self._fields | fields, then)
        done = Event()
        done.set()
        return done

    def _keep(self, output: HookOutput) -> None:
        with self._lock:
            if output.offer:  # it holds all unread mail
                self._kept = [kept for kept in self._kept if not kept.offer]
            if output.text and output not in self._kept:
                self._kept.append(output)

    def _keep_greeting(self, greeting: HookOutput) -> None:
        self.has_greeting |= bool(greeting.text)
        self._keep(greeting)

    def _started(self, greeting: HookOutput) -> None:
        self._keep_greeting(greeting)
        self._watch()

    def _turn_ended(self, turns: int, reason: HookOutput) -> None:
        with self._lock:
            if turns != self._turns:
                self._keep(reason)
            elif reason.text:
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

    def _start_turn(self, output: HookOutput) -> None:
        if self._wake is not None and not (self.has_ended or self.is_busy):
            self._stop_watching()
            if output.summary or output.offer:
                self._keep(output)
                self._wake(self._wake_prompt)
            else:
                self._wake(output.text)
            self.is_busy = True

    def _watch(self) -> None:
        with self._lock:
            if self._wake is not None and not (self._watcher or self.is_busy or self.has_ended):
                self._watcher = Hook(self._hooks.command, "wait")
                Thread(target=self._await_mail, args=(self._watcher,), name="sotbus-watcher", daemon=True).start()

    def _await_mail(self, watcher: Hook) -> None:
        status, printed, errors = watcher.finish(self._fields)
        line = found[0] if status == WOKEN and (found := WAKE_LINE.search(errors)) else ""
        output = HookOutput.parse(printed) if line else HookOutput()
        output = output if output.text else HookOutput(line)
        with self._lock:
            if self._watcher is not watcher:
                self._keep(output)
                return
            self._watcher = None
            if line:
                self._start_turn(output)
        if not line and status != 0:
            time.sleep(RETRY_S)
            self._watch()

    def _stop_watching(self) -> None:
        if self._watcher is not None:
            self._watcher.kill()
        self._watcher = None


def _escape(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)[1:-1]
