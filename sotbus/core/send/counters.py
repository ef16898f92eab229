"""The counts of sends by outcome, which listen to the pipeline's "filed" and "failed" events."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from sotbus.errors import FilingFailed, PluginError
from sotbus.machine.text import bounded
from sotbus.state.log.log import Rate
from sotbus.wire.address import parse_handle
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.errors import SotbusError
    from sotbus.state.values import Dispatch, Outgoing


class Counters:
    """Counts of sends by outcome. Trio thread only.

    :param warn: logs a failure that is not the sender's fault.
    """

    def __init__(self, warn: Callable[..., object]) -> None:
        self.outcomes: Counter[str] = Counter()
        self.rate = Rate()
        self._warn = warn

    def filed(self, _: Outgoing, sent: Dispatch) -> None:
        self.outcomes["filed" if sent.node == HERE else "filed elsewhere"] += 1
        self.rate.note()

    def failed(self, new: Outgoing, error: SotbusError) -> None:
        self.outcomes[error.code] += 1
        self.rate.note()
        is_nodes_fault = error.code in (FilingFailed.code, PluginError.code)
        if is_nodes_fault and not new.has_failed:
            handle = parse_handle(new.to)
            recipient = handle.name if handle else new.to
            self._warn("filing failed", handle=bounded(recipient), code=error.code, error=str(error))
