"""When a session is woken, and by whom, with a clock of its own."""

from __future__ import annotations

import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar, cast
from unittest.mock import Mock

import pytest
import trio
import trio.testing
from support.records import update_record

from sotbus.client.session.record import Record
from sotbus.client.session.states import PauseReason
from sotbus.comm import Box
from sotbus.core.wake import loop as wake_loop
from sotbus.core.wake import recording, schedule
from sotbus.core.wake.decision import AGAIN_S, NotWoken
from sotbus.core.wake.history import Refusal, WakeHistory
from sotbus.core.wake.loop import WakeLoop, build_wake_loop
from sotbus.core.wake.mail import Waiting, holds
from sotbus.core.wake.reach import WakerReach
from sotbus.core.wake.status import MailFacts, SessionFacts, Statuses, TurnFacts
from sotbus.core.wake.wakers import Wakers, wake_key
from sotbus.errors import PluginError, SotbusError
from sotbus.machine import shared_thread
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import ProcessId
from sotbus.protocols import HarnessSession, WakeOutcome
from sotbus.state.store.store import Store
from sotbus.wire import message
from sotbus.wire.activity import Activity
from sotbus.wire.address import Instance
from sotbus.wire.resolve.directory import RegisteredSession

T = TypeVar("T")

X = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"

IN_CONTAINER = ProcessId(1, 1, "another namespace", "")


class Waker:
    """Does what it is told, and notes whom it was asked to wake."""

    def __init__(self, *outcomes: WakeOutcome) -> None:
        self.outcomes = list(outcomes)
        self.asked: list[Mapping[str, str]] = []

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        await trio.lowlevel.checkpoint()
        self.asked.append(recipient)
        return self.outcomes.pop(0) if self.outcomes else WakeOutcome.WOKEN


class Session:
    """One live session whose mailbox has ``total`` lines, ``read`` of which it has read."""

    def __init__(self, state: Path, wakers: Mapping[str, Waker]) -> None:
        self.known = RegisteredSession(Instance(X), "claude", handle="a", process=ProcessId(1, 1, "", ""))
        self.total = self.read = 0
        self.entry: dict[str, Any] = {}
        self.shown: list[HarnessSession] = []
        self.events: list[tuple[str, dict[str, Any]]] = []
        self._state, self._wakers = state, wakers
        self.sessions = {wake_key(self.known): self.known}
        self.clients = {"handle": SimpleNamespace(folder=SimpleNamespace(inbox=str))}
        self.looks = 0
        self.charged = []
        self.processes = Processes(Box("vm", "vm", None, None, proc=str(state)))

    def is_live(self, _: object) -> bool:
        return True

    def is_read(self, path):
        return path == "a"

    def readers(self, path):
        return list(self.sessions)

    async def wait_written(self):
        await trio.sleep_forever()

    def record_path(self, _):
        return ""

    def since_last(self, filed, *, is_full):
        if not (filed or is_full):
            return set()
        before, self._seen = self._seen, self.total
        return set(self.sessions) if before != self.total else set()

    def record(self, _):
        return None

    def waiting(self, _: RegisteredSession, woken: Mapping[str, int], agents, pause="") -> Waiting | None:
        self.looks += 1
        if pause:
            return None
        unread = self.total - self.read if holds(self.known, "a", agents) else 0
        return Waiting(unread, {"a": self.total}, self.total > woken.get("a", 0)) if unread else None

    def info(self, event: str, **fields: Any) -> None:
        self.events.append((event, fields))

    async def agents(self) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        return {"a": self.entry}

    @asynccontextmanager
    async def watched(self, clock=trio.current_time) -> AsyncIterator[WakeLoop]:
        """A node's life. Trio's clock is the wall clock too."""
        store = self.store = Store(str(self._state / "node.db"))
        records = self.history = WakeHistory(store)
        records.load()
        self._seen = 0
        own = cast("Any", self)
        harness = SimpleNamespace(name="claude", sessions_of=lambda *_: self.shown, has_watcher=True, needs_waker=False)
        wakers = Wakers(list(self._wakers.items()), self.processes, uses_hook=not self._wakers)
        endings = SimpleNamespace(get=lambda _: None, can_resume=lambda _: True, has_lost_name=lambda _: False)
        statuses = Statuses(
            SessionFacts(own, endings, own, budget=0, is_asking=lambda _: False),
            TurnFacts([harness], self.processes, {}, clock),
            WakerReach(wakers, own, own, [harness], clock),
            MailFacts(own, records, clock),
            clock=clock,
        )
        loop = build_wake_loop(own, own, own, records, wakers, self.agents, statuses, self.charged.append, own, clock)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop.run)
            yield loop
            nursery.cancel_scope.cancel()
        store.close()


