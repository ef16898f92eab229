"""Translates hermes's hooks into sotbus's events, and knows which conversation each call belongs to.

Calls are told apart by ``task_id``. Their ``session_id`` changes with compression, and hermes's reviews borrow it.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Event, RLock, Thread
from typing import Any

from . import host
from .conversation import HermesConversation
from .hook_runner import HookRunner

HOOKS = (
    *("pre_llm_call", "post_tool_call", "transform_tool_result", "on_session_end", "on_session_finalize"),
    *("pre_approval_request", "post_approval_response", "subagent_start", "subagent_stop"),
    *("pre_api_request", "post_api_request", "api_request_error", "post_llm_call"),
)

FAILURES = {
    **dict.fromkeys(("rate_limit", "upstream_rate_limit"), "limit"),
    **dict.fromkeys(("overloaded", "server_error", "timeout"), "outage"),
    **dict.fromkeys(("auth", "auth_permanent", "billing"), "login"),
}
"""The kind of failure for hermes's classes of API errors."""

POLL_S = 0.2
"""How often the terminal is checked for what no hook reports. hermes polls its own input twice as often."""

START_S = 3.0
"""Seconds for which hermes may seem idle before a wake's turn begins. It takes the prompt, prints it, and then runs."""

SHARED = "SOTBUS_SHARED_PID"
"""Makes sotbus refuse the commands that this process runs, until it is known to run one conversation at a time."""

COMMAND = re.compile(r"(?:^|[\n;&|(`])\s*(?:\S*/)?sotbus\s")
REFUSAL = "This conversation is not a sotbus session: it shares its hermes process with others. Nothing was done."


@dataclass(frozen=True)
class ToolCaller:
    """A conversation's main agent, or one of its delegates."""

    conversation: HermesConversation
    agent_id: str = ""
    session_id: str = ""


