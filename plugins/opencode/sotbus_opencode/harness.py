"""How sotbus recognises opencode and its conversations."""

from __future__ import annotations

from sotbus.api import BaseHarness


class Opencode(BaseHarness):
    name = "opencode"
    programs = ("opencode", "opencode.exe", "opencode2")
    packages = ("opencode-ai",)
    variables = ("OPENCODE_SESSION_ID",)
    one_process_each = False
    daemon_argument = "--service"


def make() -> Opencode:
    return Opencode()
