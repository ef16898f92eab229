"""The part of a session's status that says which waker reaches it, or why none does."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.client.session.status import NO_WATCHER
from sotbus.core.wake.decision import NotWoken
from sotbus.core.wake.wakers import COMMAND, HOOK, wake_key
from sotbus.core.wake.watchers import RETURN_S, watcher_key
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.defaults import harnesses

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from sotbus.client.session.status import Facts
    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.wakers import Wakers
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.state.sessions.instances import Instances
    from sotbus.wire.resolve.directory import RegisteredSession

THREADS = 4


class _Answer(NamedTuple):
    """The waker that reaches a session without a watcher, or else the problem, at a time on trio's clock."""

    at: float
    waker: str = ""
    problem: SotbusError | None = None


class WakerReach:
    """The source of the facts about a session's waker, with a cache of the wakers' answers.

    :param configured: the harnesses of the config's plugins.
    """

    def __init__(
        self,
        wakers: Wakers,
        instances: Instances,
        mail: SessionMail,
        configured: Sequence[BaseHarness],
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._wakers = wakers
        self._instances = instances
        self._mail = mail
        self._configured = {harness.name for harness in configured}
        self._node_started_at = clock()
        self._answers: dict[str, _Answer] = {}
        self._threads = trio.CapacityLimiter(THREADS)

    async def ask(self, sessions: Iterable[RegisteredSession], max_age_s: float) -> None:
        """Ask the wakers about each live agent that has no watcher, and no answer younger than ``max_age_s``."""
        self._forget_ended()
        for session in sessions:
            if self.must_ask(session, max_age_s):
                self._answers[wake_key(session)] = await self._ask_about(session, trio.current_time())

    def must_ask(self, session: RegisteredSession, max_age_s: float) -> bool:
        """Check whether :meth:`ask` would ask about a session."""
        cached = self._answers.get(wake_key(session))
        if cached is not None and trio.current_time() - cached.at < max_age_s:
            return False
        return bool(session.harness) and not self._has_watcher(session) and self._instances.is_live(session)

    async def _ask_about(self, session: RegisteredSession, now: float) -> _Answer:
        record = self._mail.last_record(session)
        transcript = record.transcript if record else ""
        environ = await run_in_thread(partial(self._wakers.environ, session), self._threads)
        try:
            waker = await self._wakers.first_reaching(session, environ, transcript)
        except SotbusError as error:
            return _Answer(now, problem=error)
        return _Answer(now, waker)

    def add_waker(self, facts: Facts, session: RegisteredSession) -> None:
        """Add to ``facts`` the waker that reaches an agent, or why none does. ``facts.refusal`` must be set."""
        if self._has_watcher(session) or self._wakers.watchers.has_just_woken(session):
            facts.waker = HOOK
            return
        kind = harnesses.named(session.harness)  # hooks work without the node's plugin
        has_hook = kind is not None and kind.harness.has_watcher and not kind.harness.needs_waker
        self._add_expected_watcher(facts, session, has_hook=has_hook)
        answer = self._answers.get(wake_key(session))
        if answer is None:
            return
        if answer.waker and facts.refusal != NotWoken.NO_WAKER:
            facts.waker = answer.waker
            facts.is_waker_untested = answer.waker == COMMAND
        else:
            self._add_why_unwakeable(facts, session, answer, has_hook=has_hook)

    def _add_expected_watcher(self, facts: Facts, session: RegisteredSession, *, has_hook: bool) -> None:
        """Add whether an agent that has no watcher starts one by itself, and by when that should have connected."""
        record = facts.record
        if not self._wakers.uses_hook or record is None:
            return
        has_run_hooks = has_hook and bool(record.turn.activity)
        if not (record.hooks.watcher or has_run_hooks):
            return
        facts.starts_watcher = True
        died_at = self._wakers.watchers.died_at(watcher_key(session))
        if died_at <= record.turn.active_at:  # no watcher was killed since the agent's last activity
            facts.watcher_by = max(record.turn.active_at, self._node_started_at) + RETURN_S

    def _add_why_unwakeable(self, facts: Facts, session: RegisteredSession, answer: _Answer, *, has_hook: bool) -> None:
        """Add the reason why no waker reaches an agent, and the remedy."""
        should_have_watcher = has_hook and self._wakers.uses_hook
        if answer.waker and not should_have_watcher:  # the waker applies, but its last attempt failed
            facts.unwakeable = f"the waker {answer.waker} has failed"
            facts.wake_hint = "type any prompt into it"
        elif answer.problem is not None:
            facts.unwakeable = str(answer.problem)
            facts.wake_hint = answer.problem.hint
            facts.wake_error = True
        elif session.harness not in self._configured and not has_hook:
            facts.unwakeable = f"the plugin {session.harness} is not in the config"
            facts.wake_hint = "run 'sotbus setup'"
        elif has_hook and not self._wakers.uses_hook:
            facts.unwakeable = "wake.hook is off"
            facts.wake_hint = "remove 'hook = false' from the config, then run 'sotbus node restart'"
        else:
            facts.unwakeable = NO_WATCHER
            facts.wake_hint = "type any prompt into it"
            if has_hook:
                facts.wake_hint += "; if it has no hooks, run 'sotbus setup' and restart it"

    def _has_watcher(self, session: RegisteredSession) -> bool:
        return self._wakers.uses_hook and self._wakers.watchers.has(watcher_key(session))

    def _forget_ended(self) -> None:
        """Drop the answers about ended sessions, once there are over twice as many answers as running sessions."""
        running = self._instances.running()
        if len(self._answers) > 2 * len(running):
            running_keys = {wake_key(session) for session in running}
            self._answers = {key: answer for key, answer in self._answers.items() if key in running_keys}
