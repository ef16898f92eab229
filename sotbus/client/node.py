"""The blocking client of a node: it finds the node's socket, and makes one connection for each request.

Request classes are imported inside the methods that use them, so that a send loads only its own.
"""

from __future__ import annotations

import os
import time
from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.client.connection import (
    FIRST_ID,
    HELLO_ID,
    RESPONSE_WAIT_S,
    NoDaemonError,
    NodeConnection,
    NoResponse,
    ProtocolMismatch,
    encode,
    encode_request,
    wait_for,
)
from sotbus.client.served_folder import SECOND_NODE, OtherFolderError, describe_mismatch, is_served, read_served_folder
from sotbus.errors import NeedsNode, Refused, SotbusError
from sotbus.machine.runtime_folder import find_node_sockets, peer_credentials, socket_path
from sotbus.wire.frame_lines import PROTOCOLS
from sotbus.wire.message import shown, to_valid_unicode

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.wire.fields import R, Request
    from sotbus.wire.results import Job, Listed, Overview, Recipients, ResolvedDestination, SessionRow, Thread

SOCKET = "SOT_SOCKET"
RELAY_ENDPOINT = "SOT_RELAY_ENDPOINT"

ASK_FOLDER_S = 2.0
"""Seconds in which a node that has lost its lock file must say which comm folder it serves."""

_noted: set[str] = set()
"""The notes that this process has given. One command or bus makes many clients."""


def is_sotd_socket(endpoint: str) -> bool:
    """Check whether a socket lies where a ``sotd`` of any label keeps its own.

    A ``sotd`` sets ``$SOT_SOCKET`` to that socket in each of its rows, which says nothing about where the node is.
    """
    parent, name = os.path.split(os.path.dirname(endpoint))
    return name == "sessions" and os.path.basename(parent) in ("sot", f"sot-{os.geteuid()}")


