"""The hooks of the ``pi`` plugin."""

from __future__ import annotations

from sotbus.api import Harness, hookimpl
from sotbus_pi import harness


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
