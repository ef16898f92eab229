"""How sotbus recognises Pi and its conversations."""

from __future__ import annotations

from sotbus.api import BaseHarness


class Pi(BaseHarness):
    name = "pi"
    programs = ("pi",)
    packages = ("pi-coding-agent",)
    variables = ("PI_SESSION_ID",)


def make() -> Pi:
    return Pi()
