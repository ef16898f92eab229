"""The examples of the pages about addresses and operations that need two nodes."""

from __future__ import annotations

import re
import shlex

import pytest
from support.doc_examples import examples, page_section
from support.federation import TALK, Federation, Member
from support.world import until

TRAINER = "5d1e8f40-2b6c-4a97-8c35-9e7f0a1b2c3d"

VARYING = re.compile(r"sotbus \S+, [\d.]+ ms")


@pytest.fixture
def web(federation: Federation) -> Member:
    """A session on alice.vm, whose hub alice.gpu has a session and a service."""
    vm, gpu = federation.site("alice.vm"), federation.site("alice.gpu")
    federation.star(gpu, vm)
    vm.trust(gpu, role="hub", allow=(*TALK, "relayed", "oversee"), same_user=True, default_route=True, nickname="big")
    federation.start()
    gpu.agents.append(trainer := Member(gpu, "claude", "trainer"))
    trainer.join("trainer", CLAUDE_CODE_SESSION_ID=TRAINER)
    trainer.ok("status", "working", "epoch 3 of 10")
    trainer.hook("prompt", "claude", {"session_id": TRAINER}, CLAUDE_CODE_SESSION_ID=TRAINER)
    until(lambda: "cannot be woken" not in trainer.ok("recipients"))  # the node may not have seen the hook yet
    gpu.service("scheduler")
    return vm.agent("web")


@pytest.mark.parametrize(("page", "heading"), [("addressing.md", "Other nodes"), ("operations.md", "Peers")])
def test_each_example_prints_what_the_page_says(web: Member, page: str, heading: str) -> None:
    found = list(examples(page_section(page, heading)))
    assert found
    for command, printed in found:
        assert VARYING.sub("", web.ok(*shlex.split(command)[1:])) == VARYING.sub("", printed.strip()), command


def test_the_page_names_every_field_of_a_peer(web: Member) -> None:
    fields = page_section("operations.md", "Peers").partition("one object per peer")[2]
    assert re.findall(r"`(\w+)`", fields) == list(web.json("peers"))
