"""Lists put live recipients first, can be filtered, and stay short for people and agents."""

from __future__ import annotations

import json
import re
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest
import trio
from support.agents import Bench, U, V
from support.federation import Federation
from support.http_client import HttpClient
from support.instances import Node
from support.raw_client import Wire
from support.world import until

from sotbus.client.session.selection import select
from sotbus.errors import BadRequest
from sotbus.state.sessions import directory
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.wire.listing import STATUSES, Filter
from sotbus.wire.message import stamp
from sotbus.wire.resolve.errors import NotFound


def recipients_of(node: Node) -> directory.LocalRecipients:
    services, children = ServiceTable(node.processes, node.store, node.clock), Children(node.instances, node.store, int)
    return directory.LocalRecipients("u", "vm", node.instances, services, children)


def with_history(node: Node) -> dict[str, dict[str, object]]:
    """30 parked conversations, some that have ended for good, and two live ones; returns the registry."""
    past = node.process()
    for number in range(30):
        node.join(str(UUID(int=number)), process=past, label=f"old-{number}")
    node.instances.release(node.join(str(UUID(int=30)), process=past), "closed")
    node.join("", "", process=past)
    node.end(past)
    node.join(str(UUID(int=3)), label="resumed")
    node.join(U, handle="api")
    parked = {"host": "vm", "harness": "claude", "instance": str(UUID(int=7))}
    return {"web": parked, "api": {"host": "vm", "instance": U}}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["", "OLD-2", "@web", U[:8], "nobody"])
def test_fast_selection_agrees_with_filtering_the_full_list(instance_node: Node, name: str) -> None:
    agents, recipients = with_history(instance_node), recipients_of(instance_node)

    def is_live(handle: str, _: object) -> bool:
        return handle == "api"

    for wanted in (Filter(status, name) for status in STATUSES):
        assert recipients.selected(agents, is_live, wanted) == wanted.apply(recipients.listed(agents, is_live))


