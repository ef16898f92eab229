"""The round trip of ``doctor --probe`` finds a broken node, and leaves nothing behind however it ends."""

import json
import signal
import sqlite3
import sys
from contextlib import closing

import pytest
from support import fork_server
from support.world import ENTRY, files, until

PRELUDE = f"""
import os, signal, sys
sys.path.insert(0, {str(ENTRY.parent)!r})
import sotbus_command
sotbus_command.use_test_machine()
from sotbus.admin.doctor.prove import probe, round_trip
probe.run = lambda place: (check for check in ())  # the lock proofs take seconds
"""
MAIN = "\nsys.exit(sotbus_command.main())\n"

SIGNALLED = """
expect = round_trip._ProbeSession.expect
def signalled(*arguments):
    os.kill(os.getpid(), {number})
    expect(*arguments)
round_trip._ProbeSession.expect = signalled
signal.signal(signal.SIGINT, signal.default_int_handler)
"""


def program(nodes, patch=""):
    """Return a sotbus command that runs ``patch`` first."""
    path = nodes.base / f"program-{abs(hash(patch))}.py"
    path.write_text(PRELUDE + patch + MAIN)
    return sys.executable, str(path)


def run(nodes, patch="", env=None):
    command = [*program(nodes, patch), "doctor", "--probe", "--json"]
    return fork_server.run(command, env=nodes.environ(env), cwd=nodes.base, capture_output=True, check=False)


def probed(nodes, patch="", env=None):
    done = run(nodes, patch, env)
    rows = json.loads(done.stdout)
    assert done.returncode == any(row["status"] == "fault" for row in rows)
    assert rows[-1]["name"] == "probe-mail"
    return rows[-1]


