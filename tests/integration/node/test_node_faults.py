"""What a person sees of a fault: each row of the table in ``docs/operations.md``, with a node that has the fault."""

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

import pytest
from support.node_hub import Box, make_hub
from support.node_world import NodeProcess, NodeWorld
from support.world import until
from support.zmq_ends import Node, process, reserved

import sotbus
from sotbus.config.key_file import KeyPair

PAGE = Path(sotbus.__file__).parents[1] / "docs" / "operations.md"
HEADING = "| what is wrong | `sotbus node` | its log | `sotbus doctor` |\n"

Fault = Callable[[NodeWorld], AbstractContextManager[NodeProcess]]

FAULTS: dict[str, Fault] = {}
"""What makes each fault, by the first cell of its row; gives the node."""


def rows() -> dict[str, list[str]]:
    """The other cells of each row, by its first one."""
    table = PAGE.read_text().partition(HEADING)[2].partition("\n\n")[0]
    cells = [[cell.strip() for cell in line.strip("|").split(" | ")] for line in table.splitlines()[1:]]
    return {first.strip("| "): others for first, *others in cells}


def fault(row: str) -> Callable[[Callable[[NodeWorld], Iterator[NodeProcess]]], None]:
    def note(make: Callable[[NodeWorld], Iterator[NodeProcess]]) -> None:
        FAULTS[row] = contextmanager(make)

    return note


def says(text: str, cell: str) -> bool:
    """Whether a text has everything that a cell has in code; ``...`` there stands for anything."""
    wanted = [re.escape(code).replace(r"\.\.\.", ".*") for code in re.findall(r"`([^`]+)`", cell)]
    return all(re.search(one, text) for one in wanted)


def first_code(cell: str) -> str:
    """A cell's first words in code: the event that is there at once, where others follow."""
    return "`".join(cell.split("`")[:3])


@fault("The comm folder hangs, or the machine is overloaded")
def hangs(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a")
    node = nodes.serve(env={"TEST_HANGS": str(nodes.hangs)})
    nodes.hang(nodes.home)
    os.utime(nodes.folder.registry)  # so that it is read again; the node may hold its lock
    yield node
    nodes.hangs.unlink()
    until(lambda: node.events("folder answers again"))


@fault("The comm folder is gone")
def gone(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a")
    node = nodes.serve()
    nodes.home.rename(nodes.base / "moved")
    yield node


@fault("The node is out of threads")
def no_threads(nodes: NodeWorld) -> Iterator[NodeProcess]:
    flag = nodes.base / "no threads"
    nodes.join("a")
    node = nodes.serve(env={"TEST_NO_THREADS": str(flag)})
    flag.touch()
    yield node
    flag.unlink()


@fault("The node is out of file descriptors")
def no_files(nodes: NodeWorld) -> Iterator[NodeProcess]:
    node = nodes.serve()
    _, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, hard))
    yield node
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (hard, hard))


@fault("Another program has locked a mailbox")
def held(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a", "far")
    node = nodes.serve(env={"SOT_INBOX_LOCK_WAIT_SECS": "60"})
    with ExitStack() as stack:
        fcntl.flock(stack.enter_context(open(nodes.folder.inbox_lock("far"), "ab")), fcntl.LOCK_EX)
        for number in range(2):
            wire = stack.enter_context(nodes.wire()).greet()
            wire.ask_later("comm.file", {"from": "a", "to": "far", "text": str(number)})
        yield node


@fault("A mailbox is not a regular file")
def no_file(nodes: NodeWorld) -> Iterator[NodeProcess]:
    nodes.join("a", "far")
    Path(nodes.folder.inbox("far")).unlink()
    os.mkfifo(nodes.folder.inbox("far"))
    node = nodes.serve()
    with nodes.wire() as wire:
        wire.greet().ask("comm.file", {"from": "a", "to": "far", "text": "t"})
    yield node


@fault("The node was stopped, or its machine slept")
def stopped(nodes: NodeWorld) -> Iterator[NodeProcess]:
    node = nodes.serve()
    node.tell(signal.SIGSTOP)
    time.sleep(2)  # the fault itself: a shorter standstill is not reported
    node.tell(signal.SIGCONT)
    yield node


@fault("The hub cannot be reached")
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


@fault("The hub's host name does not resolve")
def no_name(nodes: NodeWorld) -> Iterator[NodeProcess]:
    yield _guest(nodes, "tcp://nowhere.invalid:1")


@fault("Two boxes call each other linked")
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


@fault("A box connects with an untrusted key")
def stranger(nodes: NodeWorld) -> Iterator[NodeProcess]:
    known, unknown = Node("ann", "box1"), Node("bob", "box2")
    with reserved() as address:
        hub = make_hub(nodes, address, [known])
        node = nodes.serve()
        with process(unknown, hub):
            yield node


@fault("Two boxes have one key")
def one_key(nodes: NodeWorld) -> Iterator[NodeProcess]:
    box = Node("ann", "box1")
    with reserved() as address:
        hub = make_hub(nodes, address, [box])
        node = nodes.serve()
        with process(box, hub), process(box, hub):
            yield node


@fault("A link is lost")
def lost(nodes: NodeWorld) -> Iterator[NodeProcess]:
    box = Node("ann", "box1")
    with reserved() as address:
        hub = make_hub(nodes, address, [box])
        node = nodes.serve()
        with process(box, hub):
            until(lambda: node.events("link up"))
        yield node


@fault("The listen address is in use")
def taken(nodes: NodeWorld) -> Iterator[NodeProcess]:
    with socket.create_server(("127.0.0.1", 0)) as other:
        make_hub(nodes, f"tcp://127.0.0.1:{other.getsockname()[1]}", [Node("ann", "box1")])
        yield nodes.serve()


@fault("The peers file is missing at a reload")
def no_peers_file(nodes: NodeWorld) -> Iterator[NodeProcess]:
    yield from _reloaded(nodes, os.unlink)


@fault("The peers file is empty at a reload")
def empty_peers_file(nodes: NodeWorld) -> Iterator[NodeProcess]:
    yield from _reloaded(nodes, lambda path: os.truncate(path, 0))


def _reloaded(nodes: NodeWorld, spoil: Callable[[Path], object]) -> Iterator[NodeProcess]:
    with reserved() as address:
        make_hub(nodes, address, [Node("ann", "box1")])
        node = nodes.serve()
        spoil(nodes.config / "sotbus" / "vm.peers.toml")
        node.tell(signal.SIGHUP)
        yield node


def test_the_docs_list_exactly_the_tested_faults() -> None:
    assert list(rows()) == list(FAULTS)


@pytest.mark.slow
@pytest.mark.parametrize("row", FAULTS)
@pytest.mark.real_timeouts
def test_each_fault_appears_as_documented(nodes: NodeWorld, row: str) -> None:
    in_node, in_log, in_doctor = rows()[row]
    with FAULTS[row](nodes) as node:
        for words, cell in ((["node"], in_node), (["doctor"], in_doctor)):
            said = ""

            def shown(words: list[str] = words, cell: str = cell) -> bool:
                nonlocal said
                done = nodes.command(*words)
                said = done.stdout + done.stderr
                return says(said, cell)

            if "`" in cell:
                try:
                    until(shown)
                except AssertionError:
                    pytest.fail(f"sotbus {words[0]} says:\n{said}")
            if words == ["node"]:
                until(lambda: any(says(line, first_code(in_log)) for line in node.text().splitlines()))