class NodeClient:
    """A thread-safe, blocking client of a node.

    The path of the node's main socket is the first of these that is set: ``$SOT_SOCKET``, the ``socket`` argument, and
    the default in the user's runtime folder. Requests that are not part of the sot-comm protocol mostly go to the
    node's second socket, ``agent.sock``. If ``$SOT_SOCKET`` names a ``sotd``, that one is also sought as if the
    variable were not set.

    :param host: the host name under which this machine appears in the registry.
    :param socket: ``unix:/path`` or an absolute path.
    :param agent_socket: the path of ``agent.sock``, by default beside the main socket.
    :param comm_home: the comm folder (such as ``~/.sot-comm``). If no socket path is set, the client first tries the
        nodes whose lock files name this folder. That finds a node that was started with another ``$XDG_RUNTIME_DIR``,
        and so does not listen at this process's default path.
    :param is_named: whether the caller chose ``comm_home``. The node of another folder is then used only at a socket
        path that is set.
    :param notify: receives a note if the caller did not choose ``comm_home``, and the node serves another folder.
    :param name: the caller's handle.
    :param conversation: the ID of the calling conversation, if the process acts for several.
    :param pin: the self file that the caller's environment selects, as its slot; ``""`` for none, and None if unknown.
    :param find_handle: returns the handle to name on ``agent.sock`` if ``name`` is empty.
    :param register: registers a caller in which the node finds no session, and returns whether to repeat the request.
    :param start: tries to start a node within a timeout in seconds, and returns whether a node now runs.
    :param start_hint: returns the remedy to suggest if no node is running.
    :param elsewhere: returns further paths of the main socket, to try if no path is set and the usual ones fail.
    :param possible_agent_socket: a further path of ``agent.sock``, used only if the main socket's process has it.
    """

    def __init__(
        self,
        environ: Mapping[str, str],
        host: str,
        *,
        socket: str | None = None,
        agent_socket: str | None = None,
        comm_home: str | None = None,
        is_named: bool = False,
        notify: Callable[[str], None] | None = None,
        name: str = "",
        conversation: str = "",
        pin: str | None = None,
        find_handle: Callable[[], str] = str,
        register: Callable[[], bool] = lambda: False,
        start: Callable[[float], bool] = lambda _: False,
        start_hint: Callable[[], str] = lambda: "run 'sotbus serve' to start the node",
        elsewhere: Callable[[], list[str]] = list,
        possible_agent_socket: str | None = None,
    ) -> None:
        self._is_named = is_named
        self._notify = notify
        self._possible_agent_socket = possible_agent_socket
        self._elsewhere = elsewhere
        self._environ = environ
        self._endpoint = environ.get(SOCKET) or socket
        self._socket = socket
        self._agent_socket = agent_socket
        self._comm_home = comm_home
        self._find_handle = find_handle
        self._register = register
        self._start = start
        self._start_hint = start_hint
        self._session: dict[str, object] = {"conversation": to_valid_unicode(conversation)} if conversation else {}
        if pin is not None:
            self._session["pin"] = pin
        self._hello = {
            "client_id": "sot-comm",
            "last_seen_revision": 0,
            "protocol": PROTOCOLS[0],
            "app_version": "comm",
            "host": to_valid_unicode(host),
            "os_user": f"uid:{os.geteuid()}",
            "role": "agent" if environ.get("SOT_WORKSPACE") else "cli",
            "name": name,
        }

    @classmethod
    def relay(cls, environ: Mapping[str, str], host: str, *, name: str = "") -> NodeClient | None:
        """Return a client of the daemon at ``$SOT_RELAY_ENDPOINT``, or None if that variable is not set.

        That daemon runs on the hub, the machine that forwards mail for the others.
        """
        endpoint = environ.get(RELAY_ENDPOINT)
        return cls({**environ, SOCKET: endpoint}, host, name=name) if endpoint else None

    def as_person(self, answers_to: str = "") -> NodeClient:
        """Return a client of the same node whose requests are made as the person, and not as the caller's session.

        Only the person's own commands may use this: no MCP tool, and no command that an agent is allowed to run.

        :param answers_to: the person's mailbox on another box, which gets the answers and the results of jobs.
        """
        from copy import copy

        person = copy(self)
        person._session = {"as_person": True, "answers_to": answers_to}
        return person

    @property
    def path(self) -> str:
        """The path of the node's main socket, as configured or by default.

        *Errors*: NoDaemonError if the configured value is not a valid socket path.
        """
        return _socket_path(self._endpoint or socket_path(self._environ))

    def candidates(self, for_agents: bool = False) -> list[str]:
        """Return the socket paths at which the node may be listening, in the order in which to try them.

        :param for_agents: return the paths of ``agent.sock`` instead of the main socket.

        *Errors*: as :attr:`path`.
        """
        if not for_agents:
            return self._main_sockets(self._endpoint)
        if self._agent_socket:
            return [_socket_path(self._agent_socket)]
        return [agent_socket_beside(path) for path, _ in self._usual_sockets(for_agents)]

    def _usual_sockets(self, for_agents: bool) -> list[tuple[str, bool]]:
        """Return the main socket of each node to try, and whether the environment or the config sets that path."""
        endpoints = [self._endpoint]
        if for_agents and is_sotd_socket(self._environ.get(SOCKET, "")):
            endpoints.append(self._socket)
        return [(path, bool(endpoint)) for endpoint in endpoints for path in self._main_sockets(endpoint)]

    def _main_sockets(self, endpoint: str | None) -> list[str]:
        own = _socket_path(endpoint or socket_path(self._environ))
        others = find_node_sockets(self._environ, self._comm_home) if self._comm_home and not endpoint else ()
        return [*(path for path in others if path != own), own]

    def call(self, request: Request[R], timeout_s: float | None = None) -> R:
        """Send a request to the node and return its result. It is resent only if the node has certainly ignored it.

        :param timeout_s: the time limit for connecting and receiving the response; the default comes from
            :func:`wait_for`. If a node must be started first, that may take up to 5 s more, or 10 s during a restart.

        *Errors*: NeedsNode, BadRequest or TooLarge, in which case nothing was sent; Refused if the node rejects the
        request; NoResponse if it does not answer.
        *Cancellation*: KeyboardInterrupt closes the connection; the request may still be carried out.
        """
        timeout_s = wait_for(request) if timeout_s is None else timeout_s
        try:
            return self._call(request, timeout_s)
        except Refused as error:
            if not error.no_session or self._session.get("as_person") or not self._register():
                raise
        return self._call(request, timeout_s)

    def _call(self, request: Request[R], timeout_s: float) -> R:
        frame, deadline = encode_request(FIRST_ID, request), time.monotonic() + timeout_s
        start_s = min(timeout_s, RESPONSE_WAIT_S)
        outcome = "; nothing was sent" if request.is_mail else ""
        try:
            connection = self._open(request.for_agents, deadline)
        except NoDaemonError as error:
            if not request.for_agents:
                raise
            connection = self._start_node(error, start_s, outcome)
            deadline = time.monotonic() + timeout_s
        try:
            return connection.exchange(request, frame, deadline)
        except ProtocolMismatch:
            if not self.negotiate(request.for_agents, deadline):
                raise
            connection.close()
            connection = self._open(request.for_agents, deadline)
            return connection.exchange(request, frame, deadline)
        except Refused as error:
            if not (request.for_agents and connection.was_ignored(error)):
                raise
            connection.close()
            connection = self._start_node(error, start_s, outcome)
            return connection.exchange(request, frame, time.monotonic() + timeout_s)
        finally:
            connection.close()

    def negotiate(self, for_agents: bool, deadline: float) -> bool:
        """Check whether the daemon accepts the newer protocol version, after it has rejected a request's version.

        If it does, the client uses that version from now on, and the failed request may be sent again. The check sends
        only the ``hello`` greeting. It sends no request, because some daemons of sot-comm would carry it out even after
        rejecting the greeting.

        *Errors*: Refused if the daemon speaks the newer version, but refuses this client for another reason. It has
        then carried out nothing.
        """
        older, newer = PROTOCOLS
        try:
            connection = self._open(for_agents, deadline, protocol=newer)
        except NoDaemonError:
            return False
        is_accepted = connection.greet(deadline)
        connection.close()
        connection.check_admitted()
        self._hello["protocol"] = newer if is_accepted else older
        return is_accepted

    def is_other_program(self, request: Request[R]) -> bool:
        """Greet the daemon before sending it a request, and return whether it is not a sotbus node.

        *Errors*: NoDaemonError, Refused, NoResponse; nothing was sent.
        """
        deadline = time.monotonic() + RESPONSE_WAIT_S
        connection = self._open(False, deadline)
        is_accepted = connection.greet(deadline)
        connection.close()
        if not is_accepted and not isinstance(error := connection.failure(request, written=False), ProtocolMismatch):
            raise error
        return not connection.version

    def recipients(self, node: str = "", status: str = "", name: str = "", topic: str = "") -> list[Listed]:
        """Return the recipients that match the filters, without the other fields of :meth:`listing`."""
        return self.listing(node, status, name, topic=topic).recipients

    def listing(
        self, node: str = "", status: str = "", name: str = "", *, down: bool = False, topic: str = ""
    ) -> Recipients:
        """List the recipients, joining all pages of :class:`RecipientsRequest`. *Errors*: as :meth:`call`."""
        from sotbus.wire.listing import Filter
        from sotbus.wire.recipients import Recipients, RecipientsRequest

        if topic:
            from sotbus.wire.topics import read_topic

            topic = read_topic(topic)
        request = RecipientsRequest(node=node, status=Filter(status, name).status, name=name, down=down, topic=topic)
        pages = [self.call(request)]
        while pages[-1].more:
            skip = sum(len(page.recipients) for page in pages)
            pages.append(self.call(replace(request, skip=skip)))
        return Recipients.joined(pages)

    def overview(self) -> Overview:
        """Fetch the data that ``sotbus top`` shows: sessions, links and recent failures.

        All pages are fetched and merged. No node is started if none is running. *Errors*: as :meth:`call`.
        """
        from sotbus.wire.operations import OverviewRequest

        sessions: list[SessionRow] = []
        try:
            while (page := self.call(OverviewRequest(len(sessions)))).more:
                sessions += page.sessions
        except OtherFolderError:
            raise
        except NoDaemonError as error:
            raise NeedsNode("the node is not running", hint=self._start_hint()) from error
        except NoResponse as error:
            raise NeedsNode("the node is not responding", hint="run 'sotbus doctor'") from error
        page["sessions"] = list({session.address: session for session in (*sessions, *page.sessions)}.values())
        return page

    def thread(self, message_id: str) -> list[str]:
        """Return a message's whole thread (the message and its related replies) as stored lines of JSON.

        *Errors*: as :meth:`call`.
        """
        return [line for page in self.thread_pages(message_id) for line in page.lines]

    def thread_pages(self, message_id: str) -> list[Thread]:
        """Return all pages of a message's thread. *Errors*: as :meth:`call`."""
        from sotbus.wire.operations import ThreadRequest

        pages = [self.call(ThreadRequest(message_id, 0))]
        while pages[-1].more:
            pages.append(self.call(ThreadRequest(message_id, sum(len(page.lines) for page in pages))))
        return pages

    def jobs(self) -> list[Job]:
        """Return the node's unfinished and recent jobs, oldest first. *Errors*: as :meth:`call`."""
        from sotbus.wire.operations import JobsRequest

        jobs: list[Job] = []
        while (page := self.call(JobsRequest(len(jobs)))).more:
            jobs += page.jobs
        return jobs + page.jobs

    def resolve(self, to: str) -> ResolvedDestination:
        """Return the recipient that ``to`` names. *Errors*: as :meth:`call`; Refused if it names none, or several."""
        from sotbus.wire.operations import ResolveRequest

        found = self.call(ResolveRequest(to)).resolution
        if found.destination is None:
            error = Refused(found.detail, found.error, hint=found.hint)
            error.candidates, error.nodes = tuple(found.candidates), tuple(found.nodes)
            raise error
        return found.destination

    def connect(self, timeout_s: float = RESPONSE_WAIT_S, for_agents: bool = False) -> NodeConnection:
        """Connect to a running node and return the connection. Nothing is sent, and no node is started.

        *Errors*: NoDaemonError if no node accepts the connection within ``timeout_s`` seconds.
        """
        connection = self._open(for_agents, time.monotonic() + timeout_s)
        if connection.ended:
            connection.close()
            raise NoDaemonError(f"the node at unix:{connection.path} is not accepting connections")
        return connection

    def connect_to_transport(self, plugin: str, timeout_s: float) -> NodeConnection:
        """Connect to a plugin's transport in a running node. The connection's socket then carries that plugin's bytes.

        *Errors*: NoDaemonError if no node runs; Refused if it refuses, or does not answer within ``timeout_s`` seconds.
        """
        deadline = time.monotonic() + timeout_s
        connection = self._open(False, deadline, transport=plugin)
        if not connection.greet(deadline):
            connection.close()
            raise Refused(connection.why_not_greeted(), "unavailable")
        return connection

    def _open(self, for_agents: bool, deadline: float, **changes: object) -> NodeConnection:
        fields = self._hello
        if for_agents:
            fields = {**fields, **self._session, "name": fields["name"] or self._find_handle()}
        hello = encode(HELLO_ID, "hello", {**fields, **changes})
        if for_agents and self._agent_socket:
            return NodeConnection(_socket_path(self._agent_socket), hello, deadline)

        def connect(main: str, is_set: bool) -> NodeConnection:
            connection = NodeConnection(agent_socket_beside(main) if for_agents else main, hello, deadline)
            try:
                self._check_folder(main, is_set)  # only now, since a node may have just replaced another
            except OtherFolderError:
                connection.close()
                raise
            return connection

        *others, own = self._usual_sockets(for_agents)
        for main, is_set in others:
            try:
                return connect(main, is_set)
            except NoDaemonError:  # a killed node left its lock file
                continue
        try:
            return connect(*own)
        except NoDaemonError:
            for main in () if self._endpoint else self._elsewhere():
                try:
                    return connect(_socket_path(main), False)
                except NoDaemonError:
                    continue
            if for_agents and self._possible_agent_socket:
                return self._open_same_node(self._possible_agent_socket, hello, deadline)
            raise

    def _check_folder(self, main: str, is_set: bool) -> None:
        """Check that the caller may use the node with this main socket. *Errors*: OtherFolderError.

        :param is_set: whether the environment or the config sets that path.
        """
        home = self._comm_home
        if home is None:
            return
        if self._is_named and not is_set:
            served = read_served_folder(main)
            if not served and main == self.path and not os.path.exists(agent_socket_beside(main)):
                return  # the user has put another program's daemon in the node's place
            served = served or self._ask_folder(main)
            if not is_served(home, served, main):
                raise OtherFolderError(describe_mismatch(main, served, home), hint=SECOND_NODE)
        elif not self._is_named and self._notify:
            served = read_served_folder(main)
            if served and not is_served(home, served, main):
                note = f"note: {describe_mismatch(main, served, home)}"
                if note not in _noted:
                    _noted.add(note)
                    self._notify(note)

    def _ask_folder(self, main: str) -> str:
        """Ask the daemon at a socket for its comm folder. Return ``""`` if it does not say."""
        from sotbus.wire.operations import StatusRequest

        try:
            status = NodeClient({}, str(self._hello["host"]), socket=main).call(StatusRequest(), ASK_FOLDER_S).status
        except SotbusError:
            return ""
        return status.comm_folder if status else ""

    def _open_same_node(self, path: str, hello: bytes, deadline: float) -> NodeConnection:
        """Connect to a socket if the process of the main socket listens there. *Errors*: NoDaemonError."""
        main = self.connect(deadline - time.monotonic())
        pid = peer_credentials(main.sock).pid
        main.close()
        connection = NodeConnection(path, hello, deadline)
        if connection.ended or peer_credentials(connection.sock).pid != pid:
            connection.close()
            raise OtherFolderError(f"unix:{path} belongs to another node", hint=SECOND_NODE)
        return connection

    def _start_node(self, cause: SotbusError, timeout_s: float, outcome: str) -> NodeConnection:
        """Start the node and connect to ``agent.sock``. *Errors*: NeedsNode, whose text ends with ``outcome``."""
        try:
            if self._start(timeout_s):
                return self._open(True, time.monotonic() + timeout_s)
        except NoDaemonError:
            pass
        if isinstance(cause, OtherFolderError):
            raise NeedsNode(f"{cause}{outcome}", hint=cause.hint)
        raise NeedsNode(f"this request needs the node, which is not running{outcome}", hint=self._start_hint())


def agent_socket_beside(path: str) -> str:
    """Return the default path of a node's second socket, ``agent.sock``, given the path of its main socket."""
    return os.path.join(os.path.dirname(path), "agent.sock")


def _socket_path(endpoint: str) -> str:
    path = endpoint.removeprefix("unix:")
    if os.path.isabs(path):
        return path
    what = shown(endpoint)[:200]
    if endpoint.startswith(("ssh:", "pipe:")):
        raise NoDaemonError(
            f"{endpoint.partition(':')[0]} endpoints are not supported: {what}",
            hint="sotbus reaches a daemon only at unix:/path. A sotbus node can be the hub instead, also of sot-comm "
            "boxes: run 'sotbus setup' on the hub, and 'sotbus link HUB' here",
        )
    raise NoDaemonError(f"{what!r} is not a valid endpoint", hint="use unix:/path, with an absolute path")