def filed_for(mailbox, is_awaited=False):
    return SimpleNamespace(is_local=True, kind="handle", mailbox=mailbox, is_awaited=is_awaited)


async def at_once(work: Callable[[], T], _: trio.CapacityLimiter) -> T:
    """In place of a worker thread, for which the clock would not wait."""
    await trio.lowlevel.checkpoint()
    return work()


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(recording, "run_in_thread", at_once)
    monkeypatch.setattr(shared_thread, "start_thread", lambda work, done: (work(), done()))
    (tmp_path / "state").mkdir(mode=0o700)
    return tmp_path / "state"


async def test_one_batch_is_one_wake_and_one_more_after_ten_minutes(
    state: Path, autojump_clock: trio.testing.MockClock
) -> None:
    first, second, third = Waker(WakeOutcome.REFUSED), Waker(), Waker()
    session = Session(state, {"first": first, "second": second, "third": third})
    async with session.watched():
        session.total = 1
        await trio.sleep(AGAIN_S / 2)
        assert [len(one.asked) for one in (first, second, third)] == [1, 1, 0]
        await trio.sleep(AGAIN_S / 2 + 10)
        assert (len(second.asked) + len(first.asked)) == 3
        await trio.sleep(10 * AGAIN_S)
        assert (len(second.asked) + len(first.asked)) == 3
        session.total = 2
        await trio.sleep(10)
        assert (len(second.asked) + len(first.asked)) == 4
        session.read = 2
        await trio.sleep(10)
        session.total = 3
        await trio.sleep(10)
        assert (len(second.asked) + len(first.asked)) == 5


async def test_a_woken_session_is_not_looked_at_again_before_it_gets_more_mail(state, autojump_clock):
    session = Session(state, {"only": Waker()})
    async with session.watched():
        session.total = 1
        await trio.sleep(10)
        session.read, session.entry["state"] = 1, "working"
        await trio.sleep(60)
        assert (session.looks, len(session.charged)) == (1, 1)
        session.total, session.entry["state"] = 2, "idle"
        await trio.sleep(10)
        assert len(session.charged) == 2


@pytest.mark.parametrize(("read", "wakes"), [(2, 1), (1, 2)])
async def test_mail_that_arrives_during_a_wake_waits_for_its_end(state, autojump_clock, read, wakes):
    ended = trio.Event()

    class SlowWaker(Waker):
        async def wake(self, recipient, unread):
            outcome = await super().wake(recipient, unread)
            await ended.wait()
            return outcome

    waker = SlowWaker()
    session = Session(state, {"only": waker})
    async with session.watched() as loop:
        for _ in range(2):
            session.total += 1
            loop.schedule.filed(None, filed_for("a"))
            await trio.sleep(10)
            assert len(waker.asked) == 1
        session.read = read
        ended.set()
        await trio.sleep(10)
        assert len(waker.asked) == wakes


async def test_no_other_waker_is_tried_while_one_holds_the_wake(state, autojump_clock):
    first, second = Waker(WakeOutcome.HELD), Waker()
    session = Session(state, {"first": first, "second": second})
    async with session.watched() as loop:
        session.total = 1
        await trio.sleep(10)
    assert second.asked == []
    assert loop.recorder.woken == {"first": 1}


