"""Agents of sotbus and of sot-comm 0.7 in one project: neither takes, reads or removes the other's handle or mail."""

import json

import pytest
import trio
from support import sot07
from support.agent_world import Claude, conversation
from support.agents import NODE
from support.sot07.folder import stamp
from support.sot07.stop_hook import stop
from support.world import amend, entries, files, until

from sotbus import open_bus
from sotbus.client.session import former_hosts, join
from sotbus.client.session.mail import own_mailboxes
from sotbus.client.session.outbox import Outbox
from sotbus.client.session.spawn import Spawn
from sotbus.core.wake.decision import NotWoken
from sotbus.core.wake.foreign_rows import is_woken_by_sotd
from sotbus.errors import NotJoined, SlotTaken
from sotbus.folder.registry.entry import Entry

U, V = map(conversation, (1, 2))
ROW, H, FOLDER = "ws-proj-1a2b", "proj-vm", "projects/proj"


class Row:
    """A row of sot-comm's daemon in the project ``proj``, with the variables that the daemon gives its agent."""

    def __init__(self, world, row=ROW, socket=""):
        self.world, self.project = world, world.project("proj")
        self.self_file = world.home / "self" / f"vm__{row}.txt"
        self.variables = {"SOT_WORKSPACE_ID": row, "SOT_COMM_SELF_FILE": str(self.self_file)}
        self.variables |= {"SOT_SOCKET": socket} if socket else {}
        self.env = world.environ(self.variables)
        world.client("proj").ensure()

    def comm(self, *words):
        done = sot07.comm(self.env, self.project, *words)
        assert done.status == 0, done
        return done.out

    def their_stop(self):
        return stop(self.env, self.project, U)

    def our_hook(self, event, **given):
        given = json.dumps({"session_id": U, "cwd": str(self.project), **given}).encode()
        words, env = ("hook", event, "--harness", "claude"), {**self.variables, "CLAUDE_CODE_SESSION_ID": U}
        done = self.world.run(*words, cwd=self.project, env=env, stdin=given)
        assert done.returncode == 0, done
        return done.stdout

    def pin(self, name):
        self.self_file.write_text(f"{name}\nrepo=proj\nroot={self.project}\n")


@pytest.fixture
def row(world):
    return Row(world)


@pytest.fixture
def sotd(nodes):
    with sot07.Daemon(nodes.environ({"SOT07_ROWS": ROW})) as daemon:
        yield daemon


def send(world, to, text):
    sender = world.client("sender")
    join.join(sender)
    Outbox(sender).send(to, text)


def without_id(entry):
    return {name: value for name, value in entry.items() if name != "instance"}


@pytest.mark.parametrize(
    ("fields", "is_foreign"),
    [
        ({"workspace_id": ROW}, True),
        ({"workspace_id": ROW, "slot": "s", "instance": U}, True),
        ({"workspace_id": "ws-0123456789ab"}, True),
        ({"workspace_id": "ws-0123456789ab", "slot": "s"}, False),
        ({"workspace_id": "ws-0123456789ab", "instance": U}, False),
        ({"workspace_id": "ws-cafe-0123456", "slot": "s"}, True),
        ({"workspace_id": ""}, False),
        ({"workspace_id": 7}, False),
    ],
)
def test_an_entry_is_foreign_unless_a_node_gave_its_workspace_id(fields, is_foreign):
    assert Entry(fields).is_foreign_row is is_foreign


@pytest.mark.parametrize("host", ["vm", "far"])
def test_a_live_row_is_not_taken_or_removed_from_outside(world, row, host):
    row.comm("join")
    amend(world, H, host=host)
    theirs, ours = entries(world)[H], world.client("proj")
    for attempt in (
        lambda: join.join(ours, name=H),
        lambda: join.leave(ours, H),
        lambda: Spawn(ours, ours.project).announce(H),
    ):
        with pytest.raises(SlotTaken, match=ROW):
            attempt()
    assert join.join(ours).handle == f"{H}-2"
    join.leave(ours)
    assert entries(world) == {H: theirs}


