"""The watcher of a conversation that ``/clear`` has replaced must not bring that conversation back."""

import json
import sys

import pytest
from support.agent_world import conversation
from support.scripts import SOTBUS_MAIN
from support.world import until

from sotbus.client.session import record as records
from sotbus.plugin.defaults import shared_files

OLD, NEW = map(conversation, (1, 2))


def read_record(desk):
    (path,) = desk.nodes.base.rglob("sessions/*/current/*claude*.json")
    return records.read(shared_files, str(path))


def has_exited(ended):
    return ended.exists() and ended.read_text()


def clear_until_start_hook(desk):
    """Return a session whose new conversation has a watcher, but has not run its start hook."""
    session = desk.claude(OLD, lost=["wait"])
    session.lost = {"start"}
    session.clear(NEW)
    until(lambda: desk.nodes.state()["watchers"])
    session.lost = set()
    return session


def start_watcher(session, patch):
    """Start the old conversation's watcher after a line of Python, and return the file that gets its exit status."""
    ended = session.desk.nodes.base / "ended"
    source = f"import time\nfrom sotbus.agents.hook import watcher\n{patch}\n{SOTBUS_MAIN}"
    words = (sys.executable, "-c", source, "hook", "wait", "--harness", "claude")
    session.agent.leave_command(ended, ended.with_suffix(".err"), *words, stdin=json.dumps({"session_id": OLD}))
    session.watchers.append(ended)
    return ended


@pytest.mark.quick
def test_a_late_watcher_of_the_cleared_conversation_changes_nothing(desk):
    session = clear_until_start_hook(desk)
    watcher = read_record(desk).hooks.watcher
    ended = start_watcher(session, "watcher.RESUME_WAIT_S = 0")
    until(lambda: has_exited(ended) or read_record(desk).instance == OLD)

    session.hook("start", source="clear")

    record = read_record(desk)
    assert (record.instance, record.lineage.follows, record.hooks.watcher) == (NEW, [OLD], watcher)
    desk.send(NEW, "hello")
    session.expect_wake()


def test_a_resumed_conversation_keeps_a_watcher_that_starts_before_its_start_hook(desk):
    session = clear_until_start_hook(desk)
    session.hook("start", source="clear")
    replaced = session.watchers.pop()

    session.conversation = OLD
    waits = desk.nodes.base / "waits"
    start_watcher(session, f"sleep = time.sleep; time.sleep = lambda s: open({str(waits)!r}, 'w').close() or sleep(s)")
    until(waits.exists)
    session.hook("start", source="resume")

    until(lambda: has_exited(replaced))
    assert desk.send(OLD, "hello") == "delivered"
    session.expect_wake()