async def test_a_paused_session_is_woken_only_after_its_pause(state, autojump_clock):
    record = Record()
    update_record(record, instance=X, activity=Activity.IDLE, paused=PauseReason.MANUAL)
    session = Session(state, {"only": Waker()})
    session.record = lambda _: record
    async with session.watched() as loop:
        session.total = 1
        await trio.sleep(10)
        assert loop.recorder.woken == {}
        record.budget.paused = ""
        loop.schedule.changed(session.known)
        await trio.sleep(10)
        assert loop.recorder.woken == {"only": 1}


async def test_an_old_reason_is_dropped_once_only_mail_that_has_woken_the_session_is_left(state, autojump_clock):
    session = Session(state, {"only": Waker()})
    async with session.watched() as loop:
        session.total = 1
        await trio.sleep(10)
        session.history.refusals[wake_key(session.known)] = Refusal(0, "paused")
        loop.schedule.changed(session.known)
        await trio.sleep(10)
        assert loop.schedule.not_woken() == {}


async def test_a_store_that_fails_does_not_repeat_a_wake(state, autojump_clock, monkeypatch):
    def fail(*_):
        raise SotbusError("the disk is full")

    waker = Waker()
    session = Session(state, {"waker": waker})
    async with session.watched():
        monkeypatch.setattr(Store, "commit", fail)
        session.total = 1
        await trio.sleep(100)
    assert len(waker.asked) == 1


async def test_mail_for_a_handle_wakes_once_the_registry_names_the_session(state, autojump_clock):
    waker = Waker()
    session = Session(state, {"waker": waker})
    session.total, session.entry = 1, {"instance": "another"}
    async with session.watched():
        await trio.sleep(10)
        assert waker.asked == []
        session.entry = {"instance": X}
        await trio.sleep(10)
    assert len(waker.asked) == 1


async def test_a_session_is_left_alone_while_it_works_or_ends_a_turn(
    state: Path, autojump_clock: trio.testing.MockClock
) -> None:
    waker = Waker()
    session = Session(state, {"waker": waker})
    async with session.watched():
        session.total = 1
        session.entry = {"state": "blocked"}
        await trio.sleep(100)
        assert session.history.refusals[f"{X} claude"][1] == "waiting for user input"
        assert [event for event, _ in session.events] == ["not woken"]
        session.entry = {"stop_at": message.stamp(trio.current_time())}
        await trio.sleep(50)
        assert waker.asked == []
        session.entry = {}
        session.shown = [HarnessSession(X, 1, "1", busy=True)]
        await trio.sleep(100)
        assert waker.asked == []
        session.shown = []
        await trio.sleep(5)
        assert len(waker.asked) == 1
        assert session.history.refusals == {}


async def test_an_unfinished_wake_is_resumed_by_the_same_waker_even_after_a_restart(
    state: Path, autojump_clock: trio.testing.MockClock
) -> None:
    other, types = Waker(*[WakeOutcome.REFUSED] * 9), Waker(WakeOutcome.OWED, WakeOutcome.OWED, WakeOutcome.OWED)
    session = Session(state, {"other": other, "types": types})
    async with session.watched():
        session.total = 1
        await trio.sleep(1)
        assert [one["owed"] for one in types.asked] == ["", "1"]
    async with session.watched():
        await trio.sleep(10)
        assert [one["owed"] for one in types.asked] == ["", "1", "1", "1"]
        assert len(other.asked) == 1
        assert [fields["plugin"] for event, fields in session.events if event == "woken"] == ["types"]
    async with session.watched():
        await trio.sleep(100)
        assert len(types.asked) == 4


async def test_a_blocked_enter_key_leads_to_one_more_wake_after_ten_minutes(
    state: Path, autojump_clock: trio.testing.MockClock
) -> None:
    class Types(Waker):
        async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
            self.asked.append(recipient)
            await trio.lowlevel.checkpoint()
            if recipient["owed"]:
                raise SotbusError("a draft is in the prompt")
            return WakeOutcome.OWED

    types = Types()
    session = Session(state, {"types": types})
    async with session.watched():
        session.total = 1
        await trio.sleep(AGAIN_S - 10)
        assert [one["owed"] for one in types.asked].count("") == 1
        assert session.history.refusals[f"{X} claude"][1] == "a draft is in the prompt"
        await trio.sleep(3 * AGAIN_S)
        assert [one["owed"] for one in types.asked].count("") == 2


