"""A service in a shared home that dies on one host and starts again on another."""

import sys

import pytest
from lab.in_box_sharing import ask, session
from lab.node_box import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.never_rerun]

SERVICE = """
import os, sys, threading, sotbus

def handle(request):
    os.write(1, f"{request.text}\\n".encode())
    if request.text in sys.argv[1:]:
        threading.Event().wait()

with sotbus.sync.open_bus("stage") as bus:
    print("ready", flush=True)
    bus.serve(handle, workers=2)
"""
"""It prints each request that it begins, and never finishes those that its arguments name."""

RECORD_END = "import sotbus; sotbus.sync.open_bus('stage').close()"
"""A program that frees the name for other hosts, as the node of the dead service's host would."""


def test_a_service_that_moves_after_a_death_repeats_no_request(lab, shared):
    client = session(lab.box("a"), shared, "client")
    ask(client, "join")
    environ = {"SOT_COMM_HOME": f"{shared}/comm"}

    def serve_and_die(host, first, *finished, last):
        """Return the requests that began. The worker that takes ``last`` has recorded those before it."""
        box = lab.box(host)
        service = box.spawn([sys.executable, "-c", SERVICE, first, last], environ, shared)
        wait_until(lambda: service.out or service.ended, "the service")
        assert not service.ended, service.err.decode()
        for text in (first, *finished, last):
            ask(client, "send", "stage", text)
        wait_until(lambda: {first, last} <= set(service.out.decode().split()), "the unfinished requests")
        service.kill()
        service.wait()
        assert box.run([sys.executable, "-c", RECORD_END], environ, shared).returncode == 0
        return set(service.out.decode().split()[1:])

    assert serve_and_die("a", "a1", "open", "close", last="a2") == {"a1", "open", "close", "a2"}
    assert serve_and_die("b", "b1", "move", last="b2") == {"b1", "move", "b2"}
    assert serve_and_die("a", "c1", last="c2") == {"c1", "c2"}  # this host has an older record in its cache
