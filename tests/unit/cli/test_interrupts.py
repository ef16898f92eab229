"""When Ctrl-C interrupts a command."""

from __future__ import annotations

import signal
from typing import Any

import pytest

from sotbus.cli.watchdog import Interrupts

CALLBACK = """
def callback():
    signal.raise_signal(signal.SIGINT)
    ended.append("callback")
"""


def test_an_interrupt_in_the_import_system_is_raised_where_the_import_is() -> None:
    """Raised in one of its callbacks, it would be printed and forgotten."""
    ended: list[str] = []
    names: dict[str, Any] = {"signal": signal, "ended": ended}
    exec(compile(CALLBACK, "<frozen importlib._bootstrap>", "exec"), names)

    def command() -> None:
        names["callback"]()
        ended.append("the line after the import")

    interrupts = Interrupts()
    interrupts.begin()
    try:
        with pytest.raises(KeyboardInterrupt):
            command()
        ended.append("the command")
    finally:
        interrupts.end()
    assert ended == ["callback", "the command"]