async def test_a_waker_that_fails_leaves_the_session_to_the_next_one(
    state: Path, autojump_clock: trio.testing.MockClock
) -> None:
    class Fails(Waker):
        async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
            await trio.lowlevel.checkpoint()
            raise PluginError("plugin 'fails': wake raised KeyError")

    after = Waker()
    session = Session(state, {"fails": Fails(), "after": after})
    async with session.watched():
        session.total = 1
        await trio.sleep(5)
    assert len(after.asked) == 1


async def test_mail_that_is_read_between_the_decision_and_the_wake_wakes_nobody(
    state: Path, autojump_clock: trio.testing.MockClock
) -> None:
    class Reads(Waker):
        async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
            session.read = session.total
            return await super().wake(recipient, unread)

    reads, after = Reads(WakeOutcome.REFUSED), Waker()
    session = Session(state, {"reads": reads, "after": after})
    async with session.watched():
        session.total = 1
        await trio.sleep(100)
    assert (len(reads.asked), after.asked) == (1, [])


async def test_a_message_wakes_at_once_and_a_burst_costs_one_more_check(state, autojump_clock):
    waker = Waker()
    session = Session(state, {"hook": waker})
    async with session.watched() as loop:
        for total in range(1, 11):
            await trio.testing.wait_all_tasks_blocked()
            session.total = total
            loop.schedule.filed(None, filed_for("a"))
        await trio.testing.wait_all_tasks_blocked()
        assert (len(waker.asked), trio.current_time()) == (1, 0)
        await trio.sleep(2 * schedule.PAUSE_S)
        assert len(waker.asked) == 2


async def test_mail_for_others_does_not_recheck_a_session_with_unread_mail(state, autojump_clock):
    session = Session(state, {"hook": Waker()})
    session.total, session.entry = 5000, {"state": "working"}
    async with session.watched() as loop:
        for _ in range(100):
            loop.schedule.filed(None, filed_for("other"))
            await trio.sleep(wake_loop.LOOK_S / 101)
        assert session.looks == 1


async def test_a_stream_of_mail_to_a_busy_session_costs_few_checks_and_the_last_message_is_seen(state, autojump_clock):
    waker = Waker()
    session = Session(state, {"hook": waker})
    session.entry = {"state": "working"}
    async with session.watched() as loop:
        for session.total in range(1, 91):
            loop.schedule.filed(None, filed_for("a"))
            await trio.sleep(0.01)
        assert session.looks == 4
        session.entry = {}
        await trio.sleep(schedule.REFUSED_PAUSE_S)
        assert len(waker.asked) == 1


async def test_mail_starts_no_pass_while_its_reader_is_being_considered(state, autojump_clock):
    session = Session(state, {"hook": Waker()})
    session.entry = {"state": "working"}
    session.since_last = Mock(wraps=session.since_last)
    async with session.watched() as loop:
        for session.total in range(1, 91):
            loop.schedule.filed(None, filed_for("a"))
            await trio.sleep(0.01)
    assert session.since_last.call_count == session.looks


@pytest.mark.parametrize(("read", "wakes"), [(0, 1), (1, 0)])
async def test_an_awaited_reply_wakes_only_if_its_asker_has_not_shown_it(state, autojump_clock, read, wakes):
    waker = Waker()
    session = Session(state, {"hook": waker})
    async with session.watched() as loop:
        await trio.testing.wait_all_tasks_blocked()
        session.total = 1
        loop.schedule.filed(None, filed_for("a", is_awaited=True))
        await trio.testing.wait_all_tasks_blocked()
        session.read = read
        await trio.sleep(wake_loop.LOOK_S + 0.1)
    assert len(waker.asked) == wakes


def without_harness(session, *, is_program):
    """Turn a session into a program's named bus, or else into a terminal."""
    session.known = replace(session.known, harness="", shared=is_program)
    session.sessions = {wake_key(session.known): session.known}


