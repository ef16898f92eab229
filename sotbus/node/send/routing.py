"""Resolves a target to a destination: ``@name`` by :func:`route`, an address by :func:`sotbus.resolve.local.resolve`.

Both are pure. :class:`Router` gives them a snapshot, and a fresh one before a message is refused or forwarded.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.address import Address, AtHandle, Name, Subagent, parse, parse_target
from sotbus.comm.registry import entry_of, text_of
from sotbus.comm.session.handles import is_handle
from sotbus.comm.session.liveness import is_live
from sotbus.errors import BadHandle, FilingFailed, NoLiveSession, NotHere, NoThread, SotbusError
from sotbus.label import ANONYMOUS as ANON
from sotbus.node.folder_view import UNREADABLE
from sotbus.node.send.outgoing import FIRST_HOP
from sotbus.node.send.sender import ANONYMOUS
from sotbus.resolve.errors import NotFound, Unavailable, UnknownNode
from sotbus.resolve.local import ANY_BOX, HANDLE, HERE, LIST_HINT, Destination, Resolution, resolve
from sotbus.text import bounded, quoted

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.address import Target
    from sotbus.node.folder_view import FolderView, Seen
    from sotbus.node.messages.lines import Indexed
    from sotbus.node.peers.links import Links
    from sotbus.node.recipients.directory import Recipients
    from sotbus.node.send.outgoing import Hop

HANDLE_HINT = "send to its handle, which works across linked boxes: sotbus send @HANDLE TEXT"

STEPS = {HERE: "live", ANY_BOX: "not listed here; a send offers it to the linked boxes"}


class Snapshot(NamedTuple):
    """What a node knows at one moment.

    :param host: this box's declared host.
    :param now_s: by the folder's clock, in seconds since the epoch.
    :param sees_alive: whether the node sees the process of a handle's session on this box. The session is live then,
        even if its stamp is old because the clock was set or the machine slept.
    """

    folder: Seen
    links: Links
    host: str
    now_s: float
    sees_alive: Callable[[str], bool]

    def is_live(self, handle: str, entry: Mapping[str, Any]) -> bool:
        """Whether the session of a handle is live, by its registry entry."""
        return is_live(entry.get("last_seen"), self.now_s) or self.sees_alive(handle)


def route(handle: str, hop: Hop, snapshot: Snapshot) -> str | SotbusError:
    """The node for a handle's mail (``HERE``, the hub or ``ANY_BOX``), or the refusal, in sot-comm's order of checks.

    A linked box sends its hub what its registry does not list, a guest also what it may not append, and the hub offers
    what it does not list to every linked box. A forwarded message is not forwarded again and an offer is not offered
    again, whatever the nodes' roles: otherwise a mesh would multiply one mistyped handle without end.
    """
    folder, hub = snapshot.folder, snapshot.links.hub
    handed_on = hop.forwarded or hop.offer
    if folder.manager is None:
        if not folder.guest:
            return FilingFailed(folder.refusal)
        if handed_on:
            return FilingFailed(f"a forwarded frame reached a daemon that is not its folder's hub ({snapshot.host})")
        if hub is None:
            return FilingFailed(
                "this box is not its folder's hub and has no link to it, so nothing was filed",
                hint="sotbus keys trust <user>.<hub's host> KEY --role hub --address tcp://...",
            )
        return hub
    if folder.trouble == UNREADABLE:
        return FilingFailed(f"the registry could not be read, so @{handle} is unverified; nothing was filed")
    entry = entry_of(folder.agents, handle)
    if entry is not None and text_of(entry, "host"):
        if snapshot.is_live(handle, entry):
            return HERE
        return NoLiveSession(f"no live session holds @{handle}")
    if hub is not None and not handed_on and hop.peer != hub:
        return hub
    if hub is None and not hop.offer and snapshot.links.linked(hop.peer):
        return ANY_BOX
    return NotHere(f"no box knows that handle: {handle}")


class Router:
    """Resolves targets for one node. Deadlines are by trio's clock.

    :param sees_alive: see :class:`Snapshot`.

    *Errors*: BadRequest, BadHandle; UnknownNode; FilingFailed if the comm folder cannot be read by the deadline.
    """

    def __init__(
        self, view: FolderView, links: Links, recipients: Recipients, sees_alive: Callable[[str], bool]
    ) -> None:
        self.view = view
        self.links = links
        self.recipients = recipients
        self._sees_alive = sees_alive

    async def snapshot(self, deadline: float, since: float | None = None) -> Snapshot:
        """A recent snapshot, or one that is not older than ``since``."""
        client = self.view.client
        folder = (self.view.recent() if since is None else None) or await self._look(since, deadline)
        return Snapshot(folder, self.links, client.box.declared_host, client.clock(), self._sees_alive)

    async def _look(self, since: float | None, deadline: float) -> Seen:
        root = f"{self.view.client.folder.root} of {self.view.client.box.declared_host}"
        try:
            with trio.move_on_at(deadline):
                return await self.view.look(since=since)
            raise FilingFailed(f"the comm folder {root} did not answer in time; nothing was filed")
        except OSError as error:
            raise FilingFailed(f"the comm folder {root} cannot be read: {error.strerror or error}") from error
        except NoThread as error:
            raise FilingFailed(str(error), hint=error.hint) from error

    def check_node(self, selector: str) -> None:
        """Refuse a node selector that names another node."""
        if selector and not self.recipients.is_here(selector):
            remedy = f"; {HANDLE_HINT}" if self.links.peers else ""
            raise UnknownNode(f"no node {selector} is known here", hint=f"this node is {self.recipients.node}{remedy}")

    async def resolve(self, to: str, deadline: float, hop: Hop = FIRST_HOP) -> Resolution:
        """Where a message for a target would go."""
        if (recent := self.view.recent()) is not None and (kept := recent.routes.get(to)):
            return kept
        target = parse_target(to)
        if isinstance(target, Address):
            self.check_node(target.node)
        elif not is_handle(target.name):
            raise BadHandle(f"not a handle: {quoted(target.name)}")
        begun = trio.current_time()
        snapshot = await self.snapshot(deadline)
        found = self._find(target, hop, snapshot)
        if not found.is_here and snapshot.folder.at < begun:  # the recipient may have just joined
            found = self._find(target, hop, await self.snapshot(deadline, begun))
        elif found.is_here and isinstance(target, AtHandle):
            snapshot.folder.routes[to] = found
        return found

    def _find(self, target: Target, hop: Hop, snapshot: Snapshot) -> Resolution:
        if isinstance(target, AtHandle):
            node = route(target.name, hop, snapshot)
            if isinstance(node, SotbusError):
                return Resolution(node, [("handle", str(node))])
            step = STEPS.get(node) or f"a send asks the hub {node}"
            return Resolution(Destination(HANDLE, target, node=node), [("handle", step)])
        found = self._local(target, snapshot)
        outcome = found.outcome
        if isinstance(outcome, NotFound) and (handle := _polled_handle(target, snapshot)):
            return self._find(AtHandle(handle), hop, snapshot)
        if isinstance(outcome, Destination) and outcome.kind == HANDLE and snapshot.folder.manager is None:
            node = route(outcome.mailbox, hop, snapshot)  # only the folder's hub may append
            found.outcome = node if isinstance(node, SotbusError) else replace(outcome, node=node)
        return found

    def _local(self, address: Address, snapshot: Snapshot, *, exact: bool = False) -> Resolution:
        directory = self.recipients.directory(snapshot.folder.agents, snapshot.is_live)
        return resolve(address.recipient, directory, exact=exact)

    async def resolve_reply(self, replied_to: Indexed, deadline: float) -> Resolution:
        """Where a reply goes: to the message's sender, and to nobody in its place."""
        if replied_to.node != self.recipients.node:
            why = f"the message came from another node, {replied_to.node}; nothing was sent"
            return Resolution(Unavailable(why, hint="write to the sender's handle: sotbus send @HANDLE TEXT"))
        if replied_to.sender == ANON:
            address = Address(Name(ANON), replied_to.node)
            return Resolution(Destination(ANONYMOUS, address, "its sender is anonymous and asks for it"))
        return self._local(parse(replied_to.sender), await self.snapshot(deadline), exact=True)

    async def identity(self, named: str, deadline: float) -> str:
        """The sender that a target names, for a mute: an ID, ``anon``, or a service's name in lower case."""
        target = parse_target(named)
        if isinstance(target, Address):
            self.check_node(target.node)  # mail from other nodes is not checked against mutes
            recipient = target.recipient
            if isinstance(recipient, Subagent):
                bound = self.recipients.children.named(recipient.parent, recipient.child)
                return str(Subagent(recipient.parent, bound[0].agent_id) if len(bound) == 1 else recipient)
            if not isinstance(recipient, Name) or recipient.text.lower() == ANON:
                return str(recipient).lower()
        snapshot = await self.snapshot(deadline, trio.current_time())
        if isinstance(target, AtHandle):
            handle = target.name
        else:
            found = self._local(target, snapshot)
            handle = _polled_handle(target, snapshot) if isinstance(found.outcome, NotFound) else ""
            if not handle and found.destination().kind != HANDLE:
                return found.destination().mailbox
            handle = handle or str(recipient)
        entry = entry_of(snapshot.folder.agents, handle)
        if not (instance := text_of(entry, "instance")):
            why = "has no ID, since it has not joined by sotbus" if entry else "is not listed in this comm folder"
            raise NotFound(f"@{bounded(handle)} {why}", hint=LIST_HINT)
        return instance


def _polled_handle(address: Address, snapshot: Snapshot) -> str:
    """The handle in ``handle:repo``, which is how ``poll`` shows the sender of plain mail; ``""`` for other text.

    The repo must match, so that the label of a session that has ended does not reach a handle. In mail that a node
    filed it is ``daemon``.
    """
    handle, colon, repo = str(address).removeprefix("[").removesuffix("]").partition(":")
    entry = entry_of(snapshot.folder.agents, handle)
    matches = repo == "daemon" or (entry is not None and repo == text_of(entry, "repo"))
    return handle if colon and matches and is_handle(handle) else ""
