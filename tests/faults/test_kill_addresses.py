"""SIGKILL of a node between any two system calls of a send to an address: a repeat is filed once, where the first went.

The operation is what a node does: open the store, load who is known, register a fork, and file a text under a key. The
next process loads the same, and is asked for the same again.
"""

from __future__ import annotations

import os
import shutil

import pytest
from faults.aftermath import by_another_process
from faults.killpoints import TRACELESS, KillPoint, answer
from faults.survival import survive
from support.address_node import AddressNode
from support.world import World

from sotbus.wire.address import Instance

pytestmark = [pytest.mark.faults, pytest.mark.slow]

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


def node(world: World) -> AddressNode:
    """One life of a node; the processes of both forks are this test's."""
    return AddressNode(str(world.base / "state"), world.box())


def send(node: AddressNode) -> tuple[str, str]:
    """File the text; the message's ID and its recipient's address."""
    sent = node.send(U, f"{U}~2", key="k")
    return sent.message_id, sent.address


def ids(node: AddressNode) -> list[str]:
    return [line["sotbus"]["id"] for line in node.mail("instance", f"{U}~2")]


def test_a_killed_node_files_a_retry_once_and_reuses_no_fork_number(shm_world: World) -> None:
    plain, fork = os.getppid(), os.getpid()

    def prepare() -> None:
        shutil.rmtree(shm_world.base / "state", ignore_errors=True)

        def first_life() -> str:
            before = node(shm_world)
            before.register(U, plain)
            before.store.close()
            return ""

        by_another_process(first_life)

    def a_life() -> None:
        own = node(shm_world)
        own.register(U, fork)
        message_id, _ = send(own)
        answer(message_id)
        own.store.close()

    def check(point: KillPoint) -> None:
        def next_life() -> str:
            own = node(shm_world)
            before = ids(own)
            assert len(before) <= 1
            assert point.answered in (None, "", *before)
            assert own.register(U, fork).instance == Instance(U, 2)
            message_id, address = send(own)
            assert address == f"{U}~2@u.vm"
            assert ids(own) == [message_id]
            assert before in ([], [message_id])
            own.store.close()
            return "done"

        assert by_another_process(next_life) == "done"

    survive("a send to an address under a key", a_life, prepare, check, TRACELESS)
