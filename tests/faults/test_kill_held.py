"""SIGKILL of either node at each step of delivering held mail: every message is filed once, and in order."""

import select
import signal
import socket
import sys
from functools import partial

import pytest
from support.held import held, start, stop, until_drained
from support.paths import TESTS
from support.world import WAIT_S

pytestmark = [pytest.mark.faults, pytest.mark.slow]

STEPS = {
    "desk": ["before commit", "after commit", "after asking ann.laptop send", "before commit"],
    "laptop": ["before serving send", "after commit", "before sync", "after sync", "after serving send"],
}
"""The steps of each node, in the order in which it reaches them when it delivers or receives a held message."""


def kill_at(listener, site, steps):
    """Let the nodes run until one has passed these steps, and kill it at the last."""
    left = [f"{site.host}: {step}" for step in steps]
    while left:
        assert select.select([listener], [], [], WAIT_S)[0], left
        with listener.accept()[0] as paused:
            if paused.recv(256).decode() == left[0]:
                left.pop(0)
            if not left:
                site.process.end(signal.SIGKILL)


@pytest.mark.parametrize("victim", STEPS)
def test_a_kill_during_delivery_neither_loses_nor_doubles_held_mail(federation, victim):
    sites = desk, laptop = federation.site("ann.desk"), federation.site("ann.laptop")
    federation.link(desk, laptop)
    path, site = desk.runtime / "steps", sites[victim == "laptop"]
    site.node_program = (sys.executable, str(TESTS / "support" / "stepping_node.py"))
    site.begin = partial(site.begin, env={"TEST_STEPS": str(path)})
    federation.start()
    writer, reader = desk.agent("writer"), laptop.agent("reader")
    for count in range(1, len(STEPS[victim]) + 1):
        stop(laptop, desk)
        sent = [writer.send("reader@laptop", f"{count}{letter}") for letter in "ab"]
        assert [one["outcome"] for one in sent] == ["held", "held"]
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(str(path))
            listener.listen()
            laptop.start()
            first = ["after asking ann.laptop hello"] if victim == "desk" else []
            kill_at(listener, site, first + STEPS[victim][:count])
            path.unlink()
        start(site)
        until_drained(desk)
        assert [line["sotbus"]["id"] for line in reader.mail()] == [one["id"] for one in sent], STEPS[victim][:count]
    assert (writer.mail(), held(desk, "returned")) == ([], [])
