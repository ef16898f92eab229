"""Two programs of one terminal that serve its handle in a shared home."""

import sys

import pytest
from lab.node_box import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.never_rerun]

SERVICE = """
import os, sys, time, sotbus

def handle(request):
    if os.fork() == 0:
        os.closerange(0, 3)
        time.sleep(10)
        os._exit(0)
    print(request.text, flush=True)

with sotbus.sync.open_bus() as bus:
    bus.send("@stage", sys.argv[1])
    bus.serve(handle)
"""
"""It sends itself a request, for which it forks a child that outlives it."""


def test_a_second_server_is_refused_until_the_first_is_killed(lab, shared):
    box = lab.box("a")
    environ = {"SOT_COMM_HOME": f"{shared}/comm", "SOT_COMM_SELF_FILE": f"{shared}/self.txt"}
    joined = box.run([sys.executable, "-m", "sotbus", "join", "--name", "stage"], environ, shared)
    assert joined.returncode == 0, joined.stderr

    def serve(text):
        service = box.spawn([sys.executable, "-c", SERVICE, text], environ, shared)
        wait_until(lambda: text.encode() in service.out or service.ended, "the service")
        return service

    first = serve("one")
    assert not first.ended, first.err.decode()
    assert b"stage is already being served by pid" in serve("two").err
    first.kill()
    first.wait()
    third = serve("three")
    assert not third.ended, third.err.decode()
    third.kill()
