"""Addresses on a box that may not file mail in its folder: its hub does, and the mail is the same."""

from __future__ import annotations

import json

import pytest
from support.agents import Agent
from support.guest import Guest, guest

__all__ = ["guest"]


@pytest.fixture
def linked(guest: Guest) -> Guest:
    guest.run(guest.box, {}, *guest.trust)
    guest.serve_hub()
    guest.box.serve()
    guest.until_link(up=True)
    return guest


def test_mail_that_the_hub_files_shows_who_has_sent_it(linked: Guest) -> None:
    ours, theirs = Agent(linked.box, "claude", "one"), Agent(linked.hub, "claude", "two")
    try:
        sender = ours.join("ours")
        theirs.join("theirs", **linked.hub_env)
        assert ours.run("send", "theirs", "hello")[0] == 0
        node = json.loads((linked.hub.home / "inbox" / "theirs.jsonl").read_text())["sotbus"]["via"]
        _, shown, _ = theirs.run("poll", **linked.hub_env)
        assert f"[ours · {sender}@{node}] hello" in shown
    finally:
        ours.end()
        theirs.end()
