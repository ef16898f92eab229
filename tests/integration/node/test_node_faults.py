"""The symptoms of each fault in ``sotbus node``, the log and ``sotbus doctor``, with a node that has the fault."""

from __future__ import annotations

import fcntl
import os
import re
import resource
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from support.node_hub import Box, make_hub
from support.node_world import NodeProcess, NodeWorld
from support.world import until
from support.zmq_ends import Node, process, reserved

from sotbus.config.key_file import KeyPair


class Fault(NamedTuple):
    """A way to make a faulty node, and the text that each output must then have, if any."""

    make: Callable[[NodeWorld], AbstractContextManager[NodeProcess]]
    node: str
    log: str
    doctor: str


FAULTS: dict[str, Fault] = {}


def fault(
    name: str, *, node: str = "", log: str, doctor: str = ""
) -> Callable[[Callable[[NodeWorld], Iterator[NodeProcess]]], None]:
    def note(make: Callable[[NodeWorld], Iterator[NodeProcess]]) -> None:
        FAULTS[name] = Fault(contextmanager(make), node, log, doctor)

    return note


def says(text: str, wanted: str) -> bool:
    """Check whether a text contains ``wanted``, in which ``...`` stands for anything."""
    return bool(re.search(re.escape(wanted).replace(r"\.\.\.", ".*"), text))


@fault(
    "The comm folder hangs, or the machine is overloaded",
    node="no response for ...s",
    log="folder hangs",
    doctor="no response for ...s",
)
def hangs(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a")
    node = nodes.serve(env={"TEST_HANGS": str(nodes.hangs)})
    nodes.hang(nodes.home)
    os.utime(nodes.folder.registry)  # so that it is read again; the node may hold its lock
    yield node
    nodes.hangs.unlink()
    until(lambda: node.events("folder answers again"))


@fault(
    "The comm folder is gone",
    node="was moved, removed or unmounted",
    log="heartbeat failed",
    doctor="was moved, removed or unmounted",
)
def gone(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a")
    node = nodes.serve()
    nodes.home.rename(nodes.base / "moved")
    yield node


@fault(
    "The node is out of threads", node="cannot start a thread", log="heartbeat failed", doctor="cannot start a thread"
)
def no_threads(nodes: NodeWorld) -> Iterator[NodeProcess]:
    flag = nodes.base / "no threads"
    nodes.join("a")
    node = nodes.serve(env={"TEST_NO_THREADS": str(flag)})
    flag.touch()
    yield node
    flag.unlink()


@fault("The node is out of file descriptors", node="did not answer", log="accept failed", doctor="did not answer")
def no_files(nodes: NodeWorld) -> Iterator[NodeProcess]:
    node = nodes.serve()
    _, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, hard))
    yield node
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (hard, hard))


