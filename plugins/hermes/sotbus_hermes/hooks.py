"""The hooks of the ``hermes`` plugin."""

from __future__ import annotations

from sotbus.api import Harness, hookimpl
from sotbus_hermes import harness


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
