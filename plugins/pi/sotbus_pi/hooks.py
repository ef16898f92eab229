"""The hooks of the ``pi`` plugin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import hookimpl
from sotbus_pi import harness

if TYPE_CHECKING:
    from sotbus.api import Harness


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
