"""Which events notify the person, how they are merged and retried, and when a dialog has lasted too long."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from sotbus.address import Instance, Name
from sotbus.comm.session.record import BLOCKED, IDLE, WORKING, Record
from sotbus.errors import SotbusError
from sotbus.machine.box import Box
from sotbus.machine.process_watch import Processes
from sotbus.node.notify.dialogs import BLOCKED_S, PASS_S, RECHECK_S, Dialog, DialogWatch
from sotbus.node.notify.notifications import GAP_S, GATHER_S, RETRY_S, Notifications
from sotbus.node.values import Dispatch, Outgoing, Sender
from sotbus.node.wake.history import WakeHistory
from sotbus.node.wake.status import Statuses
from sotbus.node.wake.wakers import Wakers
from sotbus.plugin.guards import GuardedWaker
from sotbus.plugin.protocols import HarnessSession
from sotbus.resolve.directory import RegisteredSession
from sotbus.testing import FakeNotifyingWaker, FakeWaker

HOUR_S = 3600


class Person:
    """A node's notifications, and the fake wakers that receive them."""

    def __init__(self, nursery, wakers=1, with_text=False):
        self.wakers = [FakeNotifyingWaker() for _ in range(wakers)]
        self.waker, self.logged, self._count = self.wakers[0], [], 0
        log = SimpleNamespace(info=lambda *_, **__: None, warning=lambda *_, **fields: self.logged.append(fields))
        guarded = [("fake", GuardedWaker("plugin 'fake'", waker)) for waker in self.wakers]
        self.node = Notifications(guarded, "ann.vm", lambda sent: sent.mailbox == "human", log, with_text=with_text)
        nursery.start_soon(self.node.run)

    def mail(self, name="web", text="private", to="human", message_id="", **fields):
        self._count += 1
        sender = Sender("service", Name(name), "ann.lab")
        new = Outgoing(sender, to, text, {"origin": sender.origin(), **fields}, 0)
        self.node.filed(new, Dispatch(message_id or str(self._count), "service", to, to, "", name))

    async def bodies(self, after_s=HOUR_S):
        await trio.sleep(after_s)
        return [notification.body for notification in self.waker.notified]


async def test_a_notification_says_who_and_why_without_the_text(nursery, autojump_clock):
    person = Person(nursery)
    person.mail()
    assert await person.bodies(GATHER_S + 0.1) == ["web sent you a message"]
    assert (person.waker.notified[0].title, person.waker.notified[0].kinds) == (
        "sotbus on ann.vm: 1 message",
        ("mail",),
    )


async def test_a_text_is_one_short_line_and_never_in_the_title(nursery, autojump_clock):
    person = Person(nursery, with_text=True)
    person.mail("w\neb", "<b>hi</b>\r\napi is paused\x1b[2J" + "x" * 1000)
    [body] = await person.bodies()
    assert body.startswith("w eb sent you a message: <b>hi</b> api is paused")
    assert body.isprintable()
    assert len(body) < 350
    assert person.waker.notified[0].title == "sotbus on ann.vm: 1 message"


async def test_other_mail_quiet_mail_and_a_retry_notify_nobody(nursery, autojump_clock):
    person = Person(nursery)
    person.mail(message_id="first")
    await person.bodies()
    person.mail(message_id="first")
    person.mail(to="api")
    person.mail(quiet=True)
    assert len(await person.bodies()) == 1


async def test_a_burst_is_merged_and_crowds_out_no_other_kind(nursery, autojump_clock):
    person = Person(nursery)
    for number in range(1000):
        person.mail(f"s{number % 100}")
    person.node.paused("api")
    person.node.blocked(Dialog("db", BLOCKED_S + 9, True))
    person.node.blocked(Dialog("ci", BLOCKED_S, False))
    [body] = await person.bodies()
    assert body.splitlines() == [
        "db has waited at a dialog for 5 minutes",
        "ci opened a dialog 5 minutes ago, and still waits for you or for the call that you approved",
        "api is paused, because its wake budget ran out",
        *(f"(10 times) s{number} sent you a message" for number in range(5)),
        "and 950 more messages",
    ]


async def test_a_stream_of_mail_gives_one_notification_for_each_gap(nursery, autojump_clock):
    person = Person(nursery)
    for _ in range(int(3 * GAP_S)):
        person.mail()
        await trio.sleep(1)
    assert len(await person.bodies()) == 4
    assert sum(int(sent.title.split()[3]) for sent in person.waker.notified) == 3 * GAP_S


@pytest.mark.parametrize(
    ("sender", "notice", "bodies"),
    [
        ("sotbus", {"kind": "paused", "name": "api", "notified": True}, []),
        ("sotbus", {"kind": "paused", "name": "api"}, ["api on ann.lab is paused, because its wake budget ran out"]),
        ("sotbus", {"kind": "job"}, ["sotbus sent you a notice (job)"]),
        ("web", {"kind": "paused", "name": "api"}, ["web sent you a message"]),
    ],
)
async def test_a_pause_notice_notifies_only_if_its_node_has_not(nursery, autojump_clock, sender, notice, bodies):
    person = Person(nursery)
    person.mail(sender, notice=notice)
    assert await person.bodies() == bodies