async def test_a_programs_mail_starts_no_pass_but_wakes_it_if_it_stays_unread(state, autojump_clock):
    waker = Waker()
    session = Session(state, {"command": waker})
    without_harness(session, is_program=True)
    session.since_last = Mock(wraps=session.since_last)
    async with session.watched() as loop:
        await trio.testing.wait_all_tasks_blocked()
        for session.total in range(1, 11):
            await trio.sleep(wake_loop.LOOK_S / 20)
            loop.schedule.filed(None, filed_for("a"))
        assert (session.since_last.call_count, waker.asked) == (1, [])
        await trio.sleep(wake_loop.LOOK_S)
        assert (session.since_last.call_count, len(waker.asked)) == (2, 1)


async def test_a_stream_of_mail_to_a_program_that_nothing_wakes_costs_only_the_full_passes(state, autojump_clock):
    session = Session(state, {})
    without_harness(session, is_program=True)
    session.since_last = Mock(wraps=session.since_last)
    async with session.watched() as loop:
        for session.total in range(1, 91):
            await trio.sleep(wake_loop.LOOK_S / 20)
            loop.schedule.filed(None, filed_for("a"))
        assert (session.since_last.call_count, loop.schedule.not_woken()) == (5, {X: NotWoken.NO_WAKER})


@pytest.mark.parametrize("is_program", [False, True])
async def test_mail_wakes_at_once_unless_only_programs_read_it(state, autojump_clock, is_program):
    waker = Waker()
    session = Session(state, {"command": waker})
    without_harness(session, is_program=is_program)
    if is_program:
        with_twins(session, 1)
    async with session.watched() as loop:
        await trio.testing.wait_all_tasks_blocked()
        session.total = 1
        loop.schedule.filed(None, filed_for("a"))
        await trio.testing.wait_all_tasks_blocked()
        assert len(waker.asked) == len(session.sessions)


async def test_nothing_is_kept_of_a_session_that_ends_with_unread_mail(state, autojump_clock):
    session = Session(state, {"hook": Waker()})
    async with session.watched() as loop:
        session.total = 1
        await trio.sleep(5)
        session.total, session.entry = 2, {"state": "working"}
        await trio.sleep(5)
        assert (len(session.history.refusals), session.history.of(wake_key(session.known)).totals["a"]) == (1, 1)
        session.sessions = {}
        await trio.sleep(5)
        assert (
            session.history.refusals,
            loop.schedule._retries.waiting,
            session.history.of(wake_key(session.known)),
        ) == ({}, {}, None)


def run_in(session, process):
    """Move a session's conversation to another process."""
    session.known = replace(session.known, process=process)
    session.sessions = {wake_key(session.known): session.known}


@pytest.mark.parametrize(("pid", "start", "wakes"), [(1, 1, 1), (2, 1, 2), (1, 2, 2)])
async def test_a_conversation_resumed_in_another_process_is_woken_again(state, autojump_clock, pid, start, wakes):
    waker = Waker()
    session = Session(state, {"only": waker})
    session.total = 1
    async with session.watched():
        await trio.sleep(10)
    run_in(session, ProcessId(pid, start, "", ""))
    async with session.watched():
        await trio.sleep(10)
    assert len(waker.asked) == wakes


async def test_no_waker_on_the_host_acts_for_a_session_in_a_container(state, autojump_clock):
    waker = Waker()
    session = Session(state, {"command": waker})
    run_in(session, IN_CONTAINER)
    session.total = 1
    async with session.watched() as loop:
        await trio.sleep(10)
        assert (waker.asked, loop.schedule.not_woken()) == ([], {X: NotWoken.NO_WAKER})


async def test_a_session_in_a_container_is_woken_by_its_watcher_whatever_the_hosts_files_say(state, autojump_clock):
    session = Session(state, {})
    run_in(session, IN_CONTAINER)
    session.shown = [HarnessSession(X, 1, "1", busy=True)]
    async with session.watched() as loop, trio.open_nursery() as watchers:
        watchers.start_soon(loop.watchers.wait, session.known, lambda: True)
        session.total = 1
        await trio.sleep(10)
        assert loop.recorder.woken == {"hook": 1}


