"""How sotbus recognises hermes and its conversations."""

from __future__ import annotations

from sotbus.api import BaseHarness


class Hermes(BaseHarness):
    name = "hermes"
    programs = ("hermes",)


def make() -> Hermes:
    return Hermes()