@pytest.mark.quick
def test_repin_overrides_a_live_row_and_a_stale_one_needs_none(world, row):
    row.comm("join")
    refused = world.sotbus("proj", "leave", "--name", H)
    assert (refused.returncode, "--repin" in refused.stderr) == (3, True)
    assert world.sotbus("proj", "leave", "--name", H, "--repin").returncode == 0
    assert entries(world) == {}
    row.comm("join")
    assert join.join(world.client("proj"), name=H, repin=True).handle == H
    row.comm("join")
    amend(world, H, last_seen=stamp(601))
    assert join.join(world.client("proj")).handle == H


def test_a_program_cannot_open_the_bus_under_a_rows_handle(world, row, monkeypatch):
    row.comm("join")
    for name, value in world.environ().items():
        monkeypatch.setenv(name, value)

    async def enter():
        async with open_bus(H):
            pytest.fail("joined")

    with pytest.raises(SlotTaken, match=ROW):
        trio.run(enter)


@pytest.mark.parametrize("age_s", [0, 601], ids=["live", "stale"])
@pytest.mark.parametrize("self_file", ["own", "shared"])
def test_a_rows_mail_is_not_read_through_a_self_file_that_names_its_handle(world, row, self_file, age_s):
    reader = world.client("proj")
    if self_file == "own":
        join.join(reader)
    else:
        reader.environ = {}
        (world.home / "self" / "vm__nopane.txt").write_text(f"{H}\nrepo=proj\nroot={row.project}\n")
    row.comm("join")
    amend(world, H, last_seen=stamp(age_s))
    theirs = entries(world)[H]
    with pytest.raises(NotJoined, match=ROW):
        own_mailboxes(reader, adopt=True)
    if self_file == "own":
        assert join.leave(reader) == (H, join.LeaveOutcome.OTHERS_HANDLE)
    assert entries(world)[H] == theirs


def test_a_rows_inbox_is_pruned_only_from_inside(world, row):
    row.comm("join")
    line = {"from": "a", "to": H, "repo": "r", "msg": "old", "ts": stamp(2 * 86_400)}
    world.inbox(H).write_text(f"{json.dumps(line)}\n" * 3)
    world.client("proj").writer_gate.manager()
    row.comm("poll")
    before = world.inbox(H).read_bytes()
    assert ROW in json.loads(world.sotbus("proj", "prune", "--all", "--yes", "--json").stdout)[0]["skipped"]
    assert world.inbox(H).read_bytes() == before
    assert json.loads(world.sotbus("proj", "prune", "--yes", "--json", env=row.variables).stdout)[0]["done"]


def test_renaming_the_host_leaves_a_live_row_to_its_daemon(world, row):
    row.comm("join")
    before, client = files(world.home), world.client("proj")
    client.box.declared_host = "new"
    assert not list(former_hosts.move(world.folder, client.registry, client.box, str(world.base), "vm", 1))
    assert files(world.home) == before


@pytest.mark.never_rerun
def test_inside_a_row_each_stop_hook_holds_once_for_the_same_mail(world, row):
    row.comm("join")
    row.our_hook("start")
    for text in ("first", "second"):
        send(world, H, text)
        holds = [(bool(row.their_stop()), bool(row.our_hook("turn-end"))) for _ in range(3)]
        assert holds == [(True, True), (False, False), (False, False)]


def test_outside_a_row_the_stop_hooks_share_no_file_either(world, row):
    """sot-comm installs its hook for every session, and without a node our entry has no workspace ID to deter it."""
    row.variables = {"SOT_COMM_SELF_FILE": str(world.home / "self" / "private.txt")}
    row.env = world.environ(row.variables)
    row.our_hook("start")
    send(world, H, "mail")
    holds = [(bool(row.their_stop()), bool(row.our_hook("turn-end"))) for _ in range(2)]
    assert holds == [(True, True), (False, False)]


