"""The hooks of the ``antigravity`` plugin."""

from __future__ import annotations

from sotbus.api import Harness, hookimpl
from sotbus_antigravity import harness


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
