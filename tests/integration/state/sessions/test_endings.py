"""How the node finds out that an agent's session has ended, and in which way."""

import json

import pytest
from support.instances import U
from support.records import update_record

from sotbus.client.session import record as records
from sotbus.client.session.client import Client
from sotbus.client.session.spawn import Spawned
from sotbus.client.session.status import EndingKind
from sotbus.comm import Box, Folder
from sotbus.folder.settings import Settings
from sotbus.machine.process_watch import Processes
from sotbus.node.state import open_mailboxes
from sotbus.plugin.defaults import shared_files
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.sessions.endings import Endings
from sotbus.state.sessions.hand_over import HandOver
from sotbus.state.sessions.reconciler import Reconciler
from sotbus.state.sessions.subagents import Children
from sotbus.state.sessions.successors import Successors

pytestmark = pytest.mark.quick


OTHER = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"


class Watch:
    """A node's endings, and one agent's record."""

    def __init__(self, node, folder):
        self.node, self.folder = node, folder
        self.client = Client(Folder(str(folder)), Box.here({}), {}, Settings(), notify=print)
        self.records = records.Records(self.client.folder, self.client.box)
        self.start_node()

    def start_node(self):
        node = self.node
        node.restart()
        children, successors = Children(node.instances, node.store, node.clock), Successors(node.instances, node.store)
        targets = open_mailboxes(str(self.folder), node.store, self.client.settings, UnreadLimit(1, 1))
        hand_over = HandOver(self.client, targets, children)
        self.reconciler = Reconciler(self.client, node.instances, children, hand_over, successors)
        self.endings = Endings(node.instances, self.reconciler, successors, node.store, node.clock)
        self.endings.load()

    def start_agent(self, harness="claude", **fields):
        self.process = self.node.join(harness=harness).process
        self.record = record = records.Record()
        record.process = self.process
        self.key = f"{harness}-{record.process.pid}-{record.process.start}"
        started = {"instance": U, "conversation": U, "since": self.node.clock(), "activity": "idle", "folder": "/api"}
        self.write(harness=harness, **started | fields)
        records.write(shared_files, self.records.path_of_id(U), record)

    def write(self, **fields):
        update_record(self.record, **fields)
        records.write(shared_files, self.records.path(self.key), self.record)

    def kill(self):
        self.node.end(self.process)

    def look(self):
        self.reconciler.sync(self.key)
        self.endings.update()
        ending = self.endings.get(self.node.instances.with_id(U)[-1])
        self.at = ending and ending.at
        return ending and (ending.how, ending.was_in_turn, ending.was_woken)


@pytest.fixture
def watch(instance_node, tmp_path):
    return Watch(instance_node, tmp_path)


@pytest.mark.parametrize(
    ("harness", "last", "expected"),
    [
        ("claude", {"woken": True}, (EndingKind.DIED, False, False)),
        ("claude", {"activity": "blocked"}, (EndingKind.DIED, True, False)),
        ("claude", {"activity": "working", "woken": True, "ended": True}, (EndingKind.ENDED, True, True)),
        ("claude", {"activity": "working", "ended": True, "closed": True}, (EndingKind.CLOSED, False, False)),
        ("claude", {"activity": "working", "ended": True, "interactive": False}, (EndingKind.CLOSED, False, False)),
        ("claude", {"activity": "working", "interactive": False}, (EndingKind.DIED, True, False)),
        ("claude", {"activity": ""}, (EndingKind.ENDED, False, False)),
        ("antigravity", {}, (EndingKind.ENDED, False, False)),
    ],
)
def test_the_last_record_shows_how_a_session_ended(watch, harness, last, expected):
    watch.start_agent(harness)
    assert watch.look() is None
    watch.write(**last)
    watch.kill()
    assert watch.look() == expected


