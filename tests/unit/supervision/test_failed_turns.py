"""Further attempts after failed turns: the real wake loop, statuses and budget, with a clock of their own."""

from contextlib import asynccontextmanager
from itertools import pairwise
from types import SimpleNamespace
from uuid import uuid4

import pytest
import trio

from sotbus.client.session.record import Record
from sotbus.client.session.states import FailureKind, PauseReason
from sotbus.client.session.status import TurnFailure
from sotbus.comm import Box
from sotbus.core.wake import loop, recording
from sotbus.core.wake.attempts import STAGGER_S, RetryAttempts
from sotbus.core.wake.history import WakeHistory
from sotbus.core.wake.mail import Waiting
from sotbus.core.wake.reach import WakerReach
from sotbus.core.wake.status import MailFacts, SessionFacts, Statuses
from sotbus.core.wake.wakers import Wakers, wake_key
from sotbus.machine import shared_thread
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import ProcessId
from sotbus.protocols import WakeOutcome
from sotbus.state.store.store import Store
from sotbus.supervision import failed_turns, pauses
from sotbus.supervision.failed_turns import FailedTurns
from sotbus.wire.activity import Activity
from sotbus.wire.address import Instance
from sotbus.wire.resolve.directory import RegisteredSession

MINUTE, HOUR = 60, 3600


class Agent:
    """A session whose turns fail at once while ``error`` is set, and otherwise read all its mail."""

    def __init__(self, box):
        self.box = box
        self.session = RegisteredSession(Instance(str(uuid4())), "claude", process=ProcessId(1, 1, "", ""))
        self.record = Record()
        self.record.instance, self.record.turn.activity, self.record.budget.sees_person = (
            str(self.session.instance),
            Activity.IDLE,
            True,
        )
        self.mail, self.read, self.wakes = [], 0, []
        self.error, self.resets_at, self.failure = FailureKind.OUTAGE, 0.0, None
        self.has_dialog = self.is_busy = self.hangs = False

    def fail(self, *, had_output=False):
        now, before = self.box.clock(), self.failure
        self.failure = TurnFailure(self.error, before.since if before else now, now, self.resets_at)
        self.failure.had_output = before.had_output if before else had_output
        self.record = self.record.copy()
        self.record.failure.kind = self.error

    def take_over(self):
        self.failure, self.is_busy, self.record = None, False, self.record.copy()
        self.record.failure.kind = ""

    async def turn(self):
        self.wakes.append(self.box.clock())
        self.is_busy = self.record.turn.woken = True
        await trio.sleep(1)
        if self.hangs:
            return
        self.is_busy = False
        if self.error:
            self.fail()
        else:
            self.read = len(self.mail)
            self.take_over()

    def gaps(self):
        """The whole minutes between its wakes."""
        return [int((after - before) / MINUTE) for before, after in pairwise(self.wakes)]


class AgentTurns:
    def __init__(self, node):
        self._node = node

    def add_activity(self, facts, session):
        agent = self._node.find(session)
        facts.is_busy, facts.has_dialog = agent.is_busy, agent.has_dialog

    def add_failure(self, facts, session):
        facts.failure = self._node.find(session).failure