def traces(nodes):
    """Return every mail file, session record, database row, recipient and failure."""
    state, rows = nodes.base / "state/sotbus", []
    for path in state.glob("*.db"):
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
            tables = [name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
            for table in sorted(set(tables) - {"scanned", "stalls"}):
                rows += [(table, row[0]) for row in database.execute(f"SELECT * FROM {table}")]
    lines = nodes.command("recipients", "--status", "all", "--json").stdout.splitlines()
    listed = [line for line in lines if '"human@' not in line]  # its time is that of the node's start
    with nodes.wire() as wire:
        events = wire.greet().ask("sotbus.overview", {})["events"]
    names = [str(path) for path in nodes.home.rglob("*") if "open-work" not in path.name]
    return sorted(rows), sorted(files(state / "mail")), sorted(names), listed, events


def assert_nothing_left(nodes, before):
    assert traces(nodes) == before
    until(lambda: not (nodes.home / "state/open-work.vm").exists())  # the node updates this summary on a timer


@pytest.fixture
def box(nodes):
    assert nodes.command("init").returncode == 0
    return nodes


@pytest.mark.quick
def test_the_round_trip_leaves_nothing_and_wakes_nobody(box):
    woken = box.base / "woken"
    (waker := box.base / "waker").write_text(f"#!/bin/sh\ntouch {woken}\n")
    waker.chmod(0o755)
    (box.config / "sotbus/vm.toml").write_text(f'[wake]\ncommand = "{waker}"\n')
    box.serve()
    before = traces(box)
    assert probed(box)["status"] == "ok"
    assert box.state()["filings"] == {"filed": 2}
    assert_nothing_left(box, before)
    assert (box.state()["woken"], box.state()["not_woken"], woken.exists()) == ({}, {}, False)


@pytest.mark.slow
def test_the_index_does_not_bring_the_mailboxes_back(box):
    box.node_program = program(box, "from sotbus.node import upkeep\nupkeep.SAVED_EVERY_S = 0.01")
    box.serve()
    before = traces(box)
    assert probed(box)["status"] == "ok"
    assert_nothing_left(box, before)


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_own_process", [False, True])
def test_the_callers_identity_and_unread_mail_are_untouched(box, is_own_process):
    box.serve()
    script = f"""
from sotbus.cli.context import open_client
from sotbus.cli.doctor import place_here
from sotbus.client.session import autostart, mail, register
from sotbus.machine.processes import start_ticks
from sotbus.wire.operations import SendRequest
client = open_client()
if {is_own_process}:
    client.session.process = client.session.identify(os.getpid(), start_ticks(os.getpid()))
register.join(client, name="me")
address, node = register.register_session(client), autostart.make_node_client(client)
node.call(SendRequest(address, "mine"))
before = client.registry.agents()["me"]["instance"], node.recipients(status="all")
assert round_trip.run(place_here()).status == "ok"
assert (client.registry.agents()["me"]["instance"], node.recipients(status="all")) == before
assert b"mine" in b"".join(mail.in_order(mail.own_mailboxes(client).read(print)))
node.call(SendRequest(address, "still me"))
sys.exit()
"""
    done = run(box, script)
    assert done.returncode == 0, done.stderr.decode()


def test_a_peer_that_is_down_does_not_matter(box):
    (box.config / "sotbus/vm.toml").write_text('plugins = ["filesystem", "zmq"]\n')
    assert box.command("keys", "new").returncode == 0
    assert box.command("keys", "trust", "ann.far", "0" * 40, "--allow", "send,reply,list").returncode == 0
    box.serve()
    assert [link["up"] for link in box.state()["links"]] == [False]
    assert probed(box)["status"] == "ok"


def test_without_a_node_it_is_skipped_and_starts_none(box):
    assert probed(box)["status"] == "skipped"
    assert not box.socket.exists()


@pytest.mark.slow_variants
def test_a_node_of_another_release_gets_no_sessions(box):
    box.node_program = program(box, "from sotbus.node.handlers import table\ntable.__version__ = '0.0.1'")
    box.serve()
    before, row = traces(box), probed(box)
    assert (row["status"], "restart" in row["text"]) == ("skipped", True)
    assert_nothing_left(box, before)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "bug"),
    [
        ("register", "from sotbus.wire import results\nresults.Registered = lambda **_: {'id': 7}"),
        ("send", "from sotbus.state.values import Dispatch\nDispatch.result = lambda *_: {'id': 7}"),
        (
            "reply",
            "from sotbus.errors import FilingFailed\nfrom sotbus.core.send.resolving import Resolver\n"
            "def fail(*_):\n    raise FilingFailed('a bug')\nResolver._resolve_reply = fail",
        ),
        (
            "read",
            "from sotbus.core.send.deliveries import Deliveries\n"
            "async def lose(_, new, sent, quota):\n    return sent\nDeliveries.deliver = lose",
        ),
    ],
)
def test_a_bug_in_the_node_is_a_fault_and_leaves_nothing(box, step, bug):
    box.node_program = program(box, bug)
    box.serve()
    before, row = traces(box), probed(box)
    assert (row["status"], f"could not {step}" in row["text"], bool(row["remedy"])) == ("fault", True, True)
    assert_nothing_left(box, before)


@pytest.mark.slow_variants
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_doctor_after_the_sessions_are_removed(box, number):
    box.serve()
    before, done = traces(box), run(box, SIGNALLED.format(number=int(number)))
    assert done.returncode in (128 + number, -number)
    assert_nothing_left(box, before)


@pytest.mark.slow
def test_the_node_removes_the_sessions_of_a_killed_doctor(box):
    node = box.serve()
    before = traces(box)
    assert run(box, SIGNALLED.format(number=int(signal.SIGKILL))).returncode == -signal.SIGKILL
    assert traces(box) != before
    node.end()
    box.serve()
    until(lambda: traces(box) == before)
    assert_nothing_left(box, before)


@pytest.mark.slow
def test_a_real_session_with_the_probes_label_keeps_its_mail(box):
    box.serve()
    address = box.command("register", "--label", "sotbus:probe").stdout.strip()
    assert box.command("send", address, "keep this").returncode == 0
    assert box.command("release").returncode == 0
    assert probed(box)["status"] == "ok"
    assert "keep this" in (box.base / f"state/sotbus/mail/instance/{address.partition('@')[0]}.jsonl").read_text()
