"""The table ``[plugin.opencode]``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class OpencodeSettings:
    """Read by ``commands.js``, through ``sotbus config show``, whenever it matters.

    :param wake_closed: whether a conversation that no terminal shows any more stays on the bus, and is woken by mail.
    """

    wake_closed: bool = False
