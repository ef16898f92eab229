"""The hooks of the ``codex`` plugin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import hookimpl
from sotbus_codex import harness

if TYPE_CHECKING:
    from sotbus.api import Harness, Waker


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()


@hookimpl
def sotbus_wake() -> Waker:
    from sotbus_codex.waker import CodexWaker

    return CodexWaker()
