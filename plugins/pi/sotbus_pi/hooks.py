"""The hooks of the ``pi`` plugin."""

from __future__ import annotations

from sotbus.api import hookimpl
from sotbus_pi import harness

TYPE_CHECKING = False  # every hook of the agent imports this module, and typing is slow
if TYPE_CHECKING:
    from sotbus.api import Harness


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
