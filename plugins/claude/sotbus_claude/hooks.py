"""The hooks of the ``claude`` plugin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import hookimpl
from sotbus_claude import harness

if TYPE_CHECKING:
    from sotbus.api import BoxFacts, Harness, Waker


@hookimpl
def sotbus_settings() -> type:
    from sotbus_claude.settings import ClaudeSettings

    return ClaudeSettings


@hookimpl
def sotbus_wake(box: BoxFacts) -> Waker | None:
    from sotbus_claude.settings import ClaudeSettings
    from sotbus_claude.waker import SocketWaker

    return SocketWaker() if isinstance(box.settings, ClaudeSettings) and box.settings.socket else None


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
