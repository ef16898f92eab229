"""The programs of examples/dispatcher, with a real node.

A request names a FIFO, so its worker holds it until the test writes there. That name is a different FIFO in each
worker's folder, which shows who has the request.
"""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from support.paths import ROOT
from support.world import WAIT_S, until

from sotbus.sync import open_bus
from sotbus.testing import private_bus

pytestmark = [pytest.mark.slow, pytest.mark.never_rerun]

EXAMPLE = ROOT / "examples" / "dispatcher"
WORKERS = ("w1", "w2", "w3", "w4")


class Pool:
    """A dispatcher, its workers and a client, until ``stack`` is closed."""

    def __init__(self, stack, base):
        self.stack = stack
        self.base = base
        self.workers = {}
        self.threads = stack.enter_context(ThreadPoolExecutor(len(WORKERS)))
        self.bus = stack.enter_context(open_bus("client"))
        self.start("dispatcher", "dispatcher.py", "count")

    def start(self, name, program, *words):
        folder = self.base / name
        folder.mkdir()
        process = self.stack.enter_context(subprocess.Popen([sys.executable, EXAMPLE / program, *words], cwd=folder))
        self.stack.callback(process.kill)
        until(lambda: self.state(name) == "up")
        return process

    def add_workers(self, count):
        for name in WORKERS[:count]:
            self.workers[name] = self.start(name, "worker.py", "count", name)

    def state(self, name):
        return next((row.state for row in self.bus.recipients() if row.address.startswith(f"{name}@")), None)

    def ask(self, text):
        return self.bus.ask("dispatcher", text, WAIT_S)

    def begin(self, fifo):
        """Send a request for a new FIFO, and return the future of its reply."""
        for name in self.workers:
            os.mkfifo(self.base / name / fifo)
        return self.threads.submit(self.ask, fifo)

    def until_held(self, fifo):
        """Wait until a worker reads the FIFO. Return its name, and the open FIFO."""

        def find():
            for name in self.workers:
                with suppress(OSError):  # it has no reader
                    descriptor = os.open(self.base / name / fifo, os.O_WRONLY | os.O_NONBLOCK)
                    return name, self.stack.enter_context(open(descriptor, "wb"))
            return None

        return until(find)

    def kill(self, name):
        self.workers[name].kill()
        self.workers[name].wait()


@pytest.fixture
def pool(tmp_path):
    with private_bus(host="rig"), ExitStack() as stack:
        yield Pool(stack, tmp_path)


def finish(fifo, lines):
    with fifo:
        fifo.write(b"\n" * lines)


def test_each_worker_gets_one_of_as_many_requests(pool):
    pool.add_workers(4)
    replies = {name: pool.begin(name) for name in ("a", "b", "c", "d")}
    held = dict(pool.until_held(name) for name in replies)
    assert sorted(held) == sorted(pool.workers)
    for fifo in held.values():
        finish(fifo, 1)
    assert [reply.result().text for reply in replies.values()] == ["1"] * 4


def test_the_requests_of_a_killed_worker_go_to_another(pool):
    pool.add_workers(2)
    first = pool.begin("first")
    second = pool.begin("second")
    victim, _ = pool.until_held("first")
    survivor, fifo = pool.until_held("second")
    assert victim != survivor

    pool.kill(victim)
    finish(fifo, 2)
    assert second.result().text == "2"
    holder, fifo = pool.until_held("first")
    assert holder == survivor

    third = pool.begin("third")  # the dead worker has the least to do
    assert pool.bus.resolve(victim).live
    finish(fifo, 1)
    assert first.result().text == "1"
    holder, fifo = pool.until_held("third")
    assert holder == survivor
    finish(fifo, 3)
    assert third.result().text == "3"


def test_a_request_that_kills_its_workers_is_given_up(pool):
    pool.add_workers(4)
    deadly = pool.begin("deadly")
    for _ in range(3):
        holder, _ = pool.until_held("deadly")
        pool.kill(holder)
    assert deadly.result().error
    assert pool.ask(os.devnull).text == "0"


def test_the_asker_gets_an_error_without_a_worker_and_from_one(pool):
    assert pool.ask(os.devnull).error
    pool.add_workers(1)
    reply = pool.ask("missing")
    assert reply.error
    assert "FileNotFoundError" in reply.text
