"""The requests that a node refuses to containers and to peers (docs/trust.md).

The node runs in this process, and callers are stand-ins, so these tests need no namespaces and no links.
"""

import os
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
from support.address_node import BOUND_S
from support.agents import U
from support.stall_night import Night

from sotbus.config.peers import Peer
from sotbus.node.handlers.authentication import ProcessChain
from sotbus.plugin.defaults import read_process
from sotbus.state.sessions.registry_view import FolderView
from sotbus.state.values import Caller, CallerKind
from sotbus.wire.boxes import WorkScope

pytestmark = pytest.mark.quick

ONLY_ON_THE_HOST = [
    ("held", {}),
    ("cancel_held", {"everything": True}),
    ("jobs", {}),
    ("job", {"id": 1}),
    ("job_log", {"id": 1}),
    ("forget_job", {"id": 1}),
    ("check_job", {"scheduler": "slurm@hpc"}),
    ("pause", {"action": "pause", "everyone": True}),
    ("dismiss", {"name": "web"}),
    ("inbox", {}),
    ("history", {"address": U}),
    ("feed", {}),
    ("sotbus.show", {"address": U}),
    ("sotbus.words", {}),
    ("sotbus.own_boxes", {}),
    ("oversee", {"node": "ann.gpu", "operation": "sotbus.words", "arguments": {}}),
    ("stored_mail", {"kind": "kept", "position": 0}),
    ("locate", {"endings": ["abcd"]}),
    ("session_name", {"id": U}),
    ("first_reply", {"id": "question", "sender": "cron"}),
    ("message", {"id": "question", "sender": "cron"}),
    ("service", {"action": "register", "name": "web", "token": True}),
]

AS_PERSON = [
    ("send", {"text": "text", "to": U}),
    ("send_many", {"message": {"to": "", "text": "text"}, "topic": "gpu"}),
    ("whole_id", {"ending": "12345678"}),
]

RIGHTS = ("send", "reply", "list", "forward")

OWN_BOX = Peer("ann", "gpu", role="guest", allow=RIGHTS, same_user=True)

COLLEAGUE = Peer("bob", "fs", allow=RIGHTS, all_boxes=True)


@pytest.fixture
async def night(nodes, monkeypatch, mock_clock) -> AsyncIterator[Night]:
    with closing(Night(nodes, monkeypatch, mock_clock)) as made:
        made.text += '[node]\nuser = "ann"\n'
        await made.start()
        made.parts.bus.router.view = FolderView(made.client, trio.CapacityLimiter(1))
        yield made


def make_caller(night, *, is_contained):
    """Return this process as a client of ``agent.sock``, without its ancestors, which may include a real agent."""
    processes = night.parts.state.sessions.instances.processes
    own = read_process(os.getpid(), processes.proc)
    named = processes.named(own.pid, int(own.start), "1" if is_contained else processes.pidns)
    family = ProcessChain((own,), (named,), harnesses=())
    return Caller(CallerKind.AGENT, "test", BOUND_S, BOUND_S, SimpleNamespace(family=family, runs=lambda: True))


async def list_refused(night, caller, requests):
    refused = []
    for op, payload in requests:
        response = await night.respond(caller, op, **payload)
        if response.get("code") == "op_denied":
            refused.append((op, payload))
    return refused


async def test_a_container_is_refused_what_concerns_the_whole_host(night, nursery, monkeypatch):
    monkeypatch.setattr(night.parts.state.jobs.scheduled, "require", lambda _scheduler: None)
    nursery.start_soon(night.parts.handlers.fan_out.run)
    assert await list_refused(night, make_caller(night, is_contained=True), ONLY_ON_THE_HOST) == ONLY_ON_THE_HOST
    assert await list_refused(night, make_caller(night, is_contained=False), ONLY_ON_THE_HOST) == []


async def test_a_container_cannot_act_as_the_person(night, nursery):
    nursery.start_soon(night.parts.handlers.fan_out.run)
    for is_contained, refused in ((True, AS_PERSON), (False, [])):
        caller = replace(make_caller(night, is_contained=is_contained), as_person=True)
        assert await list_refused(night, caller, AS_PERSON) == refused


async def test_a_container_cannot_track_a_process_of_the_host(night):
    job = f"pid:{night.agent('web').process.pid}"
    assert (await night.respond(make_caller(night, is_contained=True), "track", job=job))["code"] == "bad_request"
    assert (await night.respond(make_caller(night, is_contained=False), "track", job=job))["ok"]


async def test_a_container_with_another_host_name_gets_no_address(night):
    caller = replace(make_caller(night, is_contained=True), host="3f9c1a")
    requests = [("register", {}), ("service", {"action": "register", "name": "web"})]
    assert await list_refused(night, caller, requests) == requests


async def test_the_node_takes_no_path_and_no_new_session_from_a_containers_record(night, monkeypatch):
    state = night.parts.state
    agent = night.agent("api")
    [session] = state.sessions.instances.running()
    agent.hook(transcript="/transcript", gate="/hook-gate")
    assert state.reconciler.current(session).hooks.gate == "/hook-gate"

    monkeypatch.setattr(state.sessions.instances.processes, "is_contained", lambda _process: True)
    record = state.reconciler.current(session)
    assert (record.transcript, record.hooks.gate) == ("", "")
    agent.hook(instance=U, conversation=U)
    assert not state.sessions.instances.with_id(U)


async def is_refused(night, peer, op, payload):
    night.links.peers[peer.name] = peer
    return bool(await list_refused(night, Caller(peer.role, peer.name, BOUND_S, BOUND_S), [(op, payload)]))


def without(peer, right):
    return replace(peer, allow=tuple(name for name in peer.allow if name != right))


async def test_every_list_needs_the_right_to_list(night):
    for peer, op, payload in [
        (COLLEAGUE, "recipients", {}),
        (COLLEAGUE, "recipients", {"to": "web"}),
        (COLLEAGUE, "all_recipients", {"hub": "ann.vm"}),
        (OWN_BOX, "holder", {"node": "ann.vm", "handle": "web", "id": "question"}),
        (OWN_BOX, "spokes", {}),
        (OWN_BOX, "spoke_matches", {"to": "web"}),
        (OWN_BOX, "spoke_matches", {"to": "web", "last_seen": True}),
        (OWN_BOX, "spoke_hints", {"name": "web"}),
        (OWN_BOX, "box", {}),
        (OWN_BOX, "spoke_boxes", {}),
        (OWN_BOX, "name_hint", {"name": "web"}),
    ]:
        assert not await is_refused(night, peer, op, payload), op
        assert await is_refused(night, without(peer, "list"), op, payload), op


async def test_a_colleague_cannot_search_the_spokes_or_have_itself_listed(night):
    for op, payload in [("spoke_matches", {"to": "web"}), ("names_changed", {})]:
        assert not await is_refused(night, OWN_BOX, op, payload), op
        assert await is_refused(night, replace(COLLEAGUE, allow=OWN_BOX.allow), op, payload), op


async def test_only_an_own_box_without_targets_learns_what_is_private(night):
    for op, payload in [
        ("holder", {"node": "ann.vm", "handle": "web", "id": "question"}),
        ("box", {"work": WorkScope.NEEDS}),
        ("spoke_boxes", {"work": WorkScope.NEEDS}),
        ("name_hint", {"name": "web"}),
        ("spoke_hints", {"name": "web"}),
    ]:
        assert not await is_refused(night, OWN_BOX, op, payload), op
        assert await is_refused(night, replace(OWN_BOX, same_user=False), op, payload), op
        assert await is_refused(night, replace(OWN_BOX, targets=("@web",)), op, payload), op