class Node:
    """The sessions, mailboxes, records, notices and waker that surround the parts under test."""

    def __init__(self, folder):
        self.folder, self.asleep_s, self.budget = folder, 0, 30
        self.processes = Processes(Box("vm", "vm", None, None, proc=str(folder)))
        self.agents, self.sessions, self.notices, self._totals = {}, {}, [], {}

    def clock(self):
        return 1e9 + trio.current_time() + self.asleep_s

    def start(self, *mail):
        agent = Agent(self)
        agent.mail += mail
        self.agents[agent.record.instance], self.sessions[wake_key(agent.session)] = agent, agent.session
        return agent

    def find(self, session):
        return self.agents[str(session.instance)]

    def record(self, session):
        return self.find(session).record

    last_record = cached = record

    def edit(self, session, change):
        change(self.record(session))

    def running(self):
        return list(self.sessions.values())

    def is_live(self, _):
        return True

    def record_path(self, _):
        return ""

    async def wait_written(self):
        await trio.sleep_forever()

    def since_last(self, filed, *, is_full):
        before, self._totals = self._totals, {key: len(self.find(one).mail) for key, one in self.sessions.items()}
        return {key for key, total in self._totals.items() if total != before.get(key)}

    def waiting(self, session, woken, agents, pause=""):
        agent = self.find(session)
        unread = enumerate(agent.mail[agent.read :], agent.read + 1)
        waking = [number for number, sender in unread if sender == "person" or (sender and not pause)]
        return Waiting(len(waking), {"a": len(agent.mail)}, waking[-1] > woken.get("a", 0)) if waking else None

    def facts(self, _):
        return {}

    async def wake(self, recipient, unread):
        self._nursery.start_soon(self.agents[recipient["address"]].turn)
        return WakeOutcome.WOKEN

    def add(self, database, recipient, text, fields):
        self.agents[recipient].mail.append("node")
        self.notices.append(SimpleNamespace(to=recipient, text=text, fields=fields))
        return len(self.notices)

    def withdraw(self, number):
        if number:
            mail = self.agents[self.notices[number - 1].to].mail
            mail[mail.index("node")] = ""

    def target_for(self, recipient):
        return recipient

    def look_now(self):
        pass

    def info(self, *_, **__):
        pass

    def status(self, agent):
        return self._statuses.status(agent.session, {})

    @asynccontextmanager
    async def run(self, *, retries=True):
        async def registry():
            return {}

        store, attempts, self._totals = Store(str(self.folder / "node.db")), RetryAttempts(retries), {}
        history, wakers = WakeHistory(store), Wakers([("own", self)], self.processes, uses_hook=False)
        history.load()
        attempts.load(store)
        endings = SimpleNamespace(get=lambda _: None, can_resume=lambda _: True)
        self._statuses = statuses = Statuses(
            SessionFacts(self, endings, self, self.budget, is_asking=lambda _: False),
            AgentTurns(self),
            WakerReach(wakers, self, self, [], self.clock),
            MailFacts(self, history, self.clock),
            clock=self.clock,
            attempts=attempts,
        )
        charges = pauses.Pauses(self, self, self.budget)
        turns = FailedTurns(attempts, store, self, statuses, self, charges, self.record, registry, self.clock)
        wakes = loop.build_wake_loop(
            self, self, self, history, wakers, registry, statuses, turns.charge, self, clock=self.clock
        )
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(wakes.run)
            self._nursery.start_soon(turns.run, wakes.schedule.changed)
            yield
            self._nursery.cancel_scope.cancel()
        store.close()


async def at_once(work, _):
    """In place of a worker thread, for which the clock would not wait."""
    await trio.lowlevel.checkpoint()
    return work()


@pytest.fixture
def node(tmp_path, monkeypatch):
    (tmp_path / "state").mkdir(mode=0o700)
    made = Node(tmp_path / "state")
    for module in (recording, failed_turns):
        monkeypatch.setattr(module, "run_in_thread", at_once)
    monkeypatch.setattr(shared_thread, "start_thread", lambda work, done: (work(), done()))
    monkeypatch.setattr(pauses, "time", SimpleNamespace(time=made.clock))
    monkeypatch.setattr(loop, "LOOK_S", 20.0)  # fewer passes in a simulated hour
    monkeypatch.setattr(failed_turns, "CHECK_S", 20.0)
    return made


@pytest.mark.slow
async def test_attempts_back_off_for_twelve_hours_across_a_restart_and_spend_no_budget(node, autojump_clock):
    node.budget = 2
    agent = node.start("job")
    async with node.run():
        await trio.sleep(10 * MINUTE)
    async with node.run():
        await trio.sleep(MINUTE)
        assert node.status(agent).retry_at == agent.failure.at + 8 * MINUTE
        await trio.sleep(13 * HOUR)
        assert agent.gaps() == [2, 4, 8, 16, *[30] * 22]
        assert (node.status(agent).obstacle, node.status(agent).retry_at) == (FailureKind.OUTAGE, 0)
    assert (agent.record.budget.paused, agent.record.budget.spent, node.notices) == ("", 0, [])


async def test_only_the_wake_that_the_model_answers_is_charged(node, autojump_clock):
    node.budget = 1
    agent = node.start("job")
    async with node.run():
        await trio.sleep(3 * MINUTE)
        agent.error = ""
        await trio.sleep(HOUR)
    assert (agent.gaps(), agent.read, agent.record.budget.spent) == ([2, 4], 1, 1)


async def test_turns_that_fail_after_output_use_up_the_budget(node, autojump_clock):
    node.budget = 2
    agent = node.start("job")
    fail = agent.fail
    agent.fail = lambda: (agent.take_over(), fail(had_output=True))
    async with node.run():
        await trio.sleep(HOUR)
    assert agent.record.budget.paused == PauseReason.SPENT


