"""Which events notify the person, and how they are merged and retried."""

from __future__ import annotations

import sqlite3
from types import SimpleNamespace

import pytest
import trio

from sotbus.errors import Refused, SotbusError
from sotbus.plugin.guards import GuardedWaker
from sotbus.state.store.migrations import MIGRATIONS
from sotbus.state.values import Dispatch, Outgoing, Sender
from sotbus.supervision.notify.mail import MailAlerts
from sotbus.supervision.notify.notifications import COMPLETE_S, GAP_S, GATHER_S, PARTLY_SENT, RETRY_S, Notifications
from sotbus.supervision.notify.table import AlertTable
from sotbus.testing import FakeNotifyingWaker, FakeWaker
from sotbus.wire.address import Name

HOUR_S = 3600


class MemoryStore:
    kept_s = 86_400

    def __init__(self):
        self._database = sqlite3.connect(":memory:", check_same_thread=False)
        self.defer = self._database.execute
        for step in MIGRATIONS:
            self._database.executescript(";".join(step))

    def read(self, query):
        return self._database.execute(query).fetchall()

    def __del__(self):
        self._database.close()


class Person:
    """A node's notifications, and the fake wakers that receive them."""

    def __init__(self, nursery, wakers=1, with_text=False, store=None):
        self.wakers, self.store = [FakeNotifyingWaker() for _ in range(wakers)], store or MemoryStore()
        self.waker, self.logged, self._count = self.wakers[0], [], 0
        log = SimpleNamespace(info=lambda *_, **__: None, warning=lambda *_, **fields: self.logged.append(fields))
        guarded = [(f"fake{n}", GuardedWaker("plugin 'fake'", waker)) for n, waker in enumerate(self.wakers)]
        table = AlertTable(self.store)
        table.save = trio.lowlevel.checkpoint  # the mock clock would jump while a thread runs
        self.node = Notifications(guarded, table, "ann.vm", log)
        inbox = SimpleNamespace(name="human", has_received=lambda sent: sent.mailbox == "human")
        router = SimpleNamespace(recipients=SimpleNamespace(person=inbox))
        self._alerts = MailAlerts(self.node, router, self.store, notices=None, with_text=with_text)
        nursery.start_soon(self.node.run)

    async def mail(
        self, name="web", text="private", to="human", message_id="", is_remote=False, kind="service", **fields
    ):
        self._count += 1
        sender = Sender(kind, Name(name), "ann.lab", handle=name, is_remote=is_remote)
        new = Outgoing(sender, to, text, {"origin": sender.origin(), **fields}, 0)
        await self._alerts.sent(new, Dispatch(message_id or str(self._count), "service", to, to, "", name))

    async def bodies(self, after_s=HOUR_S):
        await trio.sleep(after_s)
        return [notification.body for notification in self.waker.notified]


async def test_a_subagent_cannot_pose_as_a_session(nursery, autojump_clock):
    person = Person(nursery)
    await person.mail(kind="subagent")
    assert await person.bodies(GATHER_S + 0.1) == ["the subagent web sent you a message"]


async def test_a_notification_says_who_and_why_without_the_text(nursery, autojump_clock):
    person = Person(nursery)
    await person.mail()
    assert await person.bodies(GATHER_S + 0.1) == ["web sent you a message"]
    assert (person.waker.notified[0].title, person.waker.notified[0].kinds) == (
        "sotbus on ann.vm: 1 message",
        ("mail",),
    )


async def test_a_text_is_one_short_line_and_never_in_the_title(nursery, autojump_clock):
    person = Person(nursery, with_text=True)
    await person.mail("w\neb", "<b>hi</b>\r\napi is paused\x1b[2J" + "x" * 1000)
    [body] = await person.bodies()
    assert body.startswith("w eb sent you a message: <b>hi</b> api is paused")
    assert body.isprintable()
    assert len(body) < 350
    assert person.waker.notified[0].title == "sotbus on ann.vm: 1 message"


