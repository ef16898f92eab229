"""A whole join or leave: the handle, this box's node, and the session's address there."""

from __future__ import annotations

from functools import partial

from sotbus.comm import addresses, autostart, own_daemon
from sotbus.comm.session import membership
from sotbus.errors import SotbusError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from sotbus.comm.client import Client

NODE_WAIT_S = 8.0
"""How long a join waits for a node that it starts, in seconds; well within the deadline of the start hook."""


def join(client: Client, **wanted: Any) -> membership.Joined:
    """Take a handle as :func:`membership.join` does, whose parameters and *Errors* these are.

    Where a node runs, it watches the session's process, is asked whether a row holds the handle, and gives the session
    its address. A node that does not answer is a warning.
    """
    autostart.ensure_node(client, NODE_WAIT_S)
    joined = membership.join(
        client, watch=partial(own_daemon.watch, client), ask=partial(own_daemon.held_by_row, client), **wanted
    )
    own_daemon.declare(client, joined.handle)
    addresses.register(client, joined.handle)
    return joined


def leave(client: Client, name: str | None = None) -> tuple[str, str]:
    """:func:`membership.leave`, and tell the node, whose view of the registry may be 0.1 s old."""
    left = membership.leave(client, name)
    try:
        addresses.sync(client)
    except SotbusError:
        pass  # it notices by itself
    return left


def expertise_of(text: str) -> list[str]:
    """What a session knows, from a list with commas (``$SOT_COMM_EXPERTISE``)."""
    return [word for part in text.split(",") if (word := part.strip())]
