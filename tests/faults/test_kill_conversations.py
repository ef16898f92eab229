"""SIGKILL of a node between any two system calls of a reply, an acknowledgement and a mute.

Each is there once it was responded to, and never twice; a receipt is never ahead of the disk.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable

import pytest
from faults.aftermath import by_another_process
from faults.killpoints import TRACELESS, KillPoint, answer
from faults.survival import survive
from support.address_node import AddressNode
from support.world import World

from sotbus.errors import Refused

pytestmark = [pytest.mark.faults, pytest.mark.slow]

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
ASKED = "the-question"
BY_A_SCRIPT = "a-question-of-a-script"


def reply(own: AddressNode) -> None:
    own.send(U, "", "yes", key="k", re=ASKED)


def reply_to_script(own: AddressNode) -> None:
    own.send(U, "", "yes", key="k", re=BY_A_SCRIPT)


def acknowledge(own: AddressNode) -> None:
    own.receipts.ack([ASKED], "done")


def mute(own: AddressNode) -> None:
    own.mutes.add(U, V)


def is_replied(own: AddressNode) -> bool:
    lines = [line["sotbus"] for line in own.mail("instance", V)]
    assert len(lines) <= 1
    assert all((line["re"], line["thread"]) == (ASKED, ASKED) for line in lines)
    return bool(lines)


def is_kept(own: AddressNode) -> bool:
    found = own.store.read("SELECT re FROM kept_replies")
    assert found in ([], [(BY_A_SCRIPT,)])
    return bool(found)


def is_acknowledged(own: AddressNode) -> bool:
    return own.store.read("SELECT message_id, note FROM acks") == [(ASKED, "done")]


def is_muted(own: AddressNode) -> bool:
    try:
        own.mutes.check(U, V)
    except Refused:
        return True
    return False


ACTS: dict[str, tuple[Callable[[AddressNode], None], Callable[[AddressNode], bool], str]] = {
    "a reply": (reply, is_replied, "replied"),
    "a reply to an anonymous sender": (reply_to_script, is_kept, "replied"),
    "an acknowledgement": (acknowledge, is_acknowledged, "acked"),
    "a mute": (mute, is_muted, "muted"),
}


@pytest.mark.parametrize("name", ACTS)
def test_a_confirmed_action_on_a_message_survives_a_kill(shm_world: World, name: str) -> None:
    act, is_done, state = ACTS[name]
    recipient, sender = os.getpid(), os.getppid()

    def node() -> AddressNode:
        return AddressNode(str(shm_world.base / "state"), shm_world.box())

    def prepare() -> None:
        shutil.rmtree(shm_world.base / "state", ignore_errors=True)

        def first_life() -> str:
            own = node()
            own.register(U, recipient)
            own.register(V, sender)
            own.send(V, U, "may I?", id=ASKED)
            own.send("", U, "may I?", id=BY_A_SCRIPT)
            own.store.close()
            return ""

        by_another_process(first_life)

    def a_life() -> None:
        own = node()
        act(own)
        answer("done")
        own.store.close()

    def check(point: KillPoint) -> None:
        def next_life() -> str:
            own = node()
            before = is_done(own)
            assert before or not point.answered

            def states() -> list[str]:
                own.receipts.index.update()
                asked = own.receipts.index.find(BY_A_SCRIPT if act is reply_to_script else ASKED)
                assert asked is not None
                return [fact.state for fact in own.receipts.of(asked)]

            assert states() == ["filed", *([state] if before else [])]
            act(own)
            assert is_done(own)
            assert states() == ["filed", state]
            own.store.close()
            return "done"

        assert by_another_process(next_life) == "done"

    survive(name, a_life, prepare, check, TRACELESS)