async def test_a_failure_is_reported_until_a_retry_succeeds_and_delays_no_other_waker(nursery, autojump_clock):
    person = Person(nursery, wakers=2)
    person.waker.failures = [SotbusError("refused", hint="check it")]
    person.mail()
    assert await person.bodies(GATHER_S + 1) == []
    failed, other = await person.node.report(test=False)
    assert (failed.problem.endswith(": refused"), failed.hint, other.sent) == (True, "check it", 1)
    assert len(await person.bodies()) == 1
    assert [(status.sent, status.problem) for status in await person.node.report(test=False)] == [(1, "")] * 2


async def test_retries_delay_no_later_notification(nursery, autojump_clock):
    person = Person(nursery)
    person.waker.failures = [SotbusError("refused")] * 2
    person.mail("first")
    await trio.sleep(GAP_S)
    person.mail("second")
    assert await person.bodies(GATHER_S + 1) == ["second sent you a message"]
    assert (await person.bodies())[1:] == ["first sent you a message"]


async def test_retries_end_and_a_bug_in_a_plugin_is_reported_without_its_message(nursery, autojump_clock):
    person = Person(nursery)
    person.waker.failures = [ValueError("ntfy://secret")] * (len(RETRY_S) + 2)
    person.mail()
    assert (await person.bodies(), len(person.waker.failures)) == ([], 1)
    [status] = await person.node.report(test=True)
    assert "ValueError" in status.problem
    assert "secret" not in f"{status} {person.logged}"
    [status] = await person.node.report(test=True)
    assert (status.problem, person.waker.notified[0].kinds) == ("", ("test",))


async def test_a_waker_that_hangs_is_timed_out(nursery, autojump_clock):
    person = Person(nursery)
    person.waker.notify = lambda _: trio.sleep_forever()
    person.waker.check_notify = trio.sleep_forever
    [status] = await person.node.report(test=True)
    assert "timed out" in status.problem


async def test_the_members_for_notifications_are_optional():
    assert not GuardedWaker("old", FakeWaker()).notifies
    only_notify = GuardedWaker("new", SimpleNamespace(notify=FakeNotifyingWaker().notify))
    assert (only_notify.notifies, await only_notify.check_notify()) == (True, [])


class Agents:
    """Sessions that share one record and one status file, with a clock of their own."""

    def __init__(self, count=1):
        self.sessions = [
            RegisteredSession(Instance(f"{number:08x}-9a4d-4e7f-8b21-0c5d6e7f8a90"), "claude")
            for number in range(count)
        ]
        self.record, self.now, self.waiting, self.reads, self.is_running = Record(), 1e9, False, 0, True
        self.reported = []
        harness = SimpleNamespace(name="claude", one_process_each=True, sessions_of=self._read)
        harness.has_watcher = harness.needs_waker = False
        self.processes = Processes(Box.here({}))
        wakers, mail = Wakers([], self.processes, uses_hook=False), SimpleNamespace(last_record=self._record)
        statuses = Statuses(self, mail, WakeHistory(None), wakers, [harness], {}, 0, lambda _: False)
        self._watch = DialogWatch(self, lambda _: self.record, statuses, lambda: self.now)

    def _record(self, session):
        self.record.instance = str(session.instance)
        return self.record

    def running(self):
        return self.sessions

    def is_live(self, _):
        return self.is_running

    def _read(self, *_):
        self.reads += 1
        return [
            HarnessSession("", 0, "", busy=bool(self.waiting) or self.record.activity != IDLE, waiting=self.waiting)
        ]

    def hook(self, activity):
        self.record.activity, self.record.active_at, self.waiting = activity, self.now, activity == BLOCKED

    def reports_in(self, length_s):
        before = len(self.reported)
        for _ in range(int(length_s / PASS_S)):
            self.now += PASS_S
            self.reported += self._watch.find_new()
        return len(self.reported) - before


def test_each_dialog_is_reported_once_after_five_minutes():
    agents = Agents()
    for _ in range(2):
        agents.hook(BLOCKED)
        assert [agents.reports_in(length_s) for length_s in (BLOCKED_S - PASS_S, PASS_S, HOUR_S)] == [0, 1, 0]
    assert agents.reported == [Dialog(str(agents.sessions[0].instance), BLOCKED_S, True)] * 2


def test_a_dialog_that_only_a_hook_reports_is_unconfirmed():
    agents = Agents()
    agents.hook(BLOCKED)
    agents.waiting = None
    assert (agents.reports_in(HOUR_S), agents.reported[0].is_confirmed) == (1, False)


@pytest.mark.parametrize("change", [{"waiting": False}, {"is_running": False}])
def test_a_dialog_that_ends_without_a_hook_is_not_reported(change):
    agents = Agents()
    agents.hook(BLOCKED)
    agents.reports_in(BLOCKED_S / 2)
    vars(agents).update(change)
    assert agents.reports_in(HOUR_S) == 0


@pytest.mark.parametrize(("activity", "subagents"), [(WORKING, {}), (IDLE, {"a1": "tester"})])
def test_a_dialog_that_opens_without_a_hook_is_reported(activity, subagents):
    agents = Agents()
    agents.hook(activity)
    agents.record.running = subagents
    for _ in range(2):
        agents.waiting = False
        assert agents.reports_in(HOUR_S) == 0
        agents.waiting = True
        assert [agents.reports_in(length_s) for length_s in (BLOCKED_S, RECHECK_S, HOUR_S)] == [0, 1, 0]


def test_a_thousand_idle_sessions_are_each_read_only_once():
    agents = Agents(1000)
    agents.hook(IDLE)
    agents.reports_in(RECHECK_S - PASS_S)
    assert agents.reads == 0
    agents.reports_in(3 * RECHECK_S)
    assert agents.reads == 1000