async def test_a_text_from_notepad_is_shown_like_a_clean_one(nursery, autojump_clock):
    person = Person(nursery, with_text=True)
    await person.mail("web", "\ufeffone\r\ntwo\r\n")
    assert await person.bodies() == ["web sent you a message: one two"]


async def test_other_mail_quiet_mail_and_a_retry_notify_nobody(nursery, autojump_clock):
    person = Person(nursery)
    await person.mail(message_id="first")
    await person.bodies()
    await person.mail(message_id="first")
    await person.mail(to="api")
    await person.mail(quiet=True)
    assert len(await person.bodies()) == 1


async def test_a_burst_is_merged_and_crowds_out_no_other_kind(nursery, autojump_clock):
    person = Person(nursery)
    for number in range(1000):
        await person.mail(f"s{number % 100}")
    person.node.stalled("died", "ci", "has died")
    person.node.stalled("budget", "api", "is paused")
    person.node.stalled("blocked", "db", "has waited")
    [body] = await person.bodies()
    assert repr(person.waker.notified[0].kinds) == "('blocked', 'paused', 'stalled', 'mail')"
    assert body.splitlines() == [
        "db has waited",
        "api is paused",
        "ci has died",
        *(f"(10 times) s{number} sent you a message" for number in range(5)),
        "and 950 more messages",
    ]


async def test_a_stream_of_mail_gives_one_notification_for_each_gap(nursery, autojump_clock):
    person = Person(nursery)
    for _ in range(int(3 * GAP_S)):
        await person.mail()
        await trio.sleep(1)
    assert len(await person.bodies()) == 4
    assert sum(int(sent.title.split()[3]) for sent in person.waker.notified) == 3 * GAP_S


@pytest.mark.parametrize(
    ("sender", "notice", "bodies"),
    [
        ("sotbus", {"kind": "paused", "name": "api", "notified": True}, []),
        ("sotbus", {"kind": "paused", "name": "api"}, ["api on ann.lab is paused, because its wake budget ran out"]),
        ("sotbus", {"kind": "stalled", "name": "api", "why": "died", "notified": True}, []),
        ("sotbus", {"kind": "stalled", "name": "api", "why": "died", "count": 3}, ["api on ann.lab died (and 2 more)"]),
        ("sotbus", {"kind": "new"}, ["sotbus sent you a notice (new)"]),
        ("web", {"kind": "paused", "name": "api"}, ["web sent you a message"]),
    ],
)
async def test_a_report_notifies_only_if_its_node_has_not(nursery, autojump_clock, sender, notice, bodies):
    person = Person(nursery)
    await person.mail(sender, notice=notice)
    assert await person.bodies() == bodies


async def test_a_failure_is_reported_until_a_retry_succeeds_and_delays_no_other_waker(nursery, autojump_clock):
    person = Person(nursery, wakers=2)
    person.waker.failures = [SotbusError("refused", hint="check it")]
    await person.mail()
    assert await person.bodies(GATHER_S + 1) == []
    failed, other = await person.node.report(test=False)
    assert (failed.problem.endswith(": refused"), failed.hint, other.sent) == (True, "check it", 1)
    assert len(await person.bodies()) == 1
    assert [(status.sent, status.problem) for status in await person.node.report(test=False)] == [(1, "")] * 2


async def test_retries_delay_no_later_notification(nursery, autojump_clock):
    person = Person(nursery)
    person.waker.failures = [SotbusError("refused")] * 2
    await person.mail("first")
    await trio.sleep(GAP_S)
    await person.mail("second")
    assert await person.bodies(GATHER_S + 1) == ["second sent you a message"]
    assert (await person.bodies())[1:] == ["first sent you a message"]


