"""A registry entry's fields, and the rules for whether its session is alive and who owns it."""

import copy
import os
import pickle
import time

import pytest

from sotbus.comm import Box
from sotbus.folder.registry.entry import Entry
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import ProcessId, start_ticks
from sotbus.wire.message import stamp

RUNNING = {"host": "vm", "pid": 7, "start": 70, "pidns": "1"}
EXITED = RUNNING | {"start": 71}
SHARED = {"host": "vm", "shared_pid": 7, "shared_start": 70, "pidns": "1", "conversation": "c"}
PROCESS, OTHER_PROCESS = ProcessId(7, 70, "1", "boot"), ProcessId(8, 80, "1", "boot")


class Observer:
    host = "vm"

    def __init__(self, pidns="1"):
        self.pidns = pidns

    def is_alive(self, pid, start):
        return (pid, start) == (7, 70)

    def is_alive_elsewhere(self, process):
        return None


def test_values_that_are_not_objects_are_not_entries():
    agents = {"null": None, "five": 5, "list": [], "empty": {}}
    assert [Entry.find(agents, name) for name in ("null", "five", "list", "missing")] == [None] * 4
    assert [handle for handle, _ in Entry.items(agents)] == ["empty"]
    assert Entry.find_or_empty(agents, "five").host == ""


def test_a_field_of_the_wrong_type_reads_as_empty():
    entry = Entry({"host": "vm", "root": 5, "repo": None, "pidns": 1})
    assert (entry.host, entry.root, entry.repo, entry.pidns, entry.state) == ("vm", "", "", "", "")


def test_changes_reach_the_document_and_keep_unknown_fields():
    agents = {"a": {"future": [1], "state": "idle", "slot": "s"}}
    entry = Entry.find(agents, "a")
    entry.state = "working"
    entry.remove("slot", "pid")
    assert agents == {"a": {"future": [1], "state": "working"}}


@pytest.mark.parametrize(
    "change",
    [{"pid": "7"}, {"pid": True}, {"pid": 0}, {"start": None}, {"start": 70.0}, {"start": "x"}, {"start": "9" * 5000}],
)
def test_a_malformed_process_is_ignored(change):
    assert Entry(RUNNING | change).process is None


@pytest.mark.parametrize(
    ("fields", "own_pidns", "alive", "held_if_fresh", "held_if_stale"),
    [
        pytest.param(RUNNING, "1", True, True, True, id="running"),
        pytest.param(EXITED, "1", False, False, False, id="exited"),
        pytest.param(SHARED, "1", True, True, True, id="shared process"),
        pytest.param(SHARED | {"shared_start": 71}, "1", False, False, False, id="shared process exited"),
        pytest.param(RUNNING | {"start": "70"}, "1", True, True, True, id="start tick as text"),
        pytest.param(RUNNING | {"host": "VM"}, "1", True, True, True, id="host in another case"),
        pytest.param(RUNNING | {"host": "far"}, "1", None, False, False, id="another host"),
        pytest.param(RUNNING, "2", None, True, False, id="same numbers in another namespace"),
        pytest.param(EXITED, "2", None, True, False, id="another namespace"),
        pytest.param(RUNNING | {"pidns": None}, "1", True, True, True, id="entry without namespace, found"),
        pytest.param(EXITED | {"pidns": None}, "1", None, True, False, id="entry without namespace, not found"),
        pytest.param(RUNNING, "", True, True, True, id="observer without namespace, found"),
        pytest.param(EXITED, "", None, True, False, id="observer without namespace, not found"),
        pytest.param(EXITED | {"pidns": None}, "", False, False, False, id="system without namespaces"),
        pytest.param({"host": "vm", "conversation": "c"}, "1", None, True, False, id="conversation in a sandbox"),
        pytest.param({"host": "vm", "status": "spawning", "slot": "s"}, "1", None, True, False, id="spawning"),
        pytest.param({"host": "vm", "status": "spawning"}, "1", None, False, False, id="spawned by sot-comm"),
        pytest.param({"host": "vm"}, "1", None, False, False, id="joined by sot-comm"),
    ],
)
def test_liveness(fields, own_pidns, alive, held_if_fresh, held_if_stale):
    observer = Observer(own_pidns)
    assert Entry(fields).is_alive(observer) is alive
    assert Entry(fields | {"last_seen": stamp(time.time())}).may_be_alive(observer) is held_if_fresh
    assert Entry(fields | {"last_seen": stamp(0)}).may_be_alive(observer) is held_if_stale


def test_the_nodes_process_table_is_an_observer():
    processes = Processes(Box("vm", "vm", None, None))
    fields = {"host": "vm", "pid": os.getpid(), "start": int(start_ticks(os.getpid())), "pidns": processes.pidns}
    assert Entry(fields).is_alive(processes) is True
    assert Entry(fields | {"start": fields["start"] + 1}).is_alive(processes) is False


@pytest.mark.parametrize(
    ("fields", "session", "expected"),
    [
        pytest.param(EXITED | {"slot": "s"}, {"slot": "s", "process": PROCESS}, True, id="same slot"),
        pytest.param(RUNNING | {"slot": "t"}, {"slot": "s", "process": PROCESS}, False, id="another project"),
        pytest.param(RUNNING, {"slot": "s", "process": PROCESS}, True, id="no slot, same process"),
        pytest.param(RUNNING, {"process": OTHER_PROCESS}, False, id="another process"),
        pytest.param(EXITED | {"instance": "i"}, {"instance": "i", "process": PROCESS}, True, id="resumed"),
        pytest.param(RUNNING | {"instance": "j"}, {"instance": "i", "process": PROCESS}, True, id="cleared"),
        pytest.param(RUNNING | {"instance": "j"}, {"instance": "i"}, False, id="another ID"),
        pytest.param(SHARED, {"process": PROCESS, "conversation": "c"}, True, id="same conversation"),
        pytest.param(SHARED, {"process": PROCESS, "conversation": "d"}, False, id="another conversation"),
        pytest.param(SHARED, {"process": OTHER_PROCESS}, None, id="shared process alone"),
        pytest.param({"host": "vm"}, {"slot": "s", "instance": "i", "process": PROCESS}, None, id="sot-comm's entry"),
    ],
)
def test_ownership(fields, session, expected):
    assert Entry(fields).belongs_to(**session) is expected


def test_a_process_id_can_be_copied_and_pickled():
    assert copy.deepcopy(PROCESS).boot == pickle.loads(pickle.dumps(PROCESS)).boot == "boot"
