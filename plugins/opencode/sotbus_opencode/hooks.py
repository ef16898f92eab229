"""The hooks of the ``opencode`` plugin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import hookimpl
from sotbus_opencode import harness

if TYPE_CHECKING:
    from sotbus.api import Harness


@hookimpl
def sotbus_settings() -> type:
    from sotbus_opencode.settings import OpencodeSettings

    return OpencodeSettings


@hookimpl
def sotbus_harness() -> Harness:
    return harness.make()
