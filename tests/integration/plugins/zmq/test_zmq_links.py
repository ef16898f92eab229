"""Tests of ZeroMQ links that need other processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest
from sotbus_zmq.settings import ZmqSettings
from sotbus_zmq.transport import ZmqTransport
from support.zmq_ends import PATIENT_S, QUICK, Node, process, reserved, serving, until_down, until_up

from sotbus.api import OutcomeUnknownError


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize("fault", ["wrong server key", "not on the list", "no route"])
def test_a_process_whose_handshake_fails_exits_at_once(near: Node, far: Node, fault: str) -> None:
    """The process is told to end while its dials fail, and ends."""
    code = """
import sys, trio
from support.zmq_ends import *
from sotbus_zmq import pump
from sotbus.config.key_file import KeyPair
pump.TERM_S = NEVER_S
far = Node("bob", "far", KeyPair(*sys.argv[1:3]), sys.argv[3])
near = Node("ann", "near")
fault = sys.argv[4]
async def main():
    peer = far.peer()
    if fault == "wrong server key":
        peer = Node("bob", "far", listens=far.listens).peer()
    server = far.to(near.peer() if fault == "wrong server key" else Node("eve", "other").peer())
    transport = near.to(peer)
    async with trio.open_nursery() as nursery:
        if fault != "no route":
            nursery.start_soon(server.serve, FakeInbound())
        nursery.start_soon(transport.serve, FakeInbound())
        await eventually(lambda: transport.statistics().peers[0].failures)
        try:
            await transport.request("bob.far", b"x", PATIENT_S)
        except Exception as error:
            print(type(error).__name__, error, flush=True)
        nursery.cancel_scope.cancel()
trio.run(main)
"""
    words = [far.key.public, far.key.secret, str(far.listens), fault]
    environ = dict(os.environ, PYTHONPATH=os.pathsep.join(path for path in sys.path if path))
    with subprocess.Popen([sys.executable, "-c", code, *words], stdout=subprocess.PIPE, text=True, env=environ) as one:
        try:
            assert one.stdout is not None
            said = one.stdout.readline()
            assert one.wait(PATIENT_S) == 0
        finally:
            one.kill()
    assert said.startswith("NotSentError bob.far is not connected: ")
    assert ("the handshake failed" in said) == (fault != "no route")


async def unknown(transport: ZmqTransport, node: str, seconds: float = PATIENT_S) -> str:
    """What a request that was sent and got no answer is told."""
    with pytest.raises(OutcomeUnknownError) as caught:
        await transport.request(node, b"slow", seconds)
    return str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("dials", ["near", "far"])
async def test_a_suspended_peer_times_out_and_reconnects_when_resumed(dials: str) -> None:
    """SIGSTOP: its TCP connection stands and says nothing."""
    with reserved() as address:
        one = Node("ann", "near", listens=None if dials == "near" else address)
        other = Node("bob", "far", listens=address if dials == "near" else None)
        transport = one.to(other.peer(), settings=QUICK)
        with process(other, one.peer(), QUICK) as far:
            async with serving(transport) as own:
                await until_up(own, other.name)
                assert await transport.request(other.name, b"x", PATIENT_S) == b"ann.near asked x"
                os.kill(far.pid, signal.SIGSTOP)
                try:
                    assert "no response for" in await unknown(transport, other.name)
                    await until_down(own, other.name)
                finally:
                    os.kill(far.pid, signal.SIGCONT)
                await until_up(own, other.name)
                assert await transport.request(other.name, b"y", PATIENT_S) == b"ann.near asked y"


@pytest.mark.never_rerun
@pytest.mark.slow_variants
@pytest.mark.parametrize("dials", ["near", "far"])
async def test_a_killed_process_is_noticed_at_once(dials: str) -> None:
    settings = ZmqSettings(heartbeat_s=2 * PATIENT_S, dead_after_s=4 * PATIENT_S)
    with reserved() as address:
        one = Node("ann", "near", listens=None if dials == "near" else address)
        other = Node("bob", "far", listens=address if dials == "near" else None)
        with process(other, one.peer(), settings) as far:
            async with serving(one.to(other.peer(), settings=settings)) as own:
                await until_up(own, other.name)
                far.kill()
                await until_down(own, other.name)


@pytest.mark.slow
def test_a_process_ends_though_its_peer_is_stopped_and_its_queue_is_full() -> None:
    code = """
import sys, trio.testing, os, signal
from support.zmq_ends import *
from sotbus_zmq import pump
pump.TERM_S = NEVER_S
async def main():
    with reserved() as address:
        far, near = Node("bob", "far", listens=address), Node("ann", "near")
        with process(far, near.peer()) as other:
            transport = near.to(far.peer(), settings=ZmqSettings())
            async with serving(transport) as own:
                await until_up(own, far.name)
                os.kill(other.pid, signal.SIGSTOP)
                async def ask():
                    try:
                        await transport.request(far.name, bytes(1 << 20), 30)
                    except Exception:
                        pass
                async with trio.open_nursery() as nursery:
                    for _ in range(64):
                        nursery.start_soon(ask)
                    await trio.testing.wait_all_tasks_blocked()
                    nursery.cancel_scope.cancel()
trio.run(main)
print("ended", flush=True)
"""
    environ = dict(os.environ, PYTHONPATH=os.pathsep.join(path for path in sys.path if path))
    done = subprocess.run(
        [sys.executable, "-c", code], stdout=subprocess.PIPE, text=True, timeout=2 * PATIENT_S, check=True, env=environ
    )
    assert done.stdout == "ended\n"