async def test_a_bug_in_a_plugin_is_reported_without_its_message(nursery, autojump_clock):
    person = Person(nursery)
    person.waker.failures = [ValueError("ntfy://secret")]
    [status] = await person.node.report(test=True)
    assert "ValueError" in status.problem
    assert "secret" not in f"{status} {person.logged}"
    [status] = await person.node.report(test=True)
    assert (status.problem, repr(person.waker.notified[0].kinds)) == ("", "('test',)")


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


JOB = {"kind": "job", "job": 7, "name": "train", "source": "run", "outcome": "failed"}


@pytest.mark.parametrize(
    ("notice", "body"),
    [
        ({"name": "mysql -pSECRET", "signal": 9}, 'job 7 "mysql ..." on ann.lab failed with signal 9'),
        ({"source": "slurm:1", "name": "a b", "state": "TIMEOUT"}, 'job 7 "a b" on ann.lab failed (TIMEOUT)'),
        ({"copy_for": "id", "copy_for_name": "api"}, 'job 7 "train" on ann.lab failed; api has not read the notice'),
        ({"kind": "job_late"}, 'job 7 "train" on ann.lab is taking longer than expected'),
        ({"kind": "job_stuck"}, 'job 7 "train" on ann.lab cannot start'),
        ({"kind": "job_summary", "failed": 2}, 'job 7 "train" on ann.lab submitted batch jobs (2 failed)'),
        ({"kind": "unanswered"}, "a question on ann.lab has had no answer"),
        ({"kind": "returned"}, "a held message on ann.lab was not delivered"),
    ],
)
async def test_a_notice_is_described_without_a_commands_arguments(nursery, autojump_clock, notice, body):
    person = Person(nursery)
    await person.mail("sotbus", notice=JOB | notice, is_remote=True, same_user=True)
    assert await person.bodies() == [body]


async def test_another_users_node_can_neither_describe_a_job_nor_claim_to_have_notified(nursery, autojump_clock):
    person = Person(nursery)
    await person.mail("own", is_remote=True, notified=True, same_user=True)
    await person.mail("sotbus", notice=JOB, is_remote=True, notified=True)
    assert await person.bodies() == ["sotbus sent you a notice (job)"]


async def test_a_long_outage_loses_and_repeats_nothing_and_costs_few_attempts(nursery, autojump_clock):
    person = Person(nursery)
    person.waker.failures = [SotbusError("offline")] * 1000
    for name in "abc":
        await person.mail(name)
        assert await person.bodies(4 * HOUR_S) == []
    assert len(person.waker.failures) > 680
    person.waker.failures.clear()
    expected = ["c sent you a message", "a sent you a message\nb sent you a message"]
    assert await person.bodies(RETRY_S[-1] + GAP_S) == expected == await person.bodies()


async def test_after_a_restart_only_the_waker_that_reached_nobody_sends_again(nursery, autojump_clock):
    async with trio.open_nursery() as first_run:
        before = Person(first_run, wakers=3)
        before.waker.failures = [SotbusError("offline")] * 100
        before.wakers[1].failures = [Refused("one URL failed", PARTLY_SENT)] * 100
        before.node.stalled("died", "api", "has died")
        await before.bodies()
        first_run.cancel_scope.cancel()
    assert len(before.wakers[1].failures) == 99 - len(COMPLETE_S)
    person = Person(nursery, wakers=3, store=before.store)
    assert [bool(status.problem) for status in await person.node.report(test=False)] == [True, True, False]
    assert await person.bodies() == ["api has died"]
    assert [len(waker.notified) for waker in person.wakers] == [1, 0, 0]


@pytest.mark.parametrize(("takes_s", "again"), [(2, 0), (20, 1)])
async def test_a_stopping_node_briefly_waits_for_a_notification_under_way(nursery, autojump_clock, takes_s, again):
    async with trio.open_nursery() as first_run:
        before = Person(first_run)
        before.waker.notify = lambda _: trio.sleep(takes_s)
        await before.mail()
        first_run.cancel_scope.deadline = trio.current_time() + GATHER_S + 1
    assert len(await Person(nursery, store=before.store).bodies()) == again
