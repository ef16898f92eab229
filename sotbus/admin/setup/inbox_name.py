"""The name of the person's inbox on a box where a session or service already has the default name."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import count

from sotbus.admin.setup.control import NodeControl
from sotbus.client.session.autostart import make_node_client
from sotbus.client.state_folder import find_state_folder
from sotbus.errors import SotbusError
from sotbus.plugin.own_node import OwnNode
from sotbus.state.sessions.person import is_name_taken
from sotbus.wire.label import HUMAN


def planned(node: NodeControl) -> str:
    """Return the value of ``human.inbox`` once the box is set up."""
    if "human_inbox" in node.config.given:
        return node.config.human_inbox
    return choose(node)


def choose(node: NodeControl) -> str:
    """Return a name for an inbox on this box that no session or service has."""
    state, _ = find_state_folder(node.client)
    labels = _session_labels(node)
    return next(name for name in _candidates() if not is_name_taken(name, node.client, state, labels))


def _candidates() -> Iterator[str]:
    yield from (HUMAN, "person")
    yield from (f"{HUMAN}-{number}" for number in count(2))


def _session_labels(node: NodeControl) -> list[str]:
    """Return the labels of a running node's sessions."""
    with suppress(SotbusError, OSError):  # a later step reports a broken node
        if node.pid():
            own = OwnNode.of(node.config, node.box.declared_host)  # the host alone selects colleagues' nodes too
            return [row.label for row in make_node_client(node.client).recipients(own.name)]
    return []