@pytest.mark.slow
def test_listing_live_sessions_does_not_examine_parked_ones(
    instance_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    agents, resolved, resolve = with_history(instance_node), [], directory.resolve
    instance_node.instances.park_dead()
    monkeypatch.setattr(directory, "resolve", lambda *given: resolved.append(given) or resolve(*given))
    rows, omitted = recipients_of(instance_node).selected(agents, lambda handle, _: handle == "api", Filter("live"))
    assert [row.address for row in rows] == ["api@u.vm", f"{UUID(int=3)}@u.vm", f"{U}@u.vm"]
    assert (omitted, len(resolved)) == (29, 3)


def with_topics(node):
    """Live and parked sessions, with topics, projects and a subagent; returns the registry and the recipients."""
    recipients = recipients_of(node)
    node.join(U, handle="api")
    recipients.children.begin(node.join(V, handle="sim", label="solver", cwd="/home/u/glacier"), "a7", "scout")
    gone = node.join(str(UUID(int=40)), handle="plots", cwd="/home/u/Moraine")
    node.end(gone.process)
    node.instances.park_dead()
    agents = {
        "api": {"host": "vm", "instance": U},
        "web": {"host": "vm", "harness": "claude", "instance": str(gone.instance), "expertise": ["gpu"]},
        "sim": {"host": "vm", "instance": V, "expertise": ["GPU, ice"]},
        "script": {"host": "vm", "expertise": ["ice"]},
    }
    return agents, recipients


def is_held(handle, _):
    return handle != "web"


def test_a_name_or_topic_selects_as_from_the_full_list(instance_node):
    agents, recipients = with_topics(instance_node)
    everybody = recipients.listed(agents, is_held)
    names = ["sim", "SOLV", "moraine", "plots", "web", "script", "scout", "a7", "api@u", "@sim", V[:8]]
    for status in STATUSES:
        by_name = [Filter(status, name) for name in names]
        by_topic = [Filter(status, name, topic=topic) for topic in ("gpu", "Ice") for name in ("", "solver")]
        for wanted in (*by_name, *by_topic):
            rows, omitted = recipients.selected(agents, is_held, wanted)
            assert (rows, omitted) == wanted.apply(everybody)
            assert rows or wanted.status, vars(wanted)


def test_only_those_with_the_name_or_topic_are_examined(instance_node, monkeypatch):
    agents, recipients = with_topics(instance_node)
    resolved, resolve = [], directory.resolve
    monkeypatch.setattr(directory, "resolve", lambda wanted, among: resolved.append(wanted) or resolve(wanted, among))
    recipients.selected(agents, is_held, Filter("live", "solver"))
    assert list(map(str, resolved)) == ["sim", V]
    resolved.clear()
    _, omitted = recipients.selected(agents, is_held, Filter("live", topic="ice"))
    assert (list(map(str, resolved)), omitted) == (["sim", "script", V], 0)


@pytest.mark.quick
def test_a_session_and_its_handle_match_together(instance_node: Node) -> None:
    rows, _ = recipients_of(instance_node).selected(with_history(instance_node), lambda *_: False, Filter(name="WEB"))
    assert [row.address for row in rows] == ["web@u.vm", f"{UUID(int=7)}@u.vm"]


async def test_the_history_of_a_live_session_or_a_service_examines_no_other(night):
    api, closed, _ = map(night.agent, ("api", "closed", "other"))
    overview = night.parts.handlers.overview
    overview._router = Mock(host="vm", snapshot=AsyncMock(return_value=Mock(agents={})))
    api.mail("first")
    closed.exit(closed=True)
    closed.mail("second")

    async def history(name):
        address = f"{name}@{night.parts.state.sessions.recipients.node}"
        found = await overview.history(address, trio.current_time() + 5)
        return [message["text"] for message in found.messages]

    night.looks = 0
    assert (await history(api.id), await history("human"), night.looks) == (["first"], [], 1)
    assert await history(closed.id) == ["second"]
    with pytest.raises(NotFound):
        await history("nobody")


def test_handles_are_selected_live_first() -> None:
    now = 1.8e9
    agents = {"old": {"repo": "api"}, "web": {"last_seen": stamp(now)}, "Api": {"last_seen": stamp(now)}, "odd": 3}
    assert select(agents, now, "", "") == (["web", "Api", "old", "odd"], 0)
    assert select(agents, now, "live", "api") == (["Api"], 1)
    assert select(agents, now, "stale", "") == (["old", "odd"], 2)
    with pytest.raises(BadRequest):
        select(agents, now, "parked", "")


@pytest.mark.slow
def test_text_is_short_and_json_is_whole(bench: Bench) -> None:
    agent = bench.agent()

    def lines(*words: str) -> list[str]:
        status, out, errors = agent.run("recipients", *words)
        assert status == 0, errors
        return [line for line in out.splitlines() if "human" not in line]

    for number in range(12):  # each conversation parks the one before
        assert agent.run("register", "--conversation", str(UUID(int=number)), "--label", f"task-{number}")[0] == 0
        if number == 10:
            assert len(lines()) == 11
    live, note = lines()
    assert live.startswith("task-11 ")
    assert "11 more" in note
    assert "--status all" in note
    assert [json.loads(line)["live"] for line in lines("--json")] == [True] + [False] * 11
    assert len(lines("--status", "all")) == 12
    assert re.findall(r"task-\d+", "\n".join(lines("--name", "TASK-1"))) == ["task-11", "task-1", "task-10"]
    with Wire(str(bench.nodes.socket.with_name("agent.sock"))) as wire:
        assert wire.greet().ask("recipients", {"status": "live"})["omitted"] == 11
        assert wire.ask("recipients", {"status": "alive"})["code"] == "bad_request"


@pytest.mark.slow
def test_filters_cross_links_and_do_not_count_hidden_recipients(federation: Federation) -> None:
    near, far = federation.site("ann.alpha"), federation.site("bob.beta")
    federation.link(near, far)
    near.more_config = "[http]\nsocket = true\n"
    federation.start()
    near.agent(label="before", conversation=V).end()
    far.agent(label="review", conversation=U).end()
    worker, http = far.agent(label="worker"), HttpClient(str(near.socket.parent / "http.sock"))

    def listed(query: str) -> tuple[list[str], int]:
        body = http.get(f"/v1/recipients?{query}").body
        return [one["label"] for one in body["recipients"] if one["label"]], body.get("omitted", 0)

    assert listed("") == (["worker", "before", "review"], 0)
    assert listed("status=live") == (["worker"], 2)
    assert listed("status=parked&name=REV") == (["review"], 0)
    assert http.get("/v1/recipients?status=alive").status == 400
    far.trust(near, targets=(worker.id,))
    until(lambda: listed("") == (["worker", "before"], 0))
    assert listed("status=live") == (["worker"], 1)
