"""Subagents from end to end: a session's harness says who they are and when they work."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from support.address_node import AddressNode
from support.agents import ASK, NODE, Bench, U, V
from support.instances import Node
from support.subagents import parent

from sotbus.comm import Box
from sotbus.errors import BadRequest, Busy, FilingFailed
from sotbus.folder.mailbox import cursor
from sotbus.folder.mailbox.reader import take_snapshot
from sotbus.folder.protocols import LockManager
from sotbus.machine.processes import ProcessId
from sotbus.plugin.defaults import shared_files
from sotbus.protocols import Filing, Receipt
from sotbus.state.filing.writer import FolderWriter
from sotbus.state.sessions import subagents
from sotbus.state.sessions.subagents import Children
from sotbus.wire.address import Instance
from sotbus.wire.resolve.errors import Gone
from sotbus.wire.resolve.local import for_parent


@pytest.mark.quick
def test_only_a_session_speaks_for_subagents(bench: Bench) -> None:
    one = parent(bench)
    assert one.ask("bind", agent_id="a1", name="reviewer") == {"ok": True, "address": f"{U}/a1@{NODE}"}
    assert one.ask("turn", action="end", agent_id="other") == {"ok": True}
    assert one.ask("tool", action="begin", id="t1", agent_id="a1")["code"] == "not_found"
    assert one.ask("turn", action="begin", agent_id="a1") == {"ok": True, "address": f"{U}/a1@{NODE}"}
    assert one.ask("tool", action="begin", id="t1", agent_id="a1") == {"ok": True}
    assert one.ask("tool", action="end", id="t1") == {"ok": True}
    assert one.ask("turn", action="pause", agent_id="a1")["code"] == "bad_request"
    stranger = bench.agent(folder="other")
    denied = stranger.command(sys.executable, "-c", ASK, one.path, "bind", json.dumps({"agent_id": "a1"}))
    assert json.loads(denied[1])["code"] == "op_denied"


@pytest.mark.spec("X3", "X8", "X11")
def test_a_subagent_sends_and_reads_as_itself(bench: Bench) -> None:
    one, two = parent(bench), parent(bench, "two", V)
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    one.ask("tool", action="begin", id="t1", agent_id="a1")
    queued = f"queued -> {U}/reviewer@{NODE}: the subagent will read it during its turn\n"
    assert two.run("send", f"{U}/reviewer", "look at this") == (0, queued, "note: reviewer is working\n")
    assert f"{U}/reviewer - live (subagent)" in " ".join(two.run("recipients")[1].split())
    for child in ("reviewer", f"{U}/a1"):
        shown = one.run("inbox", "--for", child, CLAUDE_CODE_SESSION_ID=U)
        assert shown[0] == 0, shown
        assert ("look at this" in shown[1]) == (child == "reviewer")
    assert one.run("send", "--as", "reviewer", V, "by its name")[0] == 0
    assert one.ask("send", to=V, text="by its tool", tool="t1")["ok"]
    assert one.ask("send", to=V, text="of the session", tool="t2")["ok"]
    assert [line["sotbus"]["origin"].get("proof") for line in bench.mailbox("instance", V)] == ["session", "tool", None]
    mail = two.run("poll", CLAUDE_CODE_SESSION_ID=V)[1]
    assert f"[reviewer · {U}/a1@{NODE}] by its name\n" in mail
    assert f"[reviewer · {U}/a1@{NODE}] by its tool\n" in mail
    assert f"[one · {U}@{NODE}] of the session\n" in mail


def test_nobody_reads_or_sends_as_another_sessions_subagent(bench: Bench) -> None:
    one, two = parent(bench), parent(bench, "two", V)
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    for name in ("a1", "reviewer", f"{U}/a1"):
        assert two.ask("send", to=U, text="x", child=name)["code"] == "op_denied"
    status, out, errors = two.run("inbox", "--for", f"{U}/a1", CLAUDE_CODE_SESSION_ID=V)
    assert (status, out) == (1, "")
    assert "is not a subagent of this session" in errors
    assert "has no subagent reviewer" in two.run("inbox", "--for", "reviewer", CLAUDE_CODE_SESSION_ID=V)[2]
    assert bench.mailbox("instance", U) == []


@pytest.mark.parametrize("text", ["", "a/b", "a@b", "a\n", " a", "x" * 129])
def test_an_id_that_is_invalid_in_an_address_is_refused(instance_node: Node, text: str) -> None:
    with pytest.raises(BadRequest):
        Children(instance_node.instances, instance_node.store, instance_node.clock).bind(Instance(U), text)


def test_a_turn_is_known_after_a_restart_and_ends_with_its_process(instance_node: Node) -> None:
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    session = instance_node.join()
    children.bind(session.instance, "a1", "reviewer")
    children.begin(session, "a2")
    assert [(one.name, one.agent_id, one.active) for one in children[session.instance]] == [
        ("reviewer", "a1", False), ("", "a2", True),
    ]  # fmt: skip
    instance_node.restart()
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    children.load()
    assert children.end_lost() == []
    assert {one.agent_id: one.active for one in children[session.instance]} == {"a1": False, "a2": True}
    assert isinstance(session.process, ProcessId)
    instance_node.end(session.process)
    assert instance_node.join().instance == session.instance
    assert {one.active for one in children[session.instance]} == {False}
    assert [one.agent_id for one in children.end_lost()] == ["a2"]
    assert children.end_lost() == []


def test_a_subagent_keeps_its_name_and_its_turn_when_it_is_bound_again(instance_node: Node) -> None:
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    session = instance_node.join()
    first = children.begin(session, "a1", "reviewer")
    assert children.bind(session.instance, "a1") == first
    assert children.begin(session, "a1") == first
    assert children.bind(session.instance, "a1", "tester").active


def test_subagents_and_tool_uses_per_session_are_limited(instance_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subagents, "MAX_CHILDREN", 2)
    monkeypatch.setattr(subagents, "MAX_TOOL_USES", 2)
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    session = instance_node.join()
    parent = session.instance
    children.begin(session, "a1")
    for agent_id in ("a2", "a3"):
        children.bind(parent, agent_id)
    assert [one.agent_id for one in children[parent]] == ["a1", "a3"]
    children.begin(session, "a3")
    with pytest.raises(Busy):
        children.bind(parent, "a4")
    for tool in ("t1", "t2", "t3"):
        children.begin_tool(parent, tool, "a1")
    users = [children.user_of(parent, tool) for tool in ("t1", "t2", "t3")]
    assert [one.agent_id if one else None for one in users] == [None, "a1", "a1"]
    children.end(parent, "a1")
    assert children.user_of(parent, "t3") is None
    children.load()
    assert {one.agent_id for one in children[parent]} == {"a1", "a3"}


def test_subagents_are_forgotten_with_their_session(instance_node: Node) -> None:
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    session = instance_node.join()
    children.begin(session, "a1")
    children.forget()
    assert session.instance in children
    assert isinstance(session.process, ProcessId)
    instance_node.end(session.process)
    instance_node.clock.now += 91 * 86_400
    instance_node.instances.forget()
    children.forget()
    children.load()
    assert len(children) == 0


@pytest.fixture
def mail(tmp_path: Path) -> Iterator[AddressNode]:
    """A node with two sessions; the first one has a subagent."""
    tmp_path.chmod(0o700)
    made = AddressNode(str(tmp_path), Box.here({}))
    made.children.bind(made.register(U).instance, "a1", "reviewer")
    made.register(V)
    yield made
    made.close()


HEADER = f"to={U}/reviewer agent_id=a1"


def texts(mail: AddressNode, kind: str, key: str) -> list[str]:
    return [line["msg"] for line in mail.mail(kind, key)]


def unread(mail: AddressNode) -> list[str]:
    """What the subagent has not read."""
    folder = mail.targets["subagent"].folder
    seen = take_snapshot(shared_files, folder.inbox(f"{U}/a1"), cursor.read(shared_files, folder.cursor(f"{U}/a1")))
    return [json.loads(line)["msg"] for line in seen.lines]


@pytest.mark.spec("X20", "X21", "X22")
def test_subagent_mail_goes_to_it_during_its_turn_and_to_its_parent_otherwise(mail: AddressNode) -> None:
    session = mail.register(U)
    before = mail.send(V, f"{U}/reviewer", "before")
    mail.children.begin(session, "a1")
    during = mail.send(V, f"{U}/a1", "during")
    assert (bool(before.waits), before.address) == (False, f"{U}@u.vm")
    assert (bool(during.waits), during.address) == (True, f"{U}/a1@u.vm")
    assert texts(mail, "subagent", f"{U}/a1") == ["during"]
    assert texts(mail, "instance", U) == [f"{HEADER}\nbefore"]
    mail.children.end(session.instance, "a1")
    for _ in range(2):
        mail.hand_over.run(f"{U}/a1")
    assert texts(mail, "instance", U) == [f"{HEADER}\nbefore", f"{HEADER}\nduring"]
    first, second = mail.mail("instance", U)
    assert second["sotbus"]["origin"] == first["sotbus"]["origin"]


def test_the_header_of_a_subagents_mail_cannot_be_forged(mail: AddressNode) -> None:
    mail.send(V, U, HEADER)
    mail.send(V, f"{U}/a1", HEADER)
    assert texts(mail, "instance", U) == [f"\\{HEADER}", f"{HEADER}\n\\{HEADER}"]
    for text in (f"\\{HEADER}", f" \n{HEADER.upper()} x"):
        assert for_parent(text) == f"\\{text}"
    assert for_parent("to be or not") == "to be or not"


def test_mail_is_in_one_mailbox_when_the_turn_ends_between_its_check_and_its_filing(mail: AddressNode) -> None:
    session = mail.register(U)
    mail.children.begin(session, "a1")
    deliver = FolderWriter.write

    async def late(own: FolderWriter, filing: Filing, deadline_s: float, **_: object) -> Receipt:
        mail.children.end(session.instance, "a1")
        mail.hand_over.run(f"{U}/a1")
        return await deliver(own, filing, deadline_s)

    with patch.object(FolderWriter, "write", late):
        sent = mail.send(V, f"{U}/reviewer", "late", key="k")
    for _ in range(2):
        assert texts(mail, "instance", U) == [f"{HEADER}\nlate"]
        assert unread(mail) == []
        mail.children.begin(session, "a1")
        assert mail.send(V, f"{U}/reviewer", "late", key="k") == sent


@pytest.mark.never_rerun
def test_a_repeat_for_a_subagent_without_a_turn_is_filed_once(mail: AddressNode) -> None:
    sent = mail.send(V, f"{U}/reviewer", "once", key="k")
    mail.children.begin(mail.register(U), "a1")
    assert mail.send(V, f"{U}/reviewer", "once", key="k") == sent
    assert texts(mail, "instance", U) == [f"{HEADER}\nonce"]
    assert unread(mail) == []


def test_a_failed_handover_keeps_the_mail_and_is_retried(mail: AddressNode) -> None:
    session = mail.register(U)
    mail.children.begin(session, "a1")
    for text in ("1", "2", "3"):
        mail.send(V, f"{U}/a1", text)
    mail.children.end(session.instance, "a1")
    failing = replace(mail.hand_over._target, manager=no_lock)
    with patch.object(mail.hand_over, "_target", failing), pytest.raises(FilingFailed):
        mail.hand_over.run(f"{U}/a1")
    assert (unread(mail), mail.hand_over.waiting) == (["1", "2", "3"], {f"{U}/a1"})
    mail.hand_over.retry()
    assert texts(mail, "instance", U) == [f"{HEADER}\n{text}" for text in ("1", "2", "3")]
    assert (unread(mail), mail.hand_over.waiting) == ([], set())


def no_lock() -> LockManager:
    raise FilingFailed("the disk is full")


def test_a_session_that_ends_ends_the_turns_of_its_subagents(mail: AddressNode) -> None:
    session = mail.register(U)
    mail.children.begin(session, "a1")
    mail.send(V, f"{U}/a1", "left")
    mail.instances.release(session, "closed")
    with pytest.raises(Gone):
        mail.send(V, f"{U}/a1", "too late")
    mail.hand_over.retry()
    assert texts(mail, "instance", U) == [f"{HEADER}\nleft"]


def test_a_starting_node_completes_the_handovers_of_its_predecessor(mail: AddressNode) -> None:
    mail.children.begin(mail.register(U), "a1")
    for text in ("1", "2"):
        mail.send(V, f"{U}/a1", text)
    mail.children.end(Instance(U), "a1")
    mail.store.close()
    again = AddressNode(mail.state, Box.here({}))
    again.hand_over.find()
    again.hand_over.retry()
    assert texts(again, "instance", U) == [f"{HEADER}\n1", f"{HEADER}\n2"]
    again.store.close()


@pytest.mark.never_rerun
def test_an_old_mailbox_of_turns_is_removed_once_all_is_read(mail: AddressNode) -> None:
    session = mail.register(U)
    for child in ("a1", "a2"):
        mail.children.begin(session, child)
        mail.send(V, f"{U}/{child}", "old")
    mail.children.end(session.instance, "a1")
    mail.hand_over.run(f"{U}/a1")
    folder = mail.targets["subagent"].folder
    mail.hand_over.remove_old(time.time() - 60)
    assert len(list(Path(folder.root).glob("*.jsonl"))) == 2
    mail.hand_over.remove_old(time.time() + 60)
    assert {path.stem for path in Path(folder.root).glob("[!.]*")} == {Path(folder.inbox(f"{U}/a2")).stem}
    mail.children.begin(session, "a1")
    mail.send(V, f"{U}/a1", "new")
    assert unread(mail) == ["new"]
