"""Contract tests for a plugin's ``Waker``, which notifies idle sessions of mail.

They cover the values that it extracts from a session's environment, and the results of ``wake``.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping

import pytest
import trio

from sotbus.errors import PluginError, SotbusError
from sotbus.plugin.guards import GuardedWaker
from sotbus.protocols import WakeOutcome, Waker
from sotbus.testing.blocking import REMEDY, watch_blocking
from sotbus.testing.failures import in_time, trio_test

HANDLE = "contract-session"
LONG_S = 20.0
"""Seconds that a wake may take. It is long, because only a faulty waker reaches it."""

LOOK_S = 0.05
"""Seconds between two steps of a wake, and between two looks at the session."""

DEFAULT_FIELDS = {"handle": HANDLE, "address": "", "harness": "", "conversation": "", "pid": "", "owed": ""}
"""The keys that the node adds to a waker's facts."""

FOREIGN = {**DEFAULT_FIELDS, "of another waker": "1"}

NOT_WOKEN = "an idle session must be woken; if the waker needs its harness or pid, define the fixture recipient_fields"


class WakerContract:
    """Subclass as ``class TestMine(WakerContract)`` and define the fixtures ``waker`` and ``environ``.

    Define ``was_woken`` too, or a waker that does nothing passes. Override ``recipient_fields`` if the waker needs the
    session's harness or process, and ``foreign_environ`` if it would accept a session with an empty environment.
    """

    told_s = 5.0
    """How long after a wake the session may take to notice it, in seconds."""

    blocked_s = 2.0
    """How long the waker may keep trio's thread, in seconds. A node reports a fault after this time."""

    @pytest.fixture
    def waker(self) -> Waker:
        """The ``Waker`` implementation under test."""
        pytest.fail(f"{type(self).__name__} must define the fixture `waker`: the waker to test")

    @pytest.fixture
    def environ(self) -> dict[str, str]:
        """The environment of a running, idle session that the waker can notify."""
        pytest.fail(
            f"{type(self).__name__} must define the fixture `environ`: the environment of an idle session that "
            "the waker can notify"
        )

    @pytest.fixture
    def foreign_environ(self) -> dict[str, str]:
        """The environment of a session that the waker cannot notify."""
        return {}

    @pytest.fixture
    def recipient_fields(self) -> dict[str, str]:
        """The ``harness``, ``pid``, ``conversation`` or ``address`` of the session of ``environ``; by default ""."""
        return {}

    @pytest.fixture(autouse=True)
    def _keep_recipient_fields(self, recipient_fields: dict[str, str]) -> None:
        """Pass the fields by an attribute, because subclasses call the tests, whose arguments are public."""
        self._recipient_fields = recipient_fields

    @pytest.fixture
    def was_woken(self) -> Callable[[], bool]:
        """A function that returns whether the session of ``environ`` has been notified, as seen from its side."""
        pytest.skip("needs was_woken, a fixture whose function returns whether the session has been notified")

    @trio_test
    async def test_it_has_the_members_of_a_waker(self, waker: Waker) -> None:
        assert isinstance(waker, Waker)

    @trio_test
    async def test_it_keeps_facts_of_a_session_that_it_can_tell(self, waker: Waker, environ: dict[str, str]) -> None:
        facts = waker.facts(environ)
        assert facts
        assert all(isinstance(key, str) and isinstance(value, str) for key, value in facts.items())

    @trio_test
    async def test_its_facts_leave_the_handle_to_the_core(self, waker: Waker, environ: dict[str, str]) -> None:
        assert "handle" not in waker.facts(environ)

    @trio_test
    async def test_it_keeps_nothing_of_a_session_that_it_cannot_tell(
        self, waker: Waker, foreign_environ: dict[str, str]
    ) -> None:
        assert waker.facts(foreign_environ) == {}

    @trio_test
    async def test_its_facts_rest_on_the_environment_that_it_is_given(
        self, waker: Waker, environ: dict[str, str]
    ) -> None:
        before = dict(environ)
        assert waker.facts(environ) == waker.facts(dict(before))
        assert environ == before

    @trio_test
    async def test_an_idle_session_is_woken_by_the_facts_kept_at_its_join(
        self, waker: Waker, environ: dict[str, str]
    ) -> None:
        outcome = await _wake(waker, _recipient(waker, environ, self._recipient_fields), 1)
        assert outcome is WakeOutcome.WOKEN, NOT_WOKEN

    @trio_test
    async def test_a_woken_session_has_been_told(
        self, waker: Waker, environ: dict[str, str], was_woken: Callable[[], bool]
    ) -> None:
        recipient = _recipient(waker, environ, self._recipient_fields)
        if check := _find_check(waker):
            await check(recipient)
        assert not was_woken(), "only wake may notify the session, and was_woken must be false until then"
        assert await _wake(waker, recipient, 1) is WakeOutcome.WOKEN, NOT_WOKEN
        with in_time(self.told_s, "wake returned WOKEN, but the session was not told"):
            while not was_woken():
                await trio.sleep(LOOK_S)

    @trio_test
    async def test_it_does_not_block_trio(self, waker: Waker, environ: dict[str, str]) -> None:
        with watch_blocking() as watch:
            recipient = _recipient(waker, environ, self._recipient_fields)
            if check := _find_check(waker):
                await check(recipient)
            await _wake(waker, recipient, 1)
        assert not watch.waits, f"the waker blocks trio's thread in {watch.waits[0]}; {REMEDY}"
        assert watch.longest_step_s < self.blocked_s, f"the waker blocks trio's thread for too long; {REMEDY}"

    @trio_test
    async def test_a_session_that_has_facts_of_another_waker_is_refused(self, waker: Waker) -> None:
        assert await _wake(waker, FOREIGN, 1) is WakeOutcome.REFUSED

    @trio_test
    async def test_a_session_without_a_handle_a_harness_or_a_pid_has_an_outcome(
        self, waker: Waker, environ: dict[str, str]
    ) -> None:
        assert isinstance(await _step(waker, _recipient(waker, environ, {"handle": ""}), 1), WakeOutcome)

    @trio_test
    async def test_its_check_agrees_with_its_wake(self, waker: Waker, environ: dict[str, str]) -> None:
        if check := _find_check(waker):
            rule = "check must be true for exactly the sessions that wake would reach"
            assert await check(_recipient(waker, environ, self._recipient_fields)), rule
            assert not await check(FOREIGN), rule

    @trio_test
    async def test_wakes_side_by_side_each_have_an_outcome(self, waker: Waker, environ: dict[str, str]) -> None:
        outcomes: list[WakeOutcome] = []
        recipient = _recipient(waker, environ, self._recipient_fields)

        async def wake(unread: int) -> None:
            outcomes.append(await _step(waker, recipient, unread))

        async with trio.open_nursery() as nursery:
            for unread in range(1, 6):
                nursery.start_soon(wake, unread)
        assert len(outcomes) == 5
        assert all(isinstance(outcome, WakeOutcome) for outcome in outcomes)

    @trio_test
    async def test_a_wake_that_is_cancelled_spoils_none_after_it(self, waker: Waker, environ: dict[str, str]) -> None:
        recipient = _recipient(waker, environ, self._recipient_fields)
        with trio.CancelScope() as scope:
            scope.cancel()
            await waker.wake(recipient, 1)
        assert await _step(waker, recipient, 2) in {WakeOutcome.WOKEN, WakeOutcome.OWED, WakeOutcome.HELD}


