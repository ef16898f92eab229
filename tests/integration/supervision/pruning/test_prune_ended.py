"""``prune --ended`` removes what ended sessions leave, and never loses mail to a kill, a send or a resume."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from uuid import UUID

import pytest
from support.address_node import AddressNode
from support.agents import Agent, Bench, U, V
from support.world import until

from sotbus.bus.jobs.folder import JobFolder
from sotbus.client.session.client import Client
from sotbus.comm import Box, Folder
from sotbus.core.wake.history import Wake, WakeHistory
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.folder.mailbox.results import ResultFolder, StoredResult
from sotbus.folder.settings import Settings
from sotbus.machine.processes import start_ticks
from sotbus.state.filing import removal
from sotbus.state.messages.crossings import Crossing
from sotbus.state.sessions.successors import Successors
from sotbus.state.store import database
from sotbus.state.store.cleaners import PLACEHOLDER
from sotbus.state.store.store import Store
from sotbus.supervision.jobs.table import JobTable
from sotbus.supervision.notices import Notices
from sotbus.supervision.pruning import pruner
from sotbus.supervision.pruning.job_logs import JobLogs
from sotbus.wire.operations import PruneRequest
from sotbus.wire.resolve.errors import NotFound

MONTH_S = 30 * 86_400
MOMENT = "0.0000001"
"""``--older``: a hundredth of a second."""


def age(*folders: Path | str) -> None:
    for path in (path for folder in folders for path in Path(folder).rglob("*")):
        os.utime(path, (time.time() - MONTH_S,) * 2)


def mail_files(folder):
    return sorted(set(os.listdir(folder.root)) - {PLACEHOLDER})


class Past(AddressNode):
    """A node with the live session ``V``, whose other sessions ended a month ago."""

    def __init__(self, base: Path) -> None:
        super().__init__(str(base), Box.here({}))
        self.client = Client(Folder(f"{base}/comm"), Box.here({}), {"HOME": str(base)}, Settings(), notify=print)
        self.index, self.wakes = self.receipts.index, WakeHistory(self.store)
        self.index.clients = {**self.index.clients, "handle": self.client}
        self.folder = self.targets["instance"].folder
        tables = (self.instances, self.children, self.mutes, self.wakes)
        jobs = JobFolder(self.state)
        notices = Notices(self.store, self.receipts, Successors(self.instances, self.store), 1000)
        table = JobTable(self.store, notices, jobs)
        logs = JobLogs(jobs, table, notices)
        self.pruner = pruner.Pruner(self.client, self.store, *tables, self.index, table, logs)
        self.register(V)

    def ended(self, conversation: str, *, unread: int = 0) -> str:
        """Returns the ID of the message that it has read."""
        session = self.register(conversation)
        message_id = self.send(V, conversation, "read").message_id
        self.poll(conversation)
        for _ in range(unread):
            self.send(V, conversation, "unread")
        self.index.update()
        self.instances._change(session, process=None, seen=time.time() - MONTH_S)
        age(self.folder.root)
        return message_id

    def poll(self, conversation: str) -> list[str]:
        client = self.index.clients["instance"]
        seen = reader.look_at(client, conversation, print)
        reader.advance(client, conversation, seen)
        return [json.loads(line)["msg"] for line in seen.lines]

    def prune(self, **more: Any) -> tuple[dict[str, int], list[Any]]:
        request = PruneRequest(self.client.folder.root, 7 * 86_400, **{"apply": True, **more})
        counts: dict[str, int] = {}
        named = []
        while True:
            page = self.pruner.run(request)
            counts |= {kind: counts.get(kind, 0) + count for kind, count in page.counts.items()}
            named += [(one.key, one.unread, one.removed, one.problem) for one in page.mailboxes]
            if not page.next:
                return counts, named
            request = replace(request, after=page.next)

    def files(self) -> list[str]:
        return mail_files(self.folder)


@pytest.fixture
def past(tmp_path: Path) -> Iterator[Past]:
    tmp_path.chmod(0o700)
    made = Past(tmp_path)
    yield made
    made.index.close()
    made.store.close()


@pytest.mark.quick
def test_every_row_of_an_ended_session_is_removed(past: Past) -> None:
    session = past.register(U)
    past.children.begin(session, "a1")
    past.send(V, f"{U}/a1")
    past.children.end(session.instance, "a1")
    past.hand_over.run(f"{U}/a1")
    message_id = past.ended(U)
    past.receipts.ack([message_id], "")
    past.mutes.add(U, "guard")
    past.wakes.put(f"{U} claude", Wake({}, 0))
    for sender in (f"{U}/a1", V):
        past.receipts.crossings.record(Crossing(sender, sender, "", "", sender, "u.vm", *[""] * 6, True, 0), b"copy")
    age(past.targets["subagent"].folder.root)

    before, planned = past.files(), past.prune(apply=False)
    assert past.files() == before
    assert past.prune() == planned
    assert planned[0]["mailboxes"] == 2

    assert past.files() == mail_files(past.targets["subagent"].folder) == []
    for table in ("acks", "mutes", "wakes", "children"):
        assert past.store.read(f"SELECT * FROM {table}") == []
    assert past.store.read("SELECT uuid FROM instances") == past.store.read("SELECT sender FROM crossings") == [(V,)]
    assert past.index._query("SELECT * FROM messages") == past.index._query("SELECT * FROM mailboxes") == []
    with pytest.raises(NotFound):
        past.send(V, U)
    assert past.prune() == ({}, [])


def test_unread_mail_is_pruned_only_on_request_and_is_reported(past: Past) -> None:
    past.ended(U, unread=2)
    assert past.prune() == ({}, [(U, 2, False, "")])
    assert past.instances.knows(U)
    assert past.prune(unread=True)[1] == [(U, 2, True, "")]
    assert past.files() == []


def test_an_unsent_reply_of_a_service_counts_as_unread_mail(past: Past) -> None:
    past.ended(U)
    results = ResultFolder(past.folder, U)
    results.write("1", StoredResult("question", "asker", "u.vm", 0, "answer"))
    assert past.prune() == ({}, [(U, 1, False, "")])
    assert past.prune(unread=True)[1] == [(U, 1, True, "")]
    assert not os.path.exists(results.path)


def test_a_live_session_keeps_its_old_mailbox(past: Past) -> None:
    past.ended(U)
    past.register(U)
    assert past.prune(unread=True) == ({}, [])


def test_new_mail_stays_even_with_unread(past: Past) -> None:
    past.ended(U)
    past.send(V, U, "new")
    past.prune(unread=True)
    assert past.poll(U) == ["new"]


@pytest.mark.never_rerun
def test_a_locked_mailbox_is_skipped(past: Past) -> None:
    past.ended(U)
    with past.folder.manager.hold(past.folder.inbox_lock(U), False, 0):
        assert past.prune() == ({}, [(U, 0, False, "it is in use")])


@pytest.mark.never_rerun
@pytest.mark.parametrize("meanwhile", ["nothing", "new mail", "another reader"])
def test_a_reader_that_a_removal_overtakes_leaves_no_lock_file(past, monkeypatch, meanwhile) -> None:
    past.ended(U)
    lock = reader.hold_for_reading

    def overtaken(folder, key, manager, bound_s):
        monkeypatch.setattr(reader, "hold_for_reading", lock)
        past.prune()
        assert past.files() == []
        if meanwhile == "new mail":
            Inbox(folder, key, manager).append(b'{"msg":"new"}\n', 0)
        elif meanwhile == "another reader":
            others.enter_context(lock(folder, key, manager, 0))
        return lock(folder, key, manager, bound_s)

    monkeypatch.setattr(reader, "hold_for_reading", overtaken)
    with ExitStack() as others:
        assert past.poll(U) == (["new"] if meanwhile == "new mail" else [])
    assert (f"{U}.lock" in past.files()) == (meanwhile != "nothing")


@pytest.mark.never_rerun
def test_a_lock_file_without_a_mailbox_goes_with_the_next_prune(past: Past) -> None:
    past.ended(U)
    past.prune()
    with past.folder.manager.hold(past.folder.inbox_lock(U), False, 0):
        assert past.files() == [f"{U}.lock"]
    past.prune()
    assert past.files() == []


def test_pages_reach_every_session(past: Past, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "PAGE", 3)
    monkeypatch.setattr(pruner, "BATCH", 2)
    monkeypatch.setattr(pruner, "PAGE_S", 0)
    for number in range(7):
        past.ended(str(UUID(int=number)))
    assert past.prune(apply=False)[0]["addresses"] == past.prune()[0]["mailboxes"] == 7


def test_the_registry_and_the_copies_are_not_read_for_each_batch(past: Past, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "BATCH", 1)
    monkeypatch.setattr(pruner, "PAGE_S", 60)
    past.client.ensure()
    for number in range(20):
        Path(past.client.folder.inbox(f"old{number}")).touch()
        Path(past.folder.inbox(str(UUID(int=number)))).touch()
    age(past.client.folder.root, past.folder.root)
    entries, read = Mock(wraps=past.client.entries), Mock(wraps=past.store.read)
    monkeypatch.setattr(past.client, "entries", entries)
    monkeypatch.setattr(past.store, "read", read)
    assert past.prune(apply=False)[0]["mailboxes"] == 40
    assert entries.call_count == 2 * len(pruner.KINDS)
    assert sum("crossings" in call.args[0] for call in read.call_args_list) == 1


def before_call(monkeypatch: pytest.MonkeyPatch, owner: object, name: str, action: Callable[[], object]) -> None:
    real = getattr(owner, name)

    def call(*given: object) -> object:
        monkeypatch.setattr(owner, name, real)
        action()
        return real(*given)

    monkeypatch.setattr(owner, name, call)


@pytest.mark.parametrize("step", ["examine", "drop"])
def test_a_session_that_is_resumed_meanwhile_stays(past: Past, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    message_id = past.ended(U)
    before_call(monkeypatch, removal if step == "examine" else past.instances, step, lambda: past.register(U))
    past.prune()
    assert past.index.line_of(past.index.find(message_id))
    assert past.send(V, U).waits == ""


@pytest.mark.never_rerun
def test_a_send_that_waits_for_the_lock_gets_a_new_mailbox(past: Past, monkeypatch: pytest.MonkeyPatch) -> None:
    past.ended(U)
    sent, is_waiting = [], threading.Event()
    sender = threading.Thread(target=lambda: sent.append(past.send(V, U, "late")))

    def send() -> None:
        before_call(monkeypatch, past.folder.manager, "hold", is_waiting.set)
        sender.start()
        assert is_waiting.wait(30)

    before_call(monkeypatch, past.instances, "drop", send)
    assert past.prune()[0]["mailboxes"] == 1
    sender.join()
    assert past.index.find(sent[0].message_id).number == 1
    assert past.poll(U) == ["late"]


class Killed(BaseException):
    pass


@pytest.mark.never_rerun
@pytest.mark.parametrize("resumes", [False, True])
@pytest.mark.parametrize("calls", range(4))
def test_a_kill_between_any_two_files_loses_nothing(
    past: Past, monkeypatch: pytest.MonkeyPatch, calls: int, resumes: bool
) -> None:
    past.ended(U)
    left = iter(range(calls))

    def mortal(real: Callable[..., None]) -> Callable[..., None]:
        def call(*paths: str) -> None:
            if next(left, None) is None:
                raise Killed
            real(*paths)

        return call

    with monkeypatch.context() as patch:
        patch.setattr(os, "rename", mortal(os.rename))
        patch.setattr(os, "unlink", mortal(os.unlink))
        with pytest.raises(Killed):
            past.prune()
    if resumes:
        past.register(U)
        past.send(V, U, "one")
        past.send(V, U, "two")
        assert past.poll(U)[-2:] == ["one", "two"]
    else:
        assert past.prune()[1] == []
        assert past.files() == []


def test_a_node_waits_for_a_prune_that_has_its_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tmp_path.chmod(0o700)
    path = str(tmp_path / "node.db")
    pruning, pauses = Store(path, is_brief=True), iter(range(5))
    monkeypatch.setattr(database.time, "sleep", lambda _: next(pauses, None) is None and pruning.close())
    Store(path).close()


@pytest.mark.slow
@pytest.mark.parametrize("node_runs", [True, False])
def test_the_command_clears_up_after_real_sessions(bench: Bench, node_runs: bool) -> None:
    def start(folder: str, conversation: str) -> Agent:
        agent = bench.agent(folder=folder)
        agent.hook("start", "claude", {"session_id": conversation}, CLAUDE_CODE_SESSION_ID=conversation)
        return agent

    def prune(*words: str) -> Any:
        status, out, errors = live.run("prune", "--ended", "--older", MOMENT, *words, CLAUDE_CODE_SESSION_ID=V)
        assert status == 0, errors
        return json.loads(out) if "--json" in words else out

    def remains() -> set[Path]:
        marks = (U, "killed-vm", f"-{killed.process.pid}-")
        return {path for path in bench.nodes.base.rglob("*") if any(mark in path.name for mark in marks)}

    live, killed = start("live", V), start("killed", U)
    for to in (U, "@killed-vm"):
        assert live.run("send", to, "hello", CLAUDE_CODE_SESSION_ID=V)[0] == 0
    assert killed.run("poll", CLAUDE_CODE_SESSION_ID=U)[0] == 0
    assert live.run("send", U, "unread", CLAUDE_CODE_SESSION_ID=V)[0] == 0
    killed.end()
    bench.agents.remove(killed)
    bench.node.end()
    document = bench.nodes.registry()
    document["agents"]["killed-vm"]["last_seen"] = "2020-01-01T00:00:00Z"
    next(bench.nodes.base.rglob("registry.json")).write_text(json.dumps(document))
    age(bench.nodes.base)
    if node_runs:
        bench.node = bench.nodes.serve()

    before = remains()
    assert U in prune()
    assert remains() == before
    found = prune("--yes", "--json")
    assert [(one["key"], one["unread"], one["removed"]) for one in found["mailboxes"]] == [(U, 1, False)]
    assert list(bench.nodes.registry()["agents"]) == ["live-vm"]
    # The node may be reading the mailbox, which delays its removal.
    until(lambda: f"{U}: 1 unread message removed" in prune("--yes", "--unread"))
    until(lambda: not remains())
    assert prune("--json") == {"done": False, "counts": {}, "mailboxes": []}

    if not node_runs:
        bench.node = bench.nodes.serve()
    assert json.loads(live.run("send", "--json", U, "hello", CLAUDE_CODE_SESSION_ID=V)[1])["error"] == "not_found"
    resumed = start("killed", U)
    assert live.run("send", U, "again", CLAUDE_CODE_SESSION_ID=V)[0] == 0
    assert "again" in resumed.run("poll", CLAUDE_CODE_SESSION_ID=U)[1]


def test_an_ended_session_is_found_by_its_project_and_stays_for_its_handles_unread_mail(bench: Bench) -> None:
    def hook(agent: Agent, event: str, conversation: str) -> None:
        agent.hook(event, "claude", {"session_id": conversation}, CLAUDE_CODE_SESSION_ID=conversation)

    def run(*words: str) -> str:
        status, out, errors = live.run(*words, CLAUDE_CODE_SESSION_ID=V)
        assert status == 0, errors
        return out

    live, ended = bench.agent(folder="live"), bench.agent(folder="paper")
    hook(live, "start", V)
    hook(ended, "start", U)
    run("send", "@paper-vm", "important")
    hook(ended, "end", U)
    ended.end()
    bench.agents.remove(ended)
    age(bench.nodes.base)
    assert run("recipients", "--name", "nobody") == "(none)\n"
    run("prune", "--ended", "--older", MOMENT, "--yes")
    (row,) = map(json.loads, run("recipients", "--name", "PAPER", "--json").splitlines())
    assert (row["address"].partition("@")[0], row["project"]) == (U, "paper")
    assert "  paper  " in run("recipients")
    run("prune", "--ended", "--older", MOMENT, "--yes", "--unread")
    assert run("recipients", "--name", "paper") == "(none)\n"


def test_the_node_forgets_an_old_session_but_keeps_its_mail(past: Past) -> None:
    past.ended(U, unread=1)
    past.mutes.add(U, "guard")
    past.instances._change(past.instances.sessions[U][0], seen=0.0)
    past.client.ensure()
    host, old = past.client.box.declared_host, "2020-01-01T00:00:00Z"
    entries = {
        "own": {"host": host, "slot": "a", "last_seen": old},
        "far": {"host": "far", "slot": "b", "last_seen": old},
        "foreign": {"host": host, "last_seen": old},
    }
    past.client.registry.update(lambda document: document["agents"].update(entries) or True, 5)
    selves = Path(past.client.folder.selves)
    running = f"{host}__sotbus-claude-{os.getpid()}-{start_ticks(os.getpid())}-0a.txt"
    for name in (running, f"{host}__sotbus-claude-{2**22}-5-0a.txt", "pinned.txt"):
        (selves / name).touch()
    age(selves)
    past.pruner.expire(86_400)
    assert (past.instances.knows(U), past.mutes.is_empty) == (False, True)
    assert set(past.client.entries()) == {"far", "foreign"}
    assert set(os.listdir(selves)) == {running, "pinned.txt"}
    assert past.poll(U) == ["unread"]
