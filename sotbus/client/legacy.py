"""Support for a node of release 0.1.0 that still runs after an upgrade.

The module is imported only when the client suspects such a node.
"""

from __future__ import annotations

from sotbus.client.connection import RESTART_HINT, version_problem
from sotbus.errors import NeedsNode, SotbusError
from sotbus.wire.operations import StatusRequest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.wire.fields import Request
    from sotbus.wire.listing import Filter
    from sotbus.wire.results import Recipients, Status


def filter_locally(listing: Recipients, wanted: Filter) -> Recipients:
    """Filter a complete list of recipients in the client, because a node of release 0.1.0 rejects filters."""
    listing["recipients"], listing["omitted"] = wanted.apply(listing.recipients)
    return listing


def check_no_older_node(call: Callable[[Request[Status], float], Status], timeout_s: float, outcome: str = "") -> None:
    """Raise NeedsNode if a node of another version is running.

    A client starts a node if the socket ``agent.sock`` is missing. But a node of release 0.1.0 never creates that
    socket, so this function asks for the version on the main socket. If that request fails, it raises nothing.

    :param call: the client's :meth:`~sotbus.client.node.NodeClient.call`.
    """
    try:
        problem = version_problem(call(StatusRequest(), timeout_s).version)
    except SotbusError:
        return
    if problem:
        raise NeedsNode(f"{problem}{outcome}", hint=RESTART_HINT)