class HermesSession:
    """This process on the bus. The methods that are named after hermes's hooks take their keyword arguments.

    :param database: hermes's ``state.db``.
    """

    def __init__(self, ctx: Any, command: Sequence[str], database: Path, *, has_tools: bool) -> None:
        self._ctx, self._database = ctx, database
        self._has_tools = has_tools
        self._hooks = HookRunner(command)
        self._lock = RLock()
        self._current: HermesConversation | None = None
        self._greeted = Event()
        self._callers: dict[str, ToolCaller] = {}
        self._session_id = self._task_id = self._turn_id = ""
        self._wake_prompts: set[str] = set()
        self._start_by: float | None = None  # set between a wake and the start of its turn
        self._compressions = 0
        self._is_closed = False
        os.environ[SHARED] = str(os.getpid())

    def caller(self, task_id: str) -> ToolCaller | None:
        """Who runs a task; None for a review, a ``/background`` task, or a delegate of a former conversation."""
        caller = self._callers.get(task_id)
        return caller if caller and not caller.conversation.has_ended else None

    def follow_terminal(self) -> None:
        Thread(target=self._poll, name="sotbus-terminal", daemon=True).start()

    def pre_llm_call(
        self,
        session_id: str = "",
        task_id: str = "",
        turn_id: str = "",
        platform: str = "",
        user_message: object = "",
        **_: object,
    ) -> dict[str, str] | None:
        with self._lock:
            terminal = host.HermesTerminal.of(self._ctx)
            if terminal is not None:
                is_main = task_id == terminal.session_id
            else:
                is_main = platform == "cli" and host.is_batch(sys.argv) and not host.is_review()
            if not is_main or self._is_closed:
                return None
            conversation = self._follow(terminal.session_id if terminal else session_id, terminal)
            self._callers.pop(self._task_id, None)
            self._callers[task_id] = ToolCaller(conversation)
            self._task_id, self._turn_id = task_id, turn_id
            self._start_by = None
            begun = conversation.begin_turn(by_person=self._is_typed(str(user_message)))
        self._hooks.briefly(self._greeted)
        if not conversation.has_greeting:
            self._hooks.briefly(begun)
        text = self._take_text(conversation)
        return {"context": text} if text else None

    def pre_api_request(self, task_id: str = "", request_messages: object = None, **_: object) -> None:
        if conversation := self._main(task_id):
            conversation.begin_request(request_messages)

    def post_api_request(self, task_id: str = "", **_: object) -> None:
        if conversation := self._main(task_id):
            conversation.answered()

    def post_llm_call(self, task_id: str = "", assistant_response: str = "", **_: object) -> None:
        if conversation := self._main(task_id):
            conversation.last_words = assistant_response

    def api_request_error(self, task_id: str = "", reason: object = None, **_: object) -> None:
        if conversation := self._main(task_id):
            conversation.failure = FAILURES.get(str(reason), "other")

    def pre_tool_call(
        self, tool_name: str = "", args: Mapping[str, object] | None = None, task_id: str = "", **_: object
    ) -> dict[str, str] | None:
        """Keep other conversations from acting as the session. sotbus itself cannot tell their commands from its."""
        caller = self.caller(task_id)
        if caller is None:
            is_command = tool_name == "terminal" and COMMAND.search(str((args or {}).get("command", "")))
            if tool_name.startswith("mcp__sotbus__") or (is_command and SHARED not in os.environ):
                return {"action": "block", "message": REFUSAL}
        elif tool_name == "clarify" and not caller.agent_id:
            caller.conversation.report("blocked", request=f"a question: {(args or {}).get('question', '')}")
        return None

    def post_tool_call(self, tool_name: str = "", task_id: str = "", **_: object) -> None:
        if conversation := self._main(task_id):
            if tool_name == "clarify":
                conversation.unblock()
            else:
                self._hooks.briefly(conversation.after_tool())  # so that this very result holds new mail

    def transform_tool_result(self, result: object = None, task_id: str = "", **_: object) -> str | None:
        """Add what the agent has not been told yet. hermes parses results, so a JSON object remains one."""
        conversation = self._main(task_id)
        if not (conversation and isinstance(result, str) and (text := self._take_text(conversation))):
            return None
        with suppress(ValueError, TypeError):
            return json.dumps(json.loads(result) | {"sotbus": text}, ensure_ascii=False)
        return f"{result}\n\n{text}"

    def pre_approval_request(self, turn_id: str = "", surface: str = "", command: str = "", **_: object) -> None:
        if self._current and turn_id == self._turn_id and surface != "smart":  # there a model decides
            self._current.report("blocked", request=f"to run: {command}")

    def post_approval_response(self, turn_id: str = "", surface: str = "", **_: object) -> None:
        if self._current and turn_id == self._turn_id and surface != "smart":
            self._current.unblock()

    def on_session_end(
        self, task_id: str = "", turn_id: str = "", completed: bool = False, interrupted: bool = False, **_: object
    ) -> None:
        """Despite its name, the end of a turn. It does not come after most errors and interrupts."""
        self._end_delegate(task_id)
        with self._lock:
            conversation = self._main(task_id) if turn_id == self._turn_id else None
            if conversation and host.HermesTerminal.of(self._ctx):
                conversation.end_turn(aborted=not completed, interrupted=interrupted)
                return
        if conversation and host.is_one_shot(sys.argv):  # it exits without another hook
            self._close()

    def on_session_finalize(self, reason: str = "", **_: object) -> None:
        if reason != "session_boundary":
            self._close()

    def subagent_start(
        self,
        parent_turn_id: str = "",
        parent_subagent_id: str | None = None,
        child_subagent_id: str = "",
        child_session_id: str = "",
        **_: object,
    ) -> None:
        with self._lock:
            parent = self.caller(self._task_id if parent_turn_id == self._turn_id else parent_subagent_id or "")
            if parent is None or not child_subagent_id:
                return
            self._callers[child_subagent_id] = ToolCaller(parent.conversation, child_subagent_id, child_session_id)
            done = parent.conversation.report("subagent-start", agent_id=child_subagent_id, agent_type="delegate")
        self._hooks.briefly(done)  # its first call needs the address

    def subagent_stop(self, child_session_id: str = "", **_: object) -> None:
        with self._lock:
            for task_id in [task for task, caller in self._callers.items() if caller.session_id == child_session_id]:
                self._end_delegate(task_id)

    def _main(self, task_id: str) -> HermesConversation | None:
        caller = self.caller(task_id)
        return caller.conversation if caller and not caller.agent_id else None

    def _is_typed(self, prompt: str) -> bool:
        """Tell the person's prompt from a wake's and from hermes's own. hermes may put a note before any of them."""
        return not any(words in prompt for words in (*self._wake_prompts, *host.OWN_PROMPTS))

    def _submit_wake(self, terminal: host.HermesTerminal, prompt: str) -> None:
        self._wake_prompts.add(prompt)
        self._start_by = time.monotonic() + START_S
        terminal.submit(prompt)

    def _rename(self, terminal: host.HermesTerminal, name: str) -> None:
        with self._lock:
            if not self._is_closed:
                self._follow(terminal.session_id, terminal).rename(name)

    def _take_text(self, conversation: HermesConversation) -> str:
        """Return what the agent has not been told yet, and show the person its summary."""
        text, summaries = conversation.take()
        if summaries and (terminal := host.HermesTerminal.of(self._ctx)):
            terminal.show("\n".join(summaries))
        return text

    def _end_delegate(self, task_id: str) -> None:
        with self._lock:
            caller = self._callers.get(task_id)
            if caller and caller.agent_id:
                del self._callers[task_id]
                caller.conversation.report("subagent-end", agent_id=caller.agent_id)

    def _poll(self) -> None:
        while not self._is_closed:
            with self._lock, suppress(Exception):  # a traceback would be printed into hermes's screen
                if not self._is_closed and (terminal := host.HermesTerminal.of(self._ctx)):
                    conversation = self._follow(terminal.session_id, terminal)
                    if conversation.is_busy and self._has_stopped(terminal):
                        conversation.end_turn(aborted=True, interrupted=terminal.was_interrupted)
            time.sleep(POLL_S)

    def _has_stopped(self, terminal: host.HermesTerminal) -> bool:
        """Check whether hermes is idle, and not just about to begin a wake's turn."""
        if self._start_by is None:
            return terminal.is_idle
        if not terminal.is_idle:
            self._start_by = time.monotonic() + START_S
        return time.monotonic() >= self._start_by

    def _follow(self, session_id: str, terminal: host.HermesTerminal | None) -> HermesConversation:
        """The conversation that has this ID now. If it is another than before, it takes that one's place."""
        current, compressions = self._current, terminal.compressions if terminal else 0
        is_known = current is not None and session_id == self._session_id
        first_id = current.id if current and is_known else host.conversation_of(session_id, self._database)
        if current is None or first_id != current.id:
            current = self._switch(first_id, terminal)
        elif compressions > self._compressions:  # the summary may have lost the greeting
            self._greeted = current.start(source="compact")
        self._session_id, self._compressions = session_id, compressions
        return current

    def _switch(self, conversation_id: str, terminal: host.HermesTerminal | None) -> HermesConversation:
        os.environ.pop(SHARED, None)
        former = self._current
        if former is not None:
            for task_id in list(self._callers):
                self._end_delegate(task_id)
            former.end(reason="clear")
        wake = partial(self._submit_wake, terminal) if terminal else None
        current = self._current = HermesConversation(
            self._hooks, conversation_id, host.project_folder(), wake, has_tools=self._has_tools
        )
        self._greeted = current.start()
        if terminal and former is None:
            terminal.report_titles(partial(self._rename, terminal))
        if terminal and former is None and os.environ.get("SOT_COMM_SELF_FILE"):
            current.end_turn()  # hermes takes no first prompt, and a spawned session may have no node to wake it
        return current

    def _close(self) -> None:
        with self._lock:
            conversation = None if self._is_closed else self._current
            self._is_closed = True
        if conversation is not None:
            self._hooks.discard()
            self._hooks.briefly(conversation.end())
        self._hooks.close()
