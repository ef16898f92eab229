"""SIGKILL of a node between any two system calls of the end of a subagent's turn: its session gets what is left, once.

The next node first does what it does at its start, and then the end is asked for again, as by a hook that got no
response.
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
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
CHILD = f"{U}/a1"


def node(world: World) -> AddressNode:
    return AddressNode(str(world.base / "state"), world.box())


def end_turn(own: AddressNode) -> None:
    own.children.end(Instance(U), "a1")
    own.hand_over.run(CHILD)


def test_a_node_that_is_killed_at_the_end_of_a_turn_loses_and_doubles_nothing(shm_world: World) -> None:
    session, sender = os.getpid(), os.getppid()

    def prepare() -> None:
        shutil.rmtree(shm_world.base / "state", ignore_errors=True)

        def first_life() -> str:
            own = node(shm_world)
            own.children.begin(own.register(U, session), "a1", "reviewer")
            own.register(V, sender)
            own.send(V, CHILD, "one", key="k")
            own.send(V, CHILD, "two")
            own.store.close()
            return ""

        by_another_process(first_life)

    def a_life() -> None:
        own = node(shm_world)
        end_turn(own)
        answer("handed over")
        own.store.close()

    def check(point: KillPoint) -> None:
        def texts(own: AddressNode) -> list[str]:
            return [line["msg"].partition("\n")[2] for line in own.mail("instance", U)]

        def next_life() -> str:
            own = node(shm_world)
            left = texts(own)
            assert left in ([], ["one"], ["one", "two"])
            assert not point.answered or left == ["one", "two"]
            own.hand_over.find()
            own.hand_over.retry()
            (child,) = own.children[Instance(U)]
            assert texts(own) == ([] if child.active else ["one", "two"])
            end_turn(own)
            own.send(V, CHILD, "one", key="k")
            assert texts(own) == ["one", "two"]
            own.store.close()
            return "done"

        assert by_another_process(next_life) == "done"

    survive("the end of a subagent's turn", a_life, prepare, check, TRACELESS)