def test_an_ending_outlives_the_node_and_the_record_until_a_resume(watch):
    watch.start_agent()
    watch.look()
    watch.write(activity="working")
    watch.kill()
    watch.records.remove_old()  # as another session's start hook does
    assert not records.paths_in(watch.records.current)
    watch.start_node()
    assert watch.look() == (EndingKind.DIED, True, False)
    at, watch.node.clock.now = watch.at, watch.at + 100
    watch.start_node()
    assert (watch.look(), watch.at) == ((EndingKind.DIED, True, False), at)
    watch.start_agent()
    assert watch.look() is None


def test_a_reboot_is_a_death(watch):
    watch.start_agent(activity="working")
    watch.look()
    watch.node.processes = Processes(watch.client.box)
    watch.node.processes.boot = "the next boot"
    watch.start_node()
    assert watch.look() == (EndingKind.DIED, True, False)


@pytest.mark.parametrize(("folder", "expected"), [("", None), ("/api", (EndingKind.DIED, True, False))])
def test_a_death_that_no_node_watched_counts_unless_it_preceded_the_upgrade(watch, folder, expected):
    watch.start_agent(activity="working", folder=folder)
    watch.kill()
    watch.start_node()
    assert watch.look() == expected


def test_a_conversation_that_its_process_has_left_was_closed(watch):
    watch.start_agent(activity="working")
    watch.look()
    watch.node.join(OTHER, process=watch.process)
    watch.write(instance=OTHER, conversation=OTHER)
    assert watch.look() == (EndingKind.CLOSED, False, False)


def said(role, text):
    return {"type": role, "message": {"content": [{"type": "text", "text": text}]}}


ESC = said("user", "[Request interrupted by user]")


@pytest.mark.parametrize(
    ("harness", "rows", "status", "was_in_turn"),
    [
        ("claude", [said("user", "go")], "idle", False),
        ("claude", [ESC], "busy", True),
        ("claude", [said("user", "[Request interrupted by user for tool use]"), {"type": "system"}], "", False),
        ("claude", [ESC, {"type": "user", "message": {"content": "go"}}], "", True),
        ("codex", [{"type": "event_msg", "payload": {"type": "turn_aborted"}}], "", False),
    ],
)
def test_the_agents_own_files_show_whether_esc_ended_the_turn(watch, tmp_path, harness, rows, status, was_in_turn):
    transcript = tmp_path / f"config/projects/api/{U}.jsonl"
    transcript.parent.mkdir(parents=True)
    transcript.write_text("".join(json.dumps(row) + "\n" for row in rows))
    watch.start_agent(harness, activity="working", transcript=str(transcript))
    if status:
        (tmp_path / "config/sessions").mkdir()
        (tmp_path / f"config/sessions/{watch.process.pid}.json").write_text(
            json.dumps({"sessionId": U, "status": status})
        )
    watch.kill()
    assert watch.look() == (EndingKind.DIED, was_in_turn, False)


def test_a_later_holder_of_its_handle_leaves_a_session_only_its_id(watch):
    watch.start_agent(handle="api")
    watch.look()
    watch.kill()
    watch.look()
    (dead,) = watch.node.instances.with_id(U)
    assert (watch.endings.can_resume(dead), watch.endings.has_lost_name(dead)) == (True, False)
    watch.node.join(OTHER, handle="api")
    watch.look()
    assert watch.endings.has_lost_name(dead)


def test_despawn_turns_a_death_into_a_closing(watch):
    watch.start_agent(activity="working")
    watch.kill()
    watch.look()
    assert watch.endings.cut_short() == {U}
    spawned = {"host": watch.client.box.declared_host, "pid": 0, "start": "", "slot": watch.key, "self_file": ""}
    (watch.folder / "state/spawned-api").write_text(json.dumps(spawned))
    Spawned(watch.client, "api").note_closed()
    assert (watch.look()[0], watch.endings.cut_short()) == (EndingKind.CLOSED, set())


def test_the_ending_of_a_pruned_session_is_removed(watch):
    watch.start_agent()
    watch.kill()
    assert watch.look()[0] == EndingKind.DIED
    watch.node.instances.drop(watch.node.instances.with_id(U))
    watch.endings.update()
    assert watch.node.store.read("SELECT * FROM endings") == []
