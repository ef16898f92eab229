"""Sending a message to a handle's inbox, directly or through a daemon (sot-comm v1, The inbox)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from sotbus.errors import (
    CannotAppend,
    NeedsNode,
    NoLiveSession,
    NotHere,
    NotJoined,
    RegistryUnreadable,
    SotbusError,
)
from sotbus.folder.registry import handles
from sotbus.folder.registry.entry import Entry
from sotbus.machine import NO_NODE, system
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.client.session.client import Client
    from sotbus.client.session.self_file import SelfFile

NoDaemonError = Callable[[], SotbusError]


class Outbox:
    """A sender of messages to handles.

    The constructor reads the registry and verifies the session's identity; later sends reuse both results.

    *Errors* of the constructor: :class:`NotJoined` and GateRefused; nothing was sent.
    """

    __slots__ = ("_repo", "agents", "client", "fields", "sender")

    def __init__(self, client: Client) -> None:
        self.client = client
        agents, sender = self._identify()
        self.agents: dict[str, Any] = agents
        self.sender: SelfFile = sender
        self._repo = message.to_valid_unicode(self.sender.repo)
        self.fields: Mapping[str, object] = message.NO_FIELDS
        """The optional fields of each message; see :data:`sotbus.wire.message_fields.FIELDS`."""

    def _identify(self) -> tuple[dict[str, Any], SelfFile]:
        """Return the registry's entries, and the name and project that the messages are from."""
        client = self.client
        try:
            agents = client.registry.agents()
        except RegistryUnreadable as error:
            who = client.identity({})
            raise NotJoined(
                f"the registry could not be read, so identity @{who.handle} is unverified; nothing was sent",
                hint=error.hint,
            ) from error
        sender = client.identity(agents, adopt=True)
        me = sender.handle
        if me not in agents:
            raise NotJoined(
                f"your identity @{me} has no registry row; "
                f"reclaim it with {client.folder.bin}/comm-join.sh --name {me}",
                hint=f"run 'sotbus join --name {me}'",
            )
        return agents, sender

    def send(self, to: str, text: str, *, broadcast: bool = False, message_id: str | None = None) -> bool:
        """Send a message. Return True if this process wrote it to the inbox, or False if a daemon did.

        A daemon (a node, or another sot-comm server) is asked if this process may not append to the inbox, or the
        recipient is not in the registry; see :meth:`hand_over`. There is no retry (sot-comm v1, The wire).

        :param to: the recipient's handle.
        :param broadcast: mark the message as part of a broadcast, by leaving the stored ``to`` field empty.
        :param message_id: an idempotency key: repeated calls store the message only once. Needs a node.

        *Durability*: when this returns the message is on disk.
        *Errors*: any :class:`SotbusError`. The message was not stored, unless the error has ``outcome_unknown`` set.
        """
        alone = self.file_here(to, text, broadcast=broadcast, message_id=message_id)
        if alone is None:
            return True
        try:
            self.hand_over(to, text, alone, broadcast=broadcast, message_id=message_id)
        except SotbusError as error:
            if error.code == NotHere.code and not error.hint:
                from sotbus.client.session.unprompted import first_prompt_hint, unprompted

                error.hint = first_prompt_hint(to, unprompted(self.client))
            raise
        return False

    def broadcast(self, text: str) -> Iterator[tuple[str, SotbusError | None]]:
        """Send a copy of a message to every other handle. Yield each handle with its error, or with None on success."""
        for to in self.others():
            try:
                self.send(to, text, broadcast=True)
            except SotbusError as error:
                yield to, error
            else:
                yield to, None

    def file_here(
        self, to: str, text: str, *, broadcast: bool = False, message_id: str | None = None
    ) -> NoDaemonError | None:
        """Try to append a message directly to the recipient's inbox, without a daemon. Return None on success.

        If only a daemon can deliver the message, write nothing and return an error factory. The caller should then try
        a daemon, and raise the factory's error if none is reachable. See :meth:`send` for the parameters.
        """
        client = self.client
        handles.check(to)
        message.check_text(text, client.settings.max_text_bytes)
        if message_id is not None:
            return lambda: NeedsNode(
                "sending with a message ID needs the node", hint="" if system.may_run_node() else NO_NODE
            )
        entry = Entry.find_or_empty(self.agents, to)
        if not entry.host:
            if broadcast:
                raise NotHere(f"no such handle: {to}")
            return lambda: self._not_listed(to)
        clock_s = client.clock()
        if not entry.is_live(clock_s):
            from sotbus.machine.times import local_stamp

            seen = message.shown(local_stamp(entry.last_seen) or "an unknown time")
            now = local_stamp(message.stamp(clock_s))
            raise NoLiveSession(
                f"no live session holds @{to}",
                hint=f"@{to} was last seen at {seen}, and this box's clock says {now}; a session "
                "is live for ten minutes after its last command, or for as long as a node watches it",
            )
        try:
            client.writer_gate.manager()  # first, so that a box that may not append loads no delivery
        except CannotAppend as error:
            refusal = error
            return lambda: refusal
        client.delivery.file(self.sender.handle, to, self._repo, text, broadcast=broadcast, more=self.fields)
        return None

    def hand_over(
        self, to: str, text: str, alone: NoDaemonError, *, broadcast: bool = False, message_id: str | None = None
    ) -> None:
        """Ask a daemon to deliver the message; :meth:`Relay.chosen` says which.

        If this box's own daemon is not running, the mail goes to ``$SOT_RELAY_ENDPOINT``, or for a listed handle also
        to a local ``sotd``.

        *Errors*: the daemon's error, or the one that ``alone()`` returns if no daemon is reachable.
        """
        from sotbus.client.session.autostart import START_S, ensure_node
        from sotbus.client.session.relay import Relay, send_to_own_daemon
        from sotbus.wire.operations import FileRequest

        client = self.client
        request = FileRequest(self.sender.handle, to, text, broadcast, message_id, more=self.fields)
        if message_id is not None or client.has_others():  # on a single box, a mistyped handle must not start a node
            ensure_node(client, START_S)
        if relay := Relay.chosen(client, to, self.agents):
            relay.send(request)
            return
        try:
            send_to_own_daemon(client, request)
        except NeedsNode as missing:
            relay = Relay.find(client)
            if relay is None or not (relay.is_named or (to in self.agents and message_id is None)):
                raise alone() from missing
            relay.send(request, unreachable=alone)

    def _not_listed(self, to: str) -> SotbusError:
        """Return the error for a handle that is not in this comm folder, when no daemon is reachable."""
        if not self.client.has_others():
            return NotHere(f"no box knows that handle: {to}")
        return NeedsNode(
            f"@{to} is not in this comm folder, and other boxes cannot be asked because the node is not running; "
            "nothing was sent",
            hint="run 'sotbus serve' to start the node" if system.may_run_node() else NO_NODE,
        )

    def expects(self, to: str) -> bool:
        """Check whether a broadcast should reach a handle, that is, whether it is live by this box's clock."""
        entry = Entry.find(self.agents, to)
        return entry is not None and entry.is_live(self.client.clock())

    def others(self) -> list[str]:
        """Return the candidates for a broadcast: every handle except the sender's."""
        return [to for to in self.agents if to != self.sender.handle]


def check_same_handle(now: str, handle: str) -> None:
    """Raise :class:`NotJoined` if the session's current handle, ``now``, is no longer ``handle``."""
    if now != handle:
        raise NotJoined(f"this session's handle changed from @{handle} to @{now}", hint="open the bus again")


def touch(client: Client, handle: str, agents: Mapping[str, Any] | None = None) -> None:
    """Update a handle's ``last_seen``, at most once per second. Best effort (sot-comm v1, Bounds).

    :param agents: the registry's entries, if the caller has just read them.
    """
    now = message.stamp(client.clock())

    def change(entry: Entry) -> bool:
        if entry.last_seen == now:
            return False
        entry.last_seen = now
        return True

    try:
        entry = client.registry.find(handle) if agents is None else Entry.find(agents, handle)
        if entry is not None and entry.last_seen != now:
            client.registry.edit(handle, change, client.settings.touch_wait_s)
    except (SotbusError, OSError):
        return
