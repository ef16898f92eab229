"""A message to many costs each rate limit once, and a refusal for the rate is an error."""

import pytest
from support.federation import TALK
from support.mcp_client import use

from sotbus import sync
from sotbus.errors import Refused

pytestmark = pytest.mark.slow

LIMIT = 4
"""Messages a minute. So few that a test seldom earns another."""


def listeners(site, count=3):
    found = [site.agent(f"{site.host}{number}") for number in range(count)]
    for listener in found:
        listener.ok("status", "--topics", "cryo")
    return found


def open_bus(site, notes):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("os.environ", site.environ())
        return sync.open_bus("sensor", notify=notes.append)


def publish_until_refused(bus, **options):
    """Return the number of messages that all listeners got, and the refusal of the next."""
    for count in range(5 * LIMIT):
        try:
            outcomes = bus.publish("cryo", f"reading {count // 2}", **options)
        except Refused as error:
            return count, error
        assert [outcome.error for outcome in outcomes] == [None] * len(outcomes)
    pytest.fail("nothing was refused")


def test_a_message_costs_once_on_every_node_and_is_then_refused_whole(federation):
    desk, hub, rig = (federation.site(f"ann.{host}") for host in ("desk", "hub", "rig"))
    federation.star(hub, desk, rig)
    for site in (desk, hub, rig):
        site.more_config += f"[limits]\nsender_per_min = {LIMIT}\n"
    federation.start()
    everybody = [*listeners(desk, 2), *listeners(rig)]
    with open_bus(desk, []) as bus:
        count, error = publish_until_refused(bus)
        with pytest.raises(Refused, match="rate limit"):
            bus.gather("cryo", f"reading {count // 2}", 1)
    assert count >= LIMIT
    assert (error.code, error.outcome_unknown, error.retry_after_s > 0) == ("rate_limited", False, True)
    assert [len(listener.mail()) for listener in everybody] == [count] * 5


def test_a_refusal_by_another_box_raises_and_says_that_others_were_sent(federation):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    federation.link(desk, rig, same_user=True)
    rig.more_config += f"[limits]\nsender_per_min = {LIMIT}\n"
    federation.start()
    [near], [far] = listeners(desk, 1), listeners(rig, 1)
    with open_bus(desk, []) as bus:
        count, error = publish_until_refused(bus)
    assert (error.code, error.outcome_unknown, "rig0@ann.rig" in str(error)) == ("rate_limited", True, True)
    assert (len(near.mail()), len(far.mail())) == (count + 1, count)


def test_a_message_and_its_listing_cost_a_colleagues_limit_once(federation):
    desk, lab = federation.site("ann.desk"), federation.site("bob.lab")
    federation.link(desk, lab, allow=TALK)
    lab.more_config += f"[limits]\npeer_per_min = {4 * LIMIT}\n"
    federation.start()
    everybody = listeners(lab)
    with open_bus(desk, []) as bus:
        count, error = publish_until_refused(bus, colleagues=True)
    assert count > 3 * LIMIT  # the link's greetings count too
    assert (error.code, error.outcome_unknown) == ("rate_limited", False)
    assert [len(listener.mail()) for listener in everybody] == [count] * 3


def test_the_command_and_mcp_fail_for_the_rate(federation):
    desk = federation.site("ann.desk")
    desk.more_config += "[limits]\nsender_per_min = 1\n"
    federation.start()
    listeners(desk, 2)
    sender = desk.agent("sender")
    sender.conversation = ""
    assert sender.ok("send", "--topic", "cryo", "one").count("delivered") == 2
    status, out, errors = sender.run("send", "--topic", "cryo", "two")
    assert (status, (out + errors).count("rate limit")) == (75, 1)
    [refusal] = use(sender, ("send", {"topic": "cryo", "text": "two"}))
    assert refusal.startswith("rate_limited")


def test_another_failure_of_a_copy_is_logged_and_stays_in_the_result(federation):
    desk = federation.site("ann.desk")
    federation.start()
    deaf, _ = listeners(desk, 2)
    notes = []
    with open_bus(desk, notes) as bus:
        deaf.ok("mute", "sensor")
        errors = {outcome.to: outcome.error and outcome.error.code for outcome in bus.publish("cryo", "4 K")}
    assert errors == {"desk0@ann.desk": "op_denied", "desk1@ann.desk": None}
    assert ["desk0@ann.desk" in note for note in notes] == [True]
