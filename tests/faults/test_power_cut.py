"""Power cuts on real file systems. XFS empties a file that was renamed before its data was synced."""

import re
import signal
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
from support.node_world import NodeWorld
from support.paths import TESTS
from support.world import WAIT_S

from sotbus.client.session import record as records
from sotbus.plugin.defaults import shared_files
from sotbus.wire.activity import Activity

pytestmark = [pytest.mark.faults, pytest.mark.never_rerun]

PROGRAM = """
import sys, threading
from support.sotbus_command import use_test_machine
from sotbus.sync import open_bus

def handle(request):
    print(request.text, flush=True)
    if request.text in requests:
        threading.Event().wait()
    return request.text

use_test_machine()
name, *requests = sys.argv[1:]
with open_bus(name) as bus:
    if name == "stage":
        print("ready", flush=True)
        bus.serve(handle, workers=1 + len(requests))
    for text in requests:
        assert bus.ask("stage", text).text == text
"""
"""A client that asks these requests, or the service ``stage``, which never finishes them."""


@pytest.fixture
def box(loop_disk):
    with closing(NodeWorld(loop_disk.mount)) as world:
        yield world


@pytest.fixture(params=[True, False], ids=["journal written", "journal lost"])
def cut_power(request, loop_disk):
    def cut():
        if request.param:
            loop_disk.commit_journal()
        loop_disk.cut_power()

    return cut


@contextmanager
def running(box, name, *requests):
    command = [sys.executable, "-c", PROGRAM, name, *requests]
    environ = box.environ({"PYTHONPATH": str(TESTS)})
    with subprocess.Popen(command, env=environ, cwd=box.project(name), stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program
        finally:
            program.kill()


def ask(box, *requests):
    with running(box, "client", *requests) as client:
        assert client.wait(WAIT_S) == 0


@pytest.mark.parametrize("unfinished", [[], ["long"]], ids=["cursor", "record"])
def test_a_service_repeats_only_its_last_requests_and_loses_none(box, loop_disk, cut_power, unfinished):
    node = box.serve()
    with running(box, "stage", *unfinished) as service:
        assert service.stdout.readline() == "ready\n"
        for text in unfinished:
            assert box.command("send", "--from", "cron", "stage", text).returncode == 0
        ask(box, *map(str, range(1, 41)))
        loop_disk.sync()
        ask(box, "41", "42")
    assert box.command("send", "--from", "cron", "stage", "43").returncode == 0
    node.end(signal.SIGKILL)
    cut_power()

    box.serve()
    with running(box, "stage") as service:
        assert service.stdout.readline() == "ready\n"
        ask(box, "44")
        service.kill()
        handled = service.stdout.read().split()
    assert handled[-2:] == ["43", "44"]
    assert set(handled[:-2]) - {"41", "42"} == set(unfinished)


def test_poll_repeats_only_the_last_mail_and_loses_none(box, loop_disk, cut_power):
    def send(text):
        assert box.sotbus("a", "send", "@b", text).returncode == 0

    def poll():
        polled = box.sotbus("b", "poll")
        assert polled.returncode == 0, polled.stderr
        return re.findall(r"mail-(\w+)", polled.stdout)

    for name in "ab":
        assert box.sotbus(name, "join", "--name", name).returncode == 0
    for number in range(1, 41):
        send(f"mail-{number}")
    assert len(poll()) == 40
    loop_disk.sync()
    for last in ("41", "42"):
        send(f"mail-{last}")
        assert poll() == [last]
    send("mail-unread")
    cut_power()
    assert poll() in (["unread"], ["42", "unread"], ["41", "42", "unread"])


def test_a_record_still_tells_that_its_agent_was_in_a_turn(loop_disk):
    path = str(loop_disk.mount / "record.json")
    record = records.Record()
    record.harness = "claude"
    records.write(shared_files, path, record)
    loop_disk.sync()
    record.turn.activity = Activity.WORKING
    records.write(shared_files, path, record)
    loop_disk.commit_journal()
    loop_disk.cut_power()
    assert records.read(shared_files, path).flatten() == record.flatten()