@pytest.mark.parametrize(
    ("is_first", "state"),
    [
        (False, "idle"),
        pytest.param(True, "working", marks=pytest.mark.slow),
        pytest.param(True, "blocked", marks=pytest.mark.slow),
    ],
    ids=["they join first", "we join first", "blocked"],
)
def test_inside_a_row_our_hooks_leave_what_sot_comm_wrote(world, row, is_first, state):
    if is_first:
        row.our_hook("start")
        row.our_hook("prompt")
    row.comm("join")
    send(world, H, "mail")
    assert row.their_stop()
    amend(world, H, state=state, status_at=stamp(5), stop_at=stamp(5), floor="user")
    theirs, saved = entries(world)[H], row.self_file.read_bytes()
    for event in ("prompt", "blocked", "tool", "turn-end", "turn-end", "turn-abort", "start"):
        row.our_hook(event)
        assert entries(world)[H] == theirs | {"instance": entries(world)[H]["instance"]}, event
    row.our_hook("end", reason="clear")
    row.our_hook("end", reason="prompt_input_exit")
    assert (entries(world)[H], row.self_file.read_bytes()) == (theirs, saved)
    assert [path.name for path in (world.home / "state").glob("*mail-*")] == [f"mail-{U}.tick"]


def test_in_an_entry_that_we_wrote_only_our_stop_mark_is_removed(world, row):
    row.our_hook("start")
    send(world, H, "mail")
    assert row.our_hook("turn-end")
    assert "stop_at" in entries(world)[H]
    row.our_hook("turn-end")
    assert "stop_at" not in entries(world)[H]
    amend(world, H, stop_at=stamp(5))
    row.our_hook("turn-end")
    assert "stop_at" in entries(world)[H]


@pytest.mark.parametrize("is_pinned", [False, True])
def test_at_exit_a_self_file_is_removed_only_if_our_hook_made_it(world, row, is_pinned):
    if is_pinned:
        row.pin("named")
    assert f"You are {'named' if is_pinned else H} " in row.our_hook("start")
    row.our_hook("end", reason="other")
    assert (entries(world), row.self_file.exists()) == ({}, is_pinned)


def test_our_start_hook_keeps_the_entry_that_reserves_a_rows_handle(world, row):
    row.pin(H)
    amend(world, H, host="vm", workspace_id="", root=str(row.project), status="spawning", nonce="1", last_seen=stamp())
    reserved = entries(world)[H]
    assert f"You are {H} " in row.our_hook("start")
    assert without_id(entries(world)[H]) == reserved


@pytest.mark.parametrize("has_moved", [False, True], ids=["no self file", "another row has the handle"])
def test_our_hooks_wait_for_sot_comms_join_where_theirs_would_replace_its_files(world, row, has_moved):
    row.comm("join")
    if has_moved:
        Row(world, "ws-other-3c4d").comm("join")
    else:
        row.self_file.unlink()
    before = entries(world), files(world.home / "self")
    assert row.our_hook("start") == ""
    assert (entries(world), files(world.home / "self")) == before
    row.comm("join")
    send(world, H, "mail")
    assert row.our_hook("turn-end")


def start_inside(desk, row, name):
    """Start an agent with both programs' hooks in a row: our start hook runs before its first prompt joins."""
    inside = Claude(desk, desk.agent("claude", FOLDER), name)
    inside.extra, inside.lost = row.variables, {"wait"}
    inside.start()
    row.comm("join")
    inside.begin_turn()
    return inside


def test_agents_of_both_programs_keep_their_own_handles_and_mail(desk):
    nodes = desk.nodes
    row = Row(nodes)
    row.comm("join")
    ours = desk.claude(U, FOLDER, lost=("wait",))
    assert (desk.send(f"@{H}", "theirs"), desk.send(f"@{H}-2", "ours")) == ("delivered", "delivered")
    assert ours.poll() == ["ours"]
    assert sot07.comm(nodes.environ(), row.project, "poll").status == 1  # the shared self file names our handle
    with nodes.wire() as wire:
        assert wire.greet().ask("agent.join", {"workspace_id": "", "handle": H})["code"] == "held_by_row"
    ours.exit()
    assert set(entries(nodes)) == {H, "sender"}
    assert row.comm("poll").endswith("] theirs\n")


