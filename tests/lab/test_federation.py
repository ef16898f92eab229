"""A hub and two guests on one real NFS v4 home, where each box caches the attributes of the mailboxes."""

import pytest
from lab.lab import Lab
from lab.node_box import NodeBox, wait_until

pytestmark = pytest.mark.lab

WORKER = r"""
for n in 1 2; do
    sotbus reply "$(sotbus poll --wait 120 | sed -n 's/.*, id \([0-9A-Z]*\)\].*/\1/p')" "answer-$n"
done
"""


@pytest.fixture
def home(lab_tools):
    with Lab(("a", "b", "c"), options="hard,actimeo=600") as lab:
        comm, where = f"{lab.new_folder()}/comm", ("a", lab.addresses["a"])
        boxes = [NodeBox(lab.box(name), "hub" if name == "a" else "guest", comm, where) for name in "abc"]
        hub, *guests = boxes
        hub.did("admin", "init")
        for guest in guests:
            hub.trust(guest, "--allow", "send,reply,list,forward", "--same-user")
            guest.trust(hub, "--allow", "send,reply,list,relayed", "--same-user", "--default-route")
        for box in boxes:
            box.start()
        for box in boxes:
            box.wait_until_linked()
        yield boxes


def test_a_guest_replies_to_another_although_the_hub_has_cached_the_mailboxes_size(home):
    _, first, second = home
    worker = second.script("worker", WORKER)
    wait_until(lambda: "worker" in first.sotbus("admin", "list").stdout, "the worker's join")
    asker = first.script("asker", "for n in 1 2; do sotbus ask --wait 120s @worker question; done")
    done = worker.completed(300)
    assert done.returncode == 0, done
    done = asker.completed(300)
    assert [line.split()[-1] for line in done.stdout.splitlines()[-2:]] == ["answer-1", "answer-2"], done
