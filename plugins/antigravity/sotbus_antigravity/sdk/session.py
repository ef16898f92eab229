"""One conversation of the SDK as a sotbus session: reports its events in order, and waits for mail while it is idle."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple, TypeVar

from sotbus_antigravity.sdk.runner import Runner

T = TypeVar("T")

PATIENCE_S = 1.5
"""The longest that the agent ever waits for sotbus. After one timeout it does not wait until a hook is fast again."""

KILL_S = 25.0
"""A hook gives up after 20 s by itself; one that still runs after this long is killed."""

RETRY_S = 30.0
"""The pause before a watcher that failed is started again."""

CANCEL_POLL_S = 0.1
"""The pause between two checks whether a cancelled turn has stopped."""

WOKEN = 2
WAKE_PREFIX = "[sot-comm] "


class AgentText(NamedTuple):
    """A hook's text for the agent. If it quotes mail, ``offer`` is the token that marks that mail as read."""

    text: str = ""
    offer: str = ""


class SdkSession:
    """An async context manager that joins and parks. No method raises for a failure of sotbus."""

    def __init__(self, runner: Runner, conversation: str, workspaces: Sequence[str], *, interactive: bool) -> None:
        self._runner, self._id, self._interactive = runner, conversation, interactive
        self._folders = [os.path.abspath(os.path.expanduser(one)) for one in workspaces or (os.curdir,)]
        self._in_order = asyncio.Lock()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._watcher: asyncio.Task[None] | None = None
        self._wakes: asyncio.Queue[AgentText] = asyncio.Queue()
        self._texts: list[str] = []
        self._offer = ""  # of the mail that the running turn was given
        self._subagents: set[str] = set()
        self._is_slow = self._has_ended = self._is_cancelled = False

    async def __aenter__(self) -> SdkSession:
        await self._briefly(joining := self._spawn(self._start()))
        self._rest(joining)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.end()

    async def end(self) -> None:
        """Park the conversation. Later calls do nothing."""
        if self._has_ended:
            return
        self._has_ended = True
        await self._cancel_tasks()
        try:
            await self._briefly(self._spawn(self._report("end")))
        finally:
            await self._cancel_tasks()

    def take_text(self) -> str:
        """What the agent has not been shown yet, or ``""``."""
        text = "\n".join(filter(None, self._texts))
        self._texts.clear()
        return text

    async def next_wake(self) -> str:
        """Wait until the idle agent should start a turn, and return the text to start it with."""
        wake = await self._wakes.get()
        self.begin_turn()  # the SDK runs no hook when a trigger starts a turn
        self._offer = wake.offer
        return "\n".join(filter(None, (wake.text, self.take_text())))

    def begin_turn(self, *, by_person: bool = False) -> None:
        """Report a new turn. The program's own call of ``chat`` counts as the person's prompt."""
        self._stop_watching()
        self._offer, self._is_cancelled = "", False
        self._spawn(self._prompt(by_person=by_person))

    def note_cancel(self, is_idle: Callable[[], bool]) -> None:
        """Note that the program cancels the turn. The SDK reports that turn's end as a normal one, or not at all.

        :param is_idle: checks whether the SDK's conversation has stopped.
        """
        self._is_cancelled = True
        self._spawn(self._end_cancelled_turn(is_idle))

    async def note_conversation(self, conversation: str) -> None:
        """After a tool call, which is the first sign of a subagent that the SDK gives to hooks."""
        if conversation in ("", self._id):
            if self._watcher is not None:  # a trigger of the user's has started a turn
                self.begin_turn()
        elif conversation not in self._subagents:
            self._subagents.add(conversation)
            await self._briefly(self._spawn(self._report("subagent-start", conversationId=conversation)))

    async def end_turn(self, *, aborted: bool, last_words: str = "") -> str:
        """Return why the turn must go on, or ``""``. A reason that comes too late starts another turn.

        The SDK does not report model requests, so only a turn that ends normally proves that its mail was shown.
        """
        self._stop_watching()
        self._subagents.clear()
        aborted, self._is_cancelled = aborted or self._is_cancelled, False
        shown, self._offer = [self._offer] if self._offer and not aborted else [], ""
        event = "turn-abort" if aborted else "turn-end"
        check = self._spawn(self._report(event, fullyIdle=True, shown=shown, finalModelOutput=last_words))
        await self._briefly(check)
        if check.done() and not check.cancelled() and (reason := check.result()).text:
            self._offer = reason.offer
            return reason.text
        self._rest(check)
        return ""

    async def _end_cancelled_turn(self, is_idle: Callable[[], bool]) -> None:
        """Report the end if no hook does. This polls, since the SDK's ``wait_for_idle`` discards unread steps."""
        while self._is_cancelled and self._watcher is None:
            if is_idle():
                await self.end_turn(aborted=True)
                return
            await asyncio.sleep(CANCEL_POLL_S)

    async def _start(self) -> AgentText:
        self._texts.append((await self._report("start")).text)
        return AgentText()

    async def _prompt(self, *, by_person: bool) -> None:
        """Report a prompt. Its hook has the greeting if the start has failed."""
        greeting = await self._report("prompt", by_person=by_person)
        self._texts.append(greeting.text)

    def _rest(self, last_report: asyncio.Task[AgentText]) -> None:
        self._stop_watching()
        if self._interactive and not self._has_ended:
            self._watcher = self._spawn(self._watch(last_report))

    async def _watch(self, last_report: asyncio.Task[AgentText]) -> None:
        wake = await asyncio.shield(last_report)
        while not wake.text:
            status, output, errors = await self._runner.run("wait", self._input())
            if status == 0:
                return
            lines = errors.splitlines() if status == WOKEN else ()  # a broken program may exit with 2 too
            if line := next((line for line in lines if line.startswith(WAKE_PREFIX)), ""):
                wake = parsed if (parsed := _parse_answer(output)).text else AgentText(line)
            else:
                await asyncio.sleep(RETRY_S)
        self._wakes.put_nowait(wake)

    def _stop_watching(self) -> None:
        if self._watcher is not None:
            self._watcher.cancel()
            self._watcher = None

    async def _report(self, event: str, **fields: object) -> AgentText:
        """Run a hook, and return its text for the agent."""
        clock = asyncio.get_running_loop().time
        try:
            async with self._in_order, asyncio.timeout(KILL_S):
                began = clock()
                status, output, _ = await self._runner.run(event, self._input() | fields)
        except TimeoutError:
            return AgentText()
        if status == 0 and clock() - began < PATIENCE_S:
            self._is_slow = False
        return _parse_answer(output) if status == 0 else AgentText()

    def _input(self) -> dict[str, object]:
        names = {"conversationId": self._id, "rootConversationId": self._id}
        return {**names, "workspacePaths": self._folders, "interactive": self._interactive, "shows_text": True}

    async def _briefly(self, task: asyncio.Task[AgentText]) -> None:
        if not self._is_slow:
            await asyncio.wait([task], timeout=PATIENCE_S)
            self._is_slow = not task.done()

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def _parse_answer(output: str) -> AgentText:
    """Extract the wake, the reason to continue or the greeting from a hook's answer."""
    try:
        answer = json.loads(output)
        text = answer.get("text") or answer.get("reason") or answer["injectSteps"][0]["systemMessage"]["systemMessage"]
        return AgentText(str(text), str(answer.get("offer") or ""))
    except (ValueError, LookupError, TypeError, AttributeError):
        return AgentText()
