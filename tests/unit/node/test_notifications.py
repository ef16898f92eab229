"""Which events notify the person, and how they are merged and retried."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from sotbus.address import Name
from sotbus.errors import SotbusError
from sotbus.node.notify.notifications import GAP_S, GATHER_S, RETRY_S, Notifications
from sotbus.node.values import Dispatch, Outgoing, Sender
from sotbus.plugin.guards import GuardedWaker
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
    person.node.stalled("died", "ci", "has died")
    person.node.stalled("budget", "api", "is paused")
    person.node.stalled("blocked", "db", "has waited")
    [body] = await person.bodies()
    assert person.waker.notified[0].kinds == ("blocked", "paused", "stalled", "mail")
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
        person.mail()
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
        ("sotbus", {"kind": "job"}, ["sotbus sent you a notice (job)"]),
        ("web", {"kind": "paused", "name": "api"}, ["web sent you a message"]),
    ],
)
async def test_a_report_notifies_only_if_its_node_has_not(nursery, autojump_clock, sender, notice, bodies):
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
