"""A probe that sends a message and its reply through the running node, between two temporary sessions.

The sessions register, send and read with the same code as real ones. They take no handle and keep their records in
memory, so they write nothing to the comm folder. The node removes them (:mod:`sotbus.supervision.pruning.probes`).
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

from sotbus.admin.doctor import checkup, signals
from sotbus.admin.doctor.check import Check, NotChecked, ok
from sotbus.admin.doctor.checks.node import AGAIN
from sotbus.admin.doctor.place import Place
from sotbus.bus.program import ProgramClient
from sotbus.bus.values import parse_message
from sotbus.client.connection import RESPONSE_WAIT_S, RESTART_HINT
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.mail import SERVICE_VARIABLE, in_order, own_mailboxes
from sotbus.client.session.record import Record
from sotbus.client.session.register import register_session
from sotbus.errors import SotbusError
from sotbus.plugin.assembly import assemble
from sotbus.wire.operations import PROBE, EndProbeRequest, SendRequest

NAME = "probe-mail"


def run(place: Place) -> Check:
    """Send a test message and a reply through the running node, and return the result.

    The test is skipped unless a node of this sotbus version is already running for the comm folder.

    *Cancellation*: signals are delayed until the two test sessions are removed. *Errors*: NoThread.
    """
    with signals.raised(), signals.held():
        [check] = checkup.run(place, [(NAME, _round_trip)])
    return check


def _round_trip(place: Place) -> Check:
    _require_node(place)
    sender, recipient = _ProbeSession(place, "sender"), _ProbeSession(place, "recipient")
    with _removed_afterwards(sender):
        with _step("register a session"):
            sender.register()
            address = recipient.register()
        with _step("send a message"):
            question = sender.send(address, "ping")
        with _step("read a message"):
            recipient.expect(question, "ping")
        with _step("reply to a message"):
            answer = recipient.send("", "pong", re=question)
        with _step("read a reply"):
            sender.expect(answer, "pong")
    return ok(f"a message and its reply went through the node {address.partition('@')[2]}")


def _require_node(place: Place) -> None:
    """Check that a usable node runs. *Errors*: NotChecked if there is none to test; SotbusError if it is broken."""
    view = place.node
    if view.problem:
        raise SotbusError(view.problem, hint=AGAIN)
    if view.absent:
        raise NotChecked("no node is running")
    if view.strange:
        raise NotChecked(f"the running daemon is not a usable sotbus node: {view.strange}")
    if view.version_problem:
        raise NotChecked(f"{view.version_problem}; {RESTART_HINT}")
    if not view.serves(place.folder.root):
        raise NotChecked(f"the node serves another comm folder, {view.comm_folder}")


@contextmanager
def _removed_afterwards(session: _ProbeSession) -> Iterator[None]:
    """Have the node remove this process's test sessions when the block ends."""

    def remove() -> None:
        with _step("remove the test sessions"):
            session.node.call(EndProbeRequest())

    try:
        yield
    except BaseException:
        with suppress(SotbusError):  # the node removes them itself once this process has ended
            remove()
        raise
    remove()


@contextmanager
def _step(action: str) -> Iterator[None]:
    try:
        yield
    except SotbusError as error:
        hint = AGAIN if error.outcome_unknown or not error.hint else error.hint
        raise SotbusError(f"the test could not {action}: {error}", hint=hint) from error


class _ProbeSession:
    """A temporary session that sends or receives the test message.

    It registers under a name of its own, like a program that uses the Python API. It is therefore separate from the
    terminal or agent session in which the user ran ``sotbus doctor``.
    """

    def __init__(self, place: Place, role: str) -> None:
        self._name = f"{PROBE}:{role}"
        environ = {name: value for name, value in place.environ.items() if name != SERVICE_VARIABLE}
        kind = partial(ProgramClient, self._name, "/")
        self._client = assemble(place.box, environ, place.config, lambda _: None, kind)
        self._client.settings.autostart_config, self._client.settings.may_enrol = None, False
        self._client.settings.config_path = None
        self._client.edited = Record()  # keeps the record in memory instead of in a file
        self.node = make_node_client(self._client, self._name)

    def register(self) -> str:
        """Register the session, and return its address."""
        return register_session(self._client, label=PROBE, handle=self._name, conversation=str(uuid.uuid4()))

    def send(self, to: str, text: str, re: str = "") -> str:
        """Send a message and return its ID.

        It is sent with ``quiet``, so the node wakes nobody. A wake could type text into the user's terminal.

        :param re: the ID of the message that this one replies to, if any.
        """
        return self.node.call(SendRequest(to, text, re=re, quiet=True), RESPONSE_WAIT_S).id

    def expect(self, message_id: str, text: str) -> None:
        """Read the new mail. *Errors*: SotbusError unless it contains this message."""
        boxes = own_mailboxes(self._client)
        unread = boxes.read(self._client.notify)
        messages = [parse_message(line, "") for block in in_order(unread) for line in block.splitlines()]
        boxes.advance(unread)
        if not any(message and (message.id, message.text) == (message_id, text) for message in messages):
            raise SotbusError(f"the node accepted it, but it is not in {', '.join(box.path for box in boxes)}")
