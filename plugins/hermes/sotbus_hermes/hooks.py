"""The hooks of the ``hermes`` plugin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import hookimpl
from sotbus_hermes import harness

if TYPE_CHECKING:
    from sotbus.api import Harness


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
