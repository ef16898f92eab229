"""The fake waker and the fake harness under their contracts, by themselves and behind their guards."""

from __future__ import annotations

import pytest

from sotbus.api import Harness, HarnessSession, Screen, WakeOutcome, Waker
from sotbus.plugin.guards import GuardedWaker
from sotbus.plugin.harness_guard import GuardedHarness
from sotbus.testing import FakeHarness, FakeWaker, HarnessCall, HarnessContract, HarnessExamples, WakerContract


class TestFakeWaker(WakerContract):
    @pytest.fixture
    def fake(self) -> FakeWaker:
        return FakeWaker()

    @pytest.fixture
    def waker(self, fake: FakeWaker) -> Waker:
        return fake

    @pytest.fixture
    def was_woken(self, fake: FakeWaker):
        return lambda: bool(fake.woken)

    @pytest.fixture
    def environ(self) -> dict[str, str]:
        return {"FAKE_SESSION": "7", "PATH": "/bin"}

    @pytest.fixture
    def foreign_environ(self) -> dict[str, str]:
        return {"PATH": "/bin"}


class TestGuardedWaker(TestFakeWaker):
    @pytest.fixture
    def waker(self, fake: FakeWaker) -> Waker:
        return GuardedWaker("plugin 'fake'", fake, print)


LIVE = [HarnessSession("a", 7, "100", "design", busy=True, pane="%3")]


class TestFakeHarness(HarnessContract):
    @pytest.fixture
    def harness(self) -> Harness:
        return FakeHarness(live=LIVE)

    @pytest.fixture
    def examples(self) -> HarnessExamples:
        return HarnessExamples(
            commands=[["fake"], ["/usr/bin/fake", "--resume", "7"]],
            other_commands=[["fakery"], ["/bin/cat", "fake"]],
            free=[Screen(["welcome", "> "], 1, 2, 80), Screen([">"], 0, 2, 80)],
            not_free=[Screen(["> typed"], 0, 7, 80), Screen(["> ", "working"], 1, 0, 80)],
            calls=[
                HarnessCall({"FAKE_CONVERSATION": "a"}, {}, "a"),
                HarnessCall({"FAKE_CONVERSATION": "a"}, {"FAKE_CONVERSATION": "b"}, "b"),
            ],
            environ={"HOME": "/home/user"},
            live=LIVE,
        )


class TestGuardedHarness(TestFakeHarness):
    @pytest.fixture
    def harness(self) -> Harness:
        return GuardedHarness("plugin 'fake'", FakeHarness(live=LIVE), print)


async def test_the_fake_waker_records_wakes_and_returns_the_configured_outcome() -> None:
    waker = FakeWaker()
    recipient = {**waker.facts({"FAKE_SESSION": "7"}), "handle": "a"}
    waker.answer(WakeOutcome.HELD, OSError("no terminal"))
    assert await waker.wake(recipient, 1) is WakeOutcome.HELD
    with pytest.raises(OSError, match="no terminal"):
        await waker.wake(recipient, 1)
    assert await waker.wake(recipient, 2) is WakeOutcome.WOKEN
    assert waker.woken == [("7", 2)]