async def test_during_a_known_limit_only_the_persons_mail_is_tried(node, autojump_clock):
    agent = node.start("job")
    agent.error, agent.resets_at = FailureKind.LIMIT, node.clock() + HOUR
    async with node.run():
        for sender in ("agent", "agent", "person", "agent"):
            await trio.sleep(11 * MINUTE)
            agent.mail.append(sender)
        agent.error = ""
        assert node.status(agent).retry_at == agent.resets_at + 2 * MINUTE
        await trio.sleep(30 * MINUTE)
    assert ([(at - 1e9) // MINUTE for at in agent.wakes], agent.read) == ([0, 33, 62], 5)


@pytest.mark.parametrize(("mail", "had_output"), [((), True), ((), False), (("job",), True)])
async def test_a_turn_that_was_cut_short_gets_one_notice(node, autojump_clock, mail, had_output):
    agent = node.start(*mail)
    agent.fail(had_output=had_output)
    for _ in range(2):
        async with node.run():
            await trio.sleep(5 * MINUTE)
    (notice,) = node.notices
    assert notice.fields == {"kind": "turn_failed", "reason": FailureKind.OUTAGE, "failed_at": "2001-09-09T01:46:40Z"}
    assert "Check what was already done" in notice.text
    assert agent.gaps() == [4]


async def test_nothing_continues_after_the_person_interrupts_an_attempt(node, autojump_clock):
    agent = node.start("job")
    agent.fail(had_output=True)
    agent.hangs = True
    async with node.run():
        await trio.sleep(10 * MINUTE)
        assert node.status(agent).retry_at
        agent.take_over()
        await trio.sleep(30 * MINUTE)
    assert (len(agent.wakes), agent.mail) == (1, ["job", ""])


async def test_a_run_survives_a_failure_that_is_missing_for_a_moment(node, autojump_clock):
    agent = node.start()
    agent.fail(had_output=True)
    async with node.run():
        await trio.sleep(3 * MINUTE + 10)
        failure, agent.failure = agent.failure, None
        await trio.sleep(failed_turns.CHECK_S)
        agent.failure = failure
        await trio.sleep(5 * MINUTE)
    assert (agent.gaps(), agent.mail) == ([4], ["node"])


OBSTACLES = {
    "login": lambda agent: setattr(agent.failure, "kind", FailureKind.LOGIN),
    "other error": lambda agent: setattr(agent.failure, "kind", FailureKind.FAILED),
    "reset in three days": lambda agent: setattr(agent.failure, "resets_at", agent.failure.at + 72 * HOUR),
    "wait cancelled": lambda agent: setattr(agent.failure, "is_cancelled", True),
    "menu": lambda agent: setattr(agent, "has_dialog", True),
    "pause": lambda agent: agent.record.budget.pause(1),
    "twelve hours asleep": lambda agent: setattr(agent.box, "asleep_s", 12 * HOUR),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
async def test_no_attempt_is_made_or_promised(node, autojump_clock, obstacle):
    agent = node.start("job")
    async with node.run():
        await trio.sleep(MINUTE)
        OBSTACLES[obstacle](agent)
        await trio.sleep(15 * MINUTE)
        assert (len(agent.wakes), node.status(agent).retry_at, node.notices) == (1, 0, [])


async def test_an_agent_program_that_continues_by_itself_is_left_alone(node, autojump_clock):
    agent = node.start("job")
    agent.error, agent.resets_at = FailureKind.LIMIT, node.clock() + 5 * MINUTE
    async with node.run():
        await trio.sleep(MINUTE)
        agent.failure.continues = True
        await trio.sleep(15 * MINUTE)
        status = node.status(agent)
        assert (len(agent.wakes), status.retry_at) == (1, agent.resets_at + 2 * MINUTE)
        assert "continues by itself" in status.remedy("a")
        agent.failure.continues, agent.error = False, ""  # as after a long sleep
        await trio.sleep(MINUTE)
    assert agent.read == 1


async def test_without_the_setting_mail_wakes_twice_and_a_turn_is_not_continued(node, autojump_clock):
    woken, cut_short = node.start("job"), node.start()
    cut_short.fail(had_output=True)
    async with node.run(retries=False):
        await trio.sleep(30 * MINUTE)
        assert (woken.gaps(), cut_short.wakes, node.status(woken).retry_at, node.notices) == ([10], [], 0, [])


async def test_sessions_that_are_all_due_after_a_sleep_are_woken_one_by_one(node, autojump_clock):
    agents = [node.start("job") for _ in range(5)]
    async with node.run():
        await trio.sleep(MINUTE)
        node.asleep_s = 8 * HOUR
        await trio.sleep(2 * MINUTE)
    times = sorted(agent.wakes[1] for agent in agents)
    assert min(after - before for before, after in pairwise(times)) >= STAGGER_S


async def test_an_idle_session_is_not_checked(node, autojump_clock):
    node.start()
    async with node.run():
        facts, checks = node._statuses.facts, []
        node._statuses.facts = lambda *given, **named: checks.append(named) or facts(*given, **named)
        await trio.sleep(10 * MINUTE)
    assert [check for check in checks if "is_fresh" in check] == []
