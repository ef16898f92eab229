"""The parts of a node agree on whether a registry entry's process is alive, however the entry is written."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from support.instances import Node, U

from sotbus.client.session.client import Client
from sotbus.comm import Box, Folder
from sotbus.folder.settings import Settings
from sotbus.machine.processes import ProcessId
from sotbus.node.state import open_mailboxes
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.sessions.directory import LocalRecipients
from sotbus.state.sessions.hand_over import HandOver
from sotbus.state.sessions.reconciler import Reconciler
from sotbus.state.sessions.rows import Rows
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.state.sessions.successors import Successors
from sotbus.supervision.pruning.leftovers import old_entries
from sotbus.wire.address import Instance

pytestmark = pytest.mark.quick


BOX = Box.here({})


def make_registry(process: ProcessId, spelling: str = "complete") -> dict[str, Any]:
    """Return a registry in which an agent in this process has the handle ``api``."""
    fields: dict[str, Any] = {"host": BOX.declared_host, "harness": "agent", "instance": U}
    fields |= {"pid": process.pid, "start": process.start, "pidns": process.pidns}
    changes: dict[str, dict[str, Any]] = {
        "complete": {},
        "host in another case": {"host": BOX.declared_host.swapcase()},
        "start as text": {"start": str(process.start)},
        "no namespace": {"pidns": None},
        "another host": {"host": "elsewhere"},
        "invalid pid": {"pid": [process.pid]},
    }
    return {"api": fields | changes[spelling]}


def make_recipients(node: Node) -> LocalRecipients:
    services, children = ServiceTable(node.processes, node.store, node.clock), Children(node.instances, node.store, int)
    return LocalRecipients("u", BOX.declared_host, node.instances, services, children)


def make_client(folder: Path) -> Client:
    return Client(Folder(str(folder)), BOX, {}, Settings(), notify=print)


def has_ended(node: Node, agents: dict[str, Any]) -> bool:
    """Check whether the resolver overrules the recent ``last_seen`` of ``api``."""
    return make_recipients(node).directory(agents, lambda *_: True).handles["api"].dead == Instance(U)


@pytest.mark.parametrize(
    ("spelling", "is_seen_alive", "is_seen_dead"),
    [
        ("complete", True, True),
        ("host in another case", True, True),
        ("start as text", True, True),
        ("no namespace", True, False),
        ("another host", False, False),
        ("invalid pid", False, False),
    ],
)
def test_heartbeat_recovery_and_resolver_agree(
    instance_node: Node,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    spelling: str,
    is_seen_alive: bool,
    is_seen_dead: bool,
) -> None:
    process, client = instance_node.process(), make_client(tmp_path)
    agents, rows = make_registry(process, spelling), Rows(BOX, instance_node.store)
    monkeypatch.setattr(Client, "entries", lambda _: agents)
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    targets = open_mailboxes(str(tmp_path), instance_node.store, client.settings, UnreadLimit(1, 1))
    hand_over, successors = (
        HandOver(client, targets, children),
        Successors(instance_node.instances, instance_node.store),
    )
    Reconciler(client, instance_node.instances, children, hand_over, successors).recover(str(tmp_path), 0)
    assert bool(instance_node.instances.run_by(process)) == is_seen_alive
    assert bool(rows.held(agents)) == is_seen_alive
    assert not has_ended(instance_node, agents)
    instance_node.end(process)
    assert not rows.held(agents)
    assert has_ended(instance_node, agents) == is_seen_dead


def test_a_parked_conversation_has_ended_even_if_its_entry_has_no_namespace(instance_node: Node) -> None:
    process = instance_node.process()
    session = instance_node.join(U, "codex", process=process, shared=True)
    entry = {"host": BOX.declared_host, "harness": "codex", "instance": U, "conversation": U}
    agents = {"api": entry | {"shared_pid": process.pid, "shared_start": process.start}}
    assert not has_ended(instance_node, agents)
    instance_node.instances.park(session)
    assert has_ended(instance_node, agents)


@pytest.mark.parametrize("spelling", ["complete", "start as text", "invalid pid"])
def test_a_row_keeps_its_handle_unless_the_entry_names_another_process(instance_node: Node, spelling: str) -> None:
    process, rows = instance_node.process(), Rows(BOX, instance_node.store)
    agents, row = make_registry(process, spelling), rows.give(process.pid, process.start)
    rows.declare(row, "api", agents)
    assert rows.holder("api", agents) == row
    assert rows.holder("api", make_registry(instance_node.process())) == ""


def test_an_entry_with_an_invalid_pid_is_listed(instance_node: Node) -> None:
    listed = make_recipients(instance_node).listed(
        make_registry(instance_node.process(), "invalid pid"), lambda *_: True
    )
    assert [row.address for row in listed] == [f"api@u.{BOX.declared_host}"]


def test_pruning_ignores_the_case_of_the_host(tmp_path: Path) -> None:
    entry = {"slot": "s", "last_seen": "2020-01-01T00:00:00Z"}
    agents = {"here": entry | {"host": BOX.declared_host.swapcase()}, "far": entry | {"host": "elsewhere"}}
    assert list(old_entries(make_client(tmp_path), agents, 86_400)) == ["here"]