async def test_a_busy_session_is_not_looked_at_until_its_status_file_changes(state, autojump_clock):
    waker = Waker()
    session = Session(state, {"hook": waker})
    session.total, session.shown = 1, [HarnessSession(X, 1, "1", busy=True, path=str(state / "status"))]
    async with session.watched():
        await trio.sleep(200)
        assert session.looks == 2
        session.shown = [HarnessSession(X, 1, "1", busy=False)]
        (state / "status").write_text("idle")
        await trio.sleep(wake_loop.LOOK_S + 1)
    assert (len(waker.asked), session.charged) == (1, [session.known])


async def test_an_unreachable_session_is_tried_seldom_but_at_once_when_its_watcher_comes(state, autojump_clock):
    waker = Waker(*[WakeOutcome.REFUSED] * 1000)
    session = Session(state, {"hook": waker})
    session.total = 1
    async with session.watched() as loop:
        await trio.sleep(601)
        assert len(waker.asked) < 30
        assert (loop.schedule.not_woken(), session.charged) == ({X: NotWoken.NO_WAKER}, [])
        waker.outcomes.clear()
        loop.schedule.changed(session.known)
        await trio.sleep(0.01)
        assert loop.recorder.woken == {"hook": 1}


def with_twins(session, count):
    """Give a session's mail to further sessions, and return them all."""
    twins = [
        replace(session.known, harness=f"twin-{pid}", process=ProcessId(pid, 1, "", "")) for pid in range(2, 2 + count)
    ]
    session.sessions |= {wake_key(twin): twin for twin in twins}
    return [session.known, *twins]


def stored_wakes(session):
    return len(session.store.read("SELECT session FROM wakes"))


async def test_wakes_through_watchers_share_their_thread_hops_and_one_commit(state, autojump_clock, monkeypatch):
    hops = []

    async def counted(work, threads):
        hops.append(work)
        return await at_once(work, threads)

    monkeypatch.setattr(recording, "run_in_thread", counted)
    monkeypatch.setattr(shared_thread, "start_thread", lambda work, done: (hops.append(work), work(), done()))
    monkeypatch.setattr(schedule, "next_tick", lambda every_s: trio.current_time() + every_s)
    session = Session(state, {})
    everyone = with_twins(session, 9)
    async with session.watched() as loop, trio.open_nursery() as watchers:
        for each in everyone:
            watchers.start_soon(loop.watchers.wait, each, lambda: True)
        await trio.testing.wait_all_tasks_blocked()
        hops.clear()
        session.total = 1
        loop.schedule.filed(None, filed_for("a"))
        await trio.sleep(wake_loop.LOOK_S / 2)
        assert (loop.recorder.woken, len(session.charged), len(hops)) == ({"hook": 10}, 10, 2)
        await trio.sleep(wake_loop.LOOK_S)
        assert (stored_wakes(session), session.store.statistics().commits) == (10, 1)


async def test_a_wake_by_any_other_waker_is_stored_at_once(state, autojump_clock):
    session = Session(state, {"types": Waker()})
    session.total = 1
    async with session.watched() as loop:
        await trio.testing.wait_all_tasks_blocked()
        assert (loop.recorder.woken, stored_wakes(session)) == ({"types": 1}, 1)


async def test_neither_a_hung_mount_nor_a_slow_waker_holds_up_other_sessions(tmp_path):
    mount, others = threading.Event(), trio.Semaphore(0)

    class SlowForOne(Waker):
        async def wake(self, recipient, unread):
            if recipient["pid"] == "2":
                await trio.sleep_forever()
            others.release()
            return WakeOutcome.WOKEN

    class HangsForOne(Session):
        def record(self, session):
            if session is self.known:
                mount.wait()

    (tmp_path / "state").mkdir(mode=0o700)
    session = HangsForOne(tmp_path / "state", {"waker": SlowForOne()})
    session.total, everyone = 1, with_twins(session, 9)
    try:
        async with session.watched(time.time):
            for _ in everyone[2:]:
                await others.acquire()
            mount.set()
            await others.acquire()
    finally:
        mount.set()
