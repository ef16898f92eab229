"""Mail that waits for the person's inbox on another node gives one notification, and at once."""

import signal

import pytest
from support.held import sql, start, stop, until_drained
from support.phone import with_phone
from support.world import until

pytestmark = pytest.mark.slow


def until_saved(site, count):
    """Wait until this many alerts are stored as done. An alert may be sent before it is stored at all."""
    until(lambda: sql(site, "SELECT unsent FROM alerts") == [("[]",)] * count)


@pytest.mark.parametrize(("inbox", "has_hub"), [("human@laptop", True), ("human", False)])
def test_the_holding_node_notifies_and_the_laptop_does_not_repeat_it(federation, inbox, has_hub):
    cluster, laptop = federation.site("ann.cluster"), federation.site("ann.laptop")
    hub = federation.site("ann.hub") if has_hub else cluster
    federation.star(hub, laptop, *[cluster] * has_hub)
    near, far = with_phone(cluster, inbox), with_phone(laptop)
    federation.start()
    api = cluster.agent("api")
    stop(laptop, hub)

    assert api.send("human@laptop", "hush", "--quiet")["outcome"] == api.send("human@laptop")["outcome"] == "held"
    api.ok("run", "--to", "human@laptop", "--name", "train", "--", "false")
    near.until_told("train")
    api.ok("run", "--to", "human@laptop", "--", "true", "--token=secret")  # its notice waits behind the first
    told = near.until_told("succeeded")
    assert told == [
        "api sent you a message",
        'job 1 "train" failed with exit status 1',
        'job 2 "true ..." succeeded',
    ]

    until_saved(cluster, len(told))
    cluster.process.end(signal.SIGKILL)
    start(laptop)
    start(cluster)
    until(lambda: len(laptop.texts()) == 4)
    until_drained(cluster)
    assert api.send("human@laptop")["outcome"] == "delivered"
    assert (far.until_told("api"), near.lines()) == (["api on ann.cluster sent you a message"], told)


def test_the_laptop_takes_over_a_notification_that_the_holding_node_cannot_send(federation):
    cluster, laptop = federation.site("ann.cluster"), federation.site("ann.laptop")
    federation.star(cluster, laptop)
    near, far = with_phone(cluster), with_phone(laptop)
    near.offline.touch()
    start(cluster)
    cluster.agent("api").send("human@laptop")
    until(lambda: cluster.process.events("notification failed"))
    start(laptop)
    assert far.until_told("api") == ["api on ann.cluster sent you a message"]
    until_saved(cluster, 1)
    assert near.lines() == []
