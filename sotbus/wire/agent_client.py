"""A client of ``agent.sock``, the node's socket for addresses."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus import __version__
from sotbus.errors import Busy, NeedsNode, Refused
from sotbus.machine.runtime_folder import lock_path
from sotbus.text import bounded
from sotbus.wire.client import RESPONSE_WAIT_S, DaemonClient, NoDaemonError
from sotbus.wire.operations import STATUS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

AGENT_SOCKET = "agent.sock"

RESTART_HINT = "restart the node: 'sotbus setup' does that; or run 'sotbus node stop', then 'sotbus serve'"


def version_problem(status: Mapping[str, Any]) -> str:
    """Describe a node that runs another version than this process; else ``""``. :param status: its status response."""
    version = str(status.get("version", __version__))
    if version == __version__:
        return ""
    return f"the running node is sotbus {bounded(version)}, but {__version__} is installed"


def agent_socket_beside(path: str) -> str:
    """Where a node listens for agents whose other socket is at ``path``."""
    return os.path.join(os.path.dirname(path), AGENT_SOCKET)


class AgentClient:
    """Asks this box's node about addresses. Each request is a connection of its own, made by this process.

    :param configured: ``[node] agent_socket`` of the config.
    :param node_socket: ``[node] socket`` of the config.
    :param comm_home: the comm folder that the node serves.
    :param conversation: as of :class:`DaemonClient`.
    :param start: called with a timeout in seconds when no node runs; returns whether one runs now.
    :param start_hint: returns the hint for a node that is still missing.
    """

    def __init__(
        self,
        environ: Mapping[str, str],
        host: str,
        comm_home: str,
        *,
        configured: str | None = None,
        node_socket: str | None = None,
        conversation: str = "",
        start: Callable[[float], bool] = lambda _: False,
        start_hint: Callable[[], str] = lambda: "start it: sotbus serve",
    ) -> None:
        self._start = start
        self._start_hint = start_hint
        self._own = partial(DaemonClient.own, environ, host, configured=node_socket, comm_home=comm_home)
        if configured:
            self._daemon = DaemonClient(configured, host, conversation=conversation)
        else:
            places = [agent_socket_beside(path) for path in self._own().candidates()]
            self._daemon = DaemonClient(places[-1], host, others=lambda: places[:-1], conversation=conversation)

    def __repr__(self) -> str:
        return f"<AgentClient at {self._daemon.endpoint}>"

    def probe(self) -> None:
        """Connect and disconnect, without starting a node. *Errors*: :class:`NeedsNode`."""
        self._daemon.connect(0).close()

    def ask(self, op: str, payload: Mapping[str, Any], timeout_s: float = RESPONSE_WAIT_S) -> Mapping[str, Any]:
        """What the node answers to a request.

        *Errors*: :class:`NeedsNode`, which says how to start one; :class:`Refused` in the node's words, with
        ``outcome_unknown`` where none came in time.
        """
        try:
            try:
                response = self._daemon.ask(op, payload, timeout_s)
            except NoDaemonError:  # nothing was sent, so a second attempt is safe
                if problem := self._version_problem(timeout_s):  # the first release had no socket for agents
                    raise NeedsNode(f"{problem}; nothing was sent", hint=RESTART_HINT) from None
                if not self._start(timeout_s):
                    raise
                response = self._daemon.ask(op, payload, timeout_s)
        except NoDaemonError as missing:
            raise NeedsNode(
                "an address needs this box's node, and none runs; nothing was sent", hint=self._start_hint()
            ) from missing
        if response.error is not None:
            code, unknown = response.code or "internal", response.outcome_unknown
            hint = RESTART_HINT if code == "unknown_op" else response.hint
            error = Refused(response.error, code, hint=hint, outcome_unknown=unknown)
            if code in (Busy.code, "rate_limited"):
                error.exit_status = Busy.exit_status
            candidates = response.payload.get("candidates")
            error.candidates = tuple(map(str, candidates)) if isinstance(candidates, list) else ()
            error.unattested = response.payload.get("unattested") is True
            raise error
        return response.payload

    def _version_problem(self, timeout_s: float) -> str:
        try:
            daemon = self._own()
            if not any(os.path.exists(lock_path(path)) for path in daemon.candidates()):
                return ""  # no node has served here; do not ask another product's daemon
            return version_problem(daemon.ask(STATUS, {}, timeout_s).payload)
        except NoDaemonError:
            return ""
