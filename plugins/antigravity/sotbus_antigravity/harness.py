"""How sotbus recognises Antigravity and its conversations."""

from __future__ import annotations

from sotbus.api import BaseHarness


class Antigravity(BaseHarness):
    name = "antigravity"
    programs = ("agy", "localharness", "antigravity")
    variables = ("ANTIGRAVITY_CONVERSATION_ID",)
    parkable = True


def make() -> Antigravity:
    return Antigravity()