@pytest.mark.slow
def test_an_agent_with_both_hooks_leaves_our_handle_and_can_be_asked(desk, sotd):
    row, ours = Row(desk.nodes, socket=sotd.path), desk.claude(U, FOLDER, lost=("wait",))
    inside = start_inside(desk, row, V)
    assert sotd.rows == {ROW: f"{H}-2"}
    assert (ours.whoami()["handle"], inside.whoami()["handle"]) == (H, f"{H}-2")
    assert desk.send(f"{H}-2@{NODE}", "question") == "delivered"
    question = json.loads(inside.run("poll", "--json")[1])
    assert inside.run("reply", question["sotbus"]["id"], "answer")[0] == 0
    assert json.loads(desk.sender.run("poll", "--json")[1])["from"] == f"{H}-2"
    inside.clear(conversation(3))
    desk.send(f"@{H}-2", "after /clear")
    assert inside.poll() == ["after /clear"]
    inside.exit()
    assert "instance" not in entries(desk.nodes)[f"{H}-2"]
    resumed = desk.claude(V, FOLDER, lost=("wait",))
    assert (resumed.whoami()["handle"], resumed.whoami()["id"]) == (f"{H}-3", V)


@pytest.mark.slow
def test_an_agent_whose_handle_a_row_took_is_told_and_leaves_that_mail(desk):
    """A row's join takes its project's handle from anybody, if our start hook has not chosen one for it."""
    nodes = desk.nodes
    row, ours = Row(nodes), desk.claude(U, FOLDER)
    row.comm("join")
    assert desk.sender.run("recipients")[0] == 0  # renews the node's snapshot, which a wake may reuse
    desk.send(f"@{H}", "theirs")
    until(lambda: H not in nodes.state()["rows"])
    assert ROW in ours.run("poll")[2]
    assert ROW in ours.run("doctor")[1]
    told = ours.end_turn()
    assert (ROW in told, "sotbus join" in told, "theirs" in told, ours.end_turn()) == (True, True, False, "")
    assert not ours.take_wake()
    assert f"@{H}-2" in ours.run("join")[1]
    ours.exit()
    assert entries(nodes)[H]["workspace_id"] == ROW
    assert row.comm("poll").endswith("] theirs\n")


def test_a_command_inside_a_row_finds_the_node_although_sot_socket_names_sotd(desk, sotd):
    words = ("recipients", "--json")
    assert '"sender"' in desk.sender.run(*words, SOT_SOCKET=sotd.path)[1]
    assert desk.sender.run(*words, SOT_SOCKET=str(desk.nodes.runtime / "other.sock"))[0] == 1
    assert json.loads(desk.sender.run("node", "--json", SOT_SOCKET=sotd.path)[1])["socket"] == str(desk.nodes.socket)


@pytest.mark.slow
def test_an_agent_in_a_row_is_woken_only_for_mail_that_no_running_sotd_watches(desk, monkeypatch):
    nodes = desk.nodes
    with sot07.Daemon(nodes.environ({"SOT07_ROWS": ROW})) as daemon:
        row, environ = Row(nodes, socket=daemon.path), nodes.environ
        with monkeypatch.context() as patch:  # the node reads the variables with which the agent was started
            patch.setattr(nodes, "environ", lambda more=None: environ({**row.variables, **(more or {})}))
            inside = start_inside(desk, row, U)
        inside.lost.clear()
        inside.end_turn()

        def expect_no_wake(text):
            inside.watch()
            desk.send(f"@{H}", text)
            until(lambda: nodes.state()["not_woken"].get(U) == NotWoken.LEFT_TO_SOTD)
            assert not inside.take_wake()

        expect_no_wake("theirs")
        desk.send(U, "ours")
        inside.expect_wake()
        expect_no_wake("theirs, after ours")
    inside.expect_wake()


@pytest.mark.parametrize(("harness", "is_woken"), [("claude", True), ("codex", False), ("pi", False)])
def test_sotd_wakes_only_claude_code(sotd, harness, is_woken):
    assert is_woken_by_sotd(harness, Entry({"workspace_id": ROW}), {"SOT_SOCKET": sotd.path}) is is_woken