@fault("Another program has locked a mailbox", node="file_failed", log="filing failed")
def held(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a", "far")
    node = nodes.serve(env={"SOT_INBOX_LOCK_WAIT_SECS": "60"})
    with ExitStack() as stack:
        fcntl.flock(stack.enter_context(open(nodes.folder.inbox_lock("far"), "ab")), fcntl.LOCK_EX)
        for number in range(2):
            wire = stack.enter_context(nodes.wire()).greet()
            wire.ask_later("comm.file", {"from": "a", "to": "far", "text": str(number)})
        yield node


@fault("A mailbox is not a regular file", node="file_failed", log="filing failed", doctor="not a regular file")
def no_file(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a", "far")
    Path(nodes.folder.inbox("far")).unlink()
    os.mkfifo(nodes.folder.inbox("far"))
    node = nodes.serve()
    with nodes.wire() as wire:
        wire.greet().ask("comm.file", {"from": "a", "to": "far", "text": "t"})
    yield node


@fault("The node was stopped, or its machine slept", log="stood still")
def stopped(nodes: NodeWorld) -> Iterator[NodeProcess]:
    node = nodes.serve()
    node.tell(signal.SIGSTOP)
    time.sleep(2)  # the fault itself: a shorter standstill is not reported
    node.tell(signal.SIGCONT)
    yield node


@fault(
    "The hub cannot be reached", node="down, connection refused", log="dial failed", doctor="down: connection refused"
)
def no_hub(nodes: NodeWorld) -> Iterator[NodeProcess]:
    with reserved() as address:
        yield _guest(nodes, address)


def _guest(nodes: NodeWorld, address: str) -> NodeProcess:
    """A node whose hub has this address."""
    nodes.join("a")
    make_hub(nodes, "tcp://127.0.0.1:0", [])
    config = nodes.config / "sotbus"
    (config / "vm.toml").write_text('plugins = ["filesystem", "nfs", "zmq"]\n[topology]\nhub = "far"\n')
    peer = f'[peers."u.far"]\nrole = "hub"\naddress = "{address}"\npublic_key = "{KeyPair.new().public}"\n'
    (config / "vm.peers.toml").write_text(peer)
    return nodes.serve()


@fault(
    "The hub's host name does not resolve", node="down, cannot resolve ...", log="dial failed", doctor="cannot resolve"
)
def no_name(nodes: NodeWorld) -> Iterator[NodeProcess]:
    yield _guest(nodes, "tcp://nowhere.invalid:1")


@fault(
    "Two boxes call each other linked",
    node="both nodes give each other the role linked",
    log="link roles",
    doctor="both nodes give each other the role linked",
)
def both_linked(nodes: NodeWorld) -> Iterator[NodeProcess]:
    with reserved() as address, reserved() as its_own:
        other = Box(nodes.base / "other", "other", its_own)
        try:
            user, _, host = other.node.rpartition(".")
            hub = make_hub(nodes, address, [Node(user, host, other.key)])
            peer = f'[peers."{hub.name}"]\nrole = "linked"\naddress = "{address}"\npublic_key = "{hub.public_key}"\n'
            (other.config / "sotbus" / "other.peers.toml").write_text(peer)
            node = nodes.serve()
            other.serve()
            yield node
        finally:
            other.close()


@fault("A box connects with an untrusted key", node="refused key ... from ...", log="key refused")
def stranger(nodes: NodeWorld) -> Iterator[NodeProcess]:
    known, unknown = Node("ann", "box1"), Node("bob", "box2")
    with reserved() as address:
        hub = make_hub(nodes, address, [known])
        node = nodes.serve()
        with process(unknown, hub):
            yield node


@fault(
    "Two boxes have one key", node="two boxes share its key", log="key on two boxes", doctor="two boxes share its key"
)
def one_key(nodes: NodeWorld) -> Iterator[NodeProcess]:
    box = Node("ann", "box1")
    with reserved() as address:
        hub = make_hub(nodes, address, [box])
        node = nodes.serve()
        with process(box, hub), process(box, hub):
            yield node


@fault("A link is lost", node="down, ...", log="link down", doctor="0 of 1 link up")
def lost(nodes: NodeWorld) -> Iterator[NodeProcess]:
    box = Node("ann", "box1")
    with reserved() as address:
        hub = make_hub(nodes, address, [box])
        node = nodes.serve()
        with process(box, hub):
            until(lambda: node.events("link up"))
        yield node


@fault("The listen address is in use", node="not listening", log="delivery ended", doctor="is not listening")
def taken(nodes: NodeWorld) -> Iterator[NodeProcess]:
    with socket.create_server(("127.0.0.1", 0)) as other:
        make_hub(nodes, f"tcp://127.0.0.1:{other.getsockname()[1]}", [Node("ann", "box1")])
        yield nodes.serve()


@fault("The peers file is missing at a reload", log="not reloaded")
def no_peers_file(nodes: NodeWorld) -> Iterator[NodeProcess]:
    yield from _reloaded(nodes, os.unlink)


@fault("The peers file is empty at a reload", node="links ... none", log="every link was cut", doctor="no links")
def empty_peers_file(nodes: NodeWorld) -> Iterator[NodeProcess]:
    yield from _reloaded(nodes, lambda path: os.truncate(path, 0))


def _reloaded(nodes: NodeWorld, spoil: Callable[[Path], object]) -> Iterator[NodeProcess]:
    with reserved() as address:
        make_hub(nodes, address, [Node("ann", "box1")])
        node = nodes.serve()
        node.reload()  # or the node may still be starting, and take a missing file as having no peers
        spoil(nodes.config / "sotbus" / "vm.peers.toml")
        node.tell(signal.SIGHUP)
        yield node


@pytest.mark.slow
@pytest.mark.parametrize("name", FAULTS)
@pytest.mark.real_timeouts
def test_each_fault_shows_its_symptoms(nodes: NodeWorld, name: str) -> None:
    make, in_node, in_log, in_doctor = FAULTS[name]
    with make(nodes) as node:
        for words, wanted in ((["node"], in_node), (["doctor"], in_doctor)):
            said = ""

            def shown(words: list[str] = words, wanted: str = wanted) -> bool:
                nonlocal said
                done = nodes.command(*words)
                said = done.stdout + done.stderr
                return says(said, wanted)

            if wanted:
                try:
                    until(shown)
                except AssertionError:
                    pytest.fail(f"sotbus {words[0]} says:\n{said}")
            if words == ["node"]:
                until(lambda: any(says(line, in_log) for line in node.text().splitlines()))
