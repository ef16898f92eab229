"""Tests of a node's sockets and locks that need other processes."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
from support.node.node_sockets import STAMP, UID, Place, echo, running
from support.tools import skip_or_fail

import sotbus
from sotbus.machine.runtime_folder import (
    PeerProcess,
)
from sotbus.node.sockets import node_lock
from sotbus.node.sockets.listener import open_unix_listener
from sotbus.node.sockets.node_lock import (
    NodeRunsError,
    RunningNode,
    lock_path,
    read_running,
)

as_root = pytest.mark.skipif(UID != 0, reason="needs root")


@pytest.fixture
def place(socket_base: Path) -> Place:
    return Place(socket_base)


@as_root
def test_a_comm_folder_behind_a_bind_mount_is_the_same(place: Place, socket_base: Path) -> None:
    (socket_base / "bound").mkdir()
    done = subprocess.run(
        ["mount", "--bind", str(place.comm), str(socket_base / "bound")], capture_output=True, check=False
    )
    if done.returncode != 0:
        skip_or_fail("this box lets nobody mount")
    try:
        first = place.take()
        with pytest.raises(NodeRunsError, match=f"already serving the comm folder {socket_base}/bound"):
            place.take(socket=place.runtime / "b.sock", comm=socket_base / "bound")
        first.release()
    finally:
        subprocess.run(["umount", str(socket_base / "bound")], check=True)


NODE = """
import sys, trio
from sotbus.node.sockets.node_lock import NodeLock
from sotbus.node.sockets.listener import open_unix_listener
async def main():
    lock = NodeLock.take(*sys.argv[1:4], "vm")
    listener = await open_unix_listener(sys.argv[1])
    print(lock.node.since, flush=True)
    sys.stdin.read()
trio.run(main)
"""


@contextmanager
def node_elsewhere(place: Place) -> Iterator[subprocess.Popen[str]]:
    """A node in a process of its own, killed at the end."""
    process = subprocess.Popen(
        [sys.executable, "-c", NODE, str(place.socket), str(place.comm), str(place.runtime)],
        env=os.environ | {"PYTHONPATH": str(Path(sotbus.__file__).parents[1])},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        assert re.fullmatch(STAMP + "\n", process.stdout.readline())
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.mark.never_rerun
async def test_a_killed_nodes_locks_and_socket_are_taken_over_and_a_live_ones_never(place: Place) -> None:
    with node_elsewhere(place) as other:
        with pytest.raises(NodeRunsError) as caught:
            place.take()
        assert running(caught.value).pid == other.pid
        with pytest.raises(NodeRunsError, match=f"is listening on {place.socket}: pid {other.pid}, uid"):
            await open_unix_listener(str(place.socket))
        other.send_signal(signal.SIGKILL)
        other.wait()
        assert place.socket.is_socket()
        assert len(place.locks()) == 3
    lock = place.take()
    async with await open_unix_listener(str(place.socket)):
        assert running_at(place) == lock.node
    lock.release()
    assert list(place.runtime.iterdir()) == []


def running_at(place: Place) -> RunningNode | None:
    return read_running(lock_path(str(place.socket)))


def test_a_starting_node_is_waited_for_until_it_has_written_its_record(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file still names a node that was killed: that name is not given out while it may change."""
    monkeypatch.setattr(node_lock, "NAMED_WITHIN_S", 20)
    with node_elsewhere(place) as dead:
        pass
    path = lock_path(str(place.socket))
    stale = Path(path).read_bytes()
    first = place.take()
    live = Path(path).read_bytes()
    Path(path).write_bytes(stale)
    later = threading.Timer(0.1, Path(path).write_bytes, [live])
    later.start()
    with pytest.raises(NodeRunsError) as caught:
        place.take()
    later.join()
    assert running(caught.value) == first.node
    assert json.loads(stale)["pid"] == dead.pid
    first.release()


@as_root
async def test_a_process_of_another_user_that_gets_through_the_folder_is_cut_off(
    socket_base: Path, free_socket: Path
) -> None:
    refused: list[PeerProcess] = []
    code = (
        "import os,socket,sys; os.setgid(65534); os.setuid(65534); s=socket.socket(socket.AF_UNIX);"
        "s.connect(sys.argv[1]); s.settimeout(10); sys.exit(s.recv(1) != b'')"
    )
    async with trio.open_nursery() as nursery:
        listener = await open_unix_listener(str(free_socket), on_refused=refused.append)
        await nursery.start(trio.serve_listeners, echo, [listener])
        for opened in (socket_base, free_socket.parent):
            opened.chmod(0o711)
        free_socket.chmod(0o666)
        process = await trio.run_process([sys.executable, "-S", "-c", code, str(free_socket)], cwd="/", check=False)
        assert process.returncode == 0
        assert [peer.uid for peer in refused] == [65534]
        nursery.cancel_scope.cancel()
