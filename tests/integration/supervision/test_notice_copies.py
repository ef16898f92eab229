"""Notices that do not reach their recipient are copied once to the person's inbox."""

import os
import subprocess
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from support.address_node import AddressNode
from support.agents import U, V

from sotbus.comm import Box
from sotbus.config.peers import Peer
from sotbus.folder.mailbox import reader
from sotbus.links.links import Links
from sotbus.links.routing import Router
from sotbus.state.sessions.successors import Successors
from sotbus.supervision.notices import Notices, OwnWords
from sotbus.supervision.stalls.copies import OVERDUE_S, SETTLED_S, NoticeCopies
from sotbus.wire.address import PROGRAM_MARK

pytestmark = pytest.mark.quick


@pytest.fixture
def node(request, tmp_path):
    made = AddressNode(str(tmp_path / "state"), Box.here(os.environ), inbox=getattr(request, "param", "human"))
    made.notices = Notices(made.store, made.receipts, Successors(made.instances, made.store), 1 << 16)
    made.paused = set()
    links = Links({}, [Peer("u", "laptop", allow=("send",))])
    made.router = Router(made.view, links, made.recipients, lambda _handle: False)
    made.copies = NoticeCopies(
        made.store, made.notices, made.router, lambda session: str(session.instance) in made.paused
    )
    yield made
    made.close()


def send(node):
    """Run the sender of notices until it has tried each one."""

    async def work(pipeline):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.notices.run, pipeline)
            while node.store.read("SELECT 1 FROM notices WHERE state = 'pending' AND why = ''"):
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    node.run(work)


def notify(node, recipient, text, *, own=True):
    node.store.change(lambda database: node.notices.add(database, recipient, text, {"kind": "job", "own": own}))
    send(node)


def awake_for(length_s):
    return SimpleNamespace(now=length_s, since=lambda _: length_s)


def copied(node, after_s):
    """Return the texts that are new in the inbox once this much time has passed."""
    before = len(node.mail("service", "human"))
    node.copies.copy_due(awake_for(after_s), ())
    send(node)
    return [line["msg"] for line in node.mail("service", "human")[before:]]


@pytest.mark.never_rerun
def test_a_notice_is_copied_once_after_waiting_for_a_parked_or_paused_session(node):
    node.register(U, label="api")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        node.register(V, process.pid, "web")
    notify(node, U, "read")
    client = node.receipts.index.clients["instance"]
    reader.advance(client, U, reader.look_at(client, U, print))
    notify(node, U, OwnWords("unread"))  # its copy is not
    notify(node, V, "parked")
    notify(node, node.recipients.person.address, "the person's own")
    assert copied(node, OVERDUE_S - 60) == []
    assert copied(node, OVERDUE_S) == ["Copy of a notice for web, which is not running:\nparked"]
    node.paused.add(U)
    assert copied(node, OVERDUE_S) == ["Copy of a notice for api, which is paused:\nunread"]
    assert copied(node, 10 * OVERDUE_S) == []
    assert node.mail("service", "human")[-1]["sotbus"]["notice"] == {
        "kind": "job",
        "copy_for": f"{U}@u.vm",
        "copy_for_name": "api",
    }
    assert [line["msg"] for line in node.mail("instance", V)] == ["parked"]


def test_only_a_failed_job_of_a_parked_program_is_copied(node):
    program = U[:13] + PROGRAM_MARK + U[19:]
    node.instances.park(node.register(program, label="scan"))
    for outcome in ("succeeded", "failed"):
        fields = {"kind": "job", "outcome": outcome}
        node.store.change(partial(node.notices.add, recipient=program, text=outcome, fields=fields))
    send(node)
    assert copied(node, OVERDUE_S) == ["Copy of a notice for scan, which is not running:\nfailed"]


def test_a_refused_notice_is_copied_soon_and_one_that_is_retried_after_ten_minutes(node):
    node.instances.release(node.register(U), "released")
    notify(node, U, "gone")
    notify(node, "guard@u.vm", "retried")
    assert [text.partition("\n")[2] for text in copied(node, SETTLED_S)] == ["gone"]
    (text,) = copied(node, OVERDUE_S)
    assert (
        text == "Copy of a notice for guard@u.vm, which could not be delivered yet (unknown recipient guard):\nretried"
    )
    assert copied(node, 10 * OVERDUE_S) == []


@pytest.mark.parametrize("node", ["human@laptop"], indirect=True)
def test_a_notice_for_an_unreachable_inbox_is_not_copied_to_that_inbox(node):
    for to, copies in (("human@laptop", 0), ("human@u.laptop", 0), ("human@bob.pc", 1)):
        node.store.change(lambda database, to=to: node.notices.add(database, to, "done", {"kind": "job"}))
        assert node.copies.copy_due(awake_for(OVERDUE_S), ()) == copies


def test_the_result_of_the_persons_job_waits_for_their_box_without_a_copy(node):
    notify(node, "human@u.laptop", "done")
    assert node.copies.copy_due(awake_for(OVERDUE_S), ()) == 0


def test_the_copy_of_a_notice_that_had_its_notification_gives_no_second_one(node):
    notify(node, "human@u.laptop", "done", own=False)
    node.store.commit("INSERT INTO alerts SELECT message_id, 0, 'mail', '', '[]' FROM notices", ())
    copied(node, OVERDUE_S)
    assert node.mail("service", "human")[-1]["sotbus"]["notice"]["notified"]


def test_a_result_that_waits_under_a_handle_is_copied_once_its_terminal_is_closed(node):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        node.instances.restore(replace(node.register(U, process.pid), handle="term"), is_open=True)
        notify(node, U, "done")
        node.store.commit("UPDATE notices SET target = 'term@u.vm'", ())  # this node has no comm folder
        assert copied(node, OVERDUE_S) == []
    assert copied(node, OVERDUE_S) == ["Copy of a notice for term@u.vm, which is not running:\ndone"]