def _recipient(waker: Waker, environ: dict[str, str], fields: Mapping[str, str]) -> dict[str, str]:
    """Build the ``recipient`` of a wake from the waker's facts, after a JSON round trip, and the node's fields."""
    facts: dict[str, str] = json.loads(json.dumps(waker.facts(environ)))
    return {**DEFAULT_FIELDS, **facts, **fields}


def _find_check(waker: Waker) -> Callable[[Mapping[str, str]], Awaitable[bool]] | None:
    """Return a waker's optional method ``check``."""
    if isinstance(waker, GuardedWaker):  # a guard has the method even if its waker does not
        waker = waker.inner
    return getattr(waker, "check", None)


async def _step(waker: Waker, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
    """Call ``wake`` once. As in the node, a SotbusError counts as HELD, unless it reports a fault of the plugin."""
    with in_time(LONG_S, "wake must return"):
        try:
            outcome = await waker.wake(recipient, unread)
        except PluginError:
            raise
        except SotbusError:
            outcome = WakeOutcome.HELD
    return outcome


async def _wake(waker: Waker, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
    """Call ``wake``, and call it again for as long as it returns OWED."""
    with in_time(LONG_S, "wake must finish, and not keep returning OWED"):
        outcome = await waker.wake(recipient, unread)
        while outcome is WakeOutcome.OWED:
            await trio.sleep(LOOK_S)
            outcome = await waker.wake({**recipient, "owed": "1"}, unread)
    return outcome
