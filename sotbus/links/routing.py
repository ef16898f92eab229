"""The choice of a message's destination.

``@name`` is handled by :func:`route`, and an address by :func:`sotbus.wire.resolve.local.resolve`. Neither does I/O:
:class:`Router` gives them a cached snapshot of the registry, and a fresh snapshot before a message is refused or
forwarded. An address that may be on another node goes to :class:`sotbus.links.view.View`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from sotbus.config.peers import Right
from sotbus.errors import BadHandle, BadRequest, FilingFailed, NoLiveSession, NotHere, NoThread, Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.handles import is_handle
from sotbus.links import colleagues, rights
from sotbus.links.name_exchange import NameExchange
from sotbus.links.view import View, remote
from sotbus.machine.text import bounded, quoted
from sotbus.state.messages.mutes import WILDCARDS, NotOneSender
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.sessions.registry_view import RegistryTrouble
from sotbus.state.values import FIRST_HOP
from sotbus.wire import subcodes
from sotbus.wire.address import Address, AtHandle, Name, Subagent, parse, parse_target, without_label
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import ANONYMOUS as ANON
from sotbus.wire.label import HUMAN, SPAWN
from sotbus.wire.message import NOTICE_SENDER
from sotbus.wire.peer_operations import LEFT_TO_OTHER, NOT_LIVE
from sotbus.wire.resolve.errors import Ambiguous, Gone, NotFound, Unavailable, UnknownNode, Unresolved, unlisted
from sotbus.wire.resolve.local import (
    ANY_BOX,
    HERE,
    ResolvedTarget,
    ResolveResult,
    claims_on,
    resolve,
)
from sotbus.wire.resolve.view import looked_up

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.config.peers import Peer
    from sotbus.links.first_prompts import FirstPrompts
    from sotbus.links.links import Links
    from sotbus.state.sessions.directory import LocalRecipients
    from sotbus.state.sessions.registry_view import FolderView, RegistrySnapshot
    from sotbus.state.sessions.renames import Renames
    from sotbus.state.values import Hop, Indexed
    from sotbus.wire.address import Target
    from sotbus.wire.resolve.directory import RegisteredSession

STEPS = {HERE: "live", ANY_BOX: "not registered here; a send would be offered to the linked boxes"}


def appender(snapshot: RegistrySnapshot, links: Links) -> str | SotbusError:
    """Choose the node that appends to the inboxes of this box's comm folder, for handles and addresses alike.

    Return ``HERE``, the hub's name if this box is a guest that may not append, or the error to report.
    """
    if snapshot.manager is not None:
        return HERE
    if not snapshot.guest:
        return FilingFailed(snapshot.refusal, hint=snapshot.hint)
    return links.hub or FilingFailed(
        "this box is not its folder's hub and has no link to it, so nothing was filed",
        hint="run 'sotbus link HUB', where HUB is the box that owns the comm folder",
    )


def route(
    handle: str, hop: Hop, snapshot: RegistrySnapshot, links: Links, host: str, is_live: Callable[[str, Entry], bool]
) -> str | SotbusError:
    """Choose where mail for a handle goes. Return ``HERE``, the hub's name, ``ANY_BOX`` or the error to report.

    The hub is the central box, to which the others link. The checks are in the order that sot-comm specifies:

    - A box that mounts the hub's mailboxes, but may not append to them, forwards the mail to the hub.
    - Mail for a handle in this box's registry is filed ``HERE``, or refused if the handle is not live. Of several
      boxes that share a registry and are offered the mail, only the one with the handle's session files it.
    - Any other mail is forwarded to the hub. The hub itself offers it to every box linked to it (``ANY_BOX``).

    A message is never forwarded twice or offered twice, whatever the nodes' roles. Otherwise mail for a mistyped handle
    could circle for ever among nodes that are all linked to each other. Mail that a guest has resolved is not passed on
    at all, and the guest has judged whether its handle may get it.

    :param host: this box's host name; see :attr:`Router.host`.
    :param is_live: see :meth:`Router.is_live`.
    """
    hub = links.hub
    handed_on = hop.forwarded or hop.offer
    if (node := appender(snapshot, links)) != HERE:
        if snapshot.guest and handed_on:
            return FilingFailed(f"a forwarded frame reached a daemon that is not its folder's hub ({host})")
        return node
    if snapshot.trouble == RegistryTrouble.UNREADABLE:
        return FilingFailed(f"the registry could not be read, so @{handle} is unverified; nothing was filed")
    entry = Entry.find(snapshot.agents, handle)
    if entry is not None and entry.host:
        if not entry.is_on(host) and any(map(entry.is_on, hop.others)):
            return Refused(f"@{handle} is left to {bounded(entry.host)}, which shares this comm folder", LEFT_TO_OTHER)
        if hop.for_guest or is_live(handle, entry):
            return HERE
        return NoLiveSession(f"no live session holds @{handle}")
    if hop.for_guest:
        return NotHere(f"@{handle} is not in the comm folder of the hub {host}, which is not the guest's folder")
    if hub is not None and not handed_on and hop.peer != hub:
        return hub
    if hub is None and not hop.offer and links.linked(hop.peer):
        return ANY_BOX
    return NotHere(f"no box knows that handle: {handle}")


class RunsElsewhere(BadRequest):
    """A handle's session runs on another host that shares the comm folder. ``candidates`` has its address there."""

    subcode = subcodes.ELSEWHERE

    def __init__(self, handle: str, host: str) -> None:
        super().__init__(f"{handle} is a session of {host}", hint=f"run the command on {host}")
        self.candidates = (f"{handle}@{host}",)


class Router:
    """The pipeline's resolving stage, which finds a target's destination. Deadlines use trio's clock.

    :param sees_alive: checks whether the node sees the process of a handle's session on this box.
    :param first_prompts: adds a hint to the refusal of an unknown name.
    :param renames: is asked for new labels before a label is used, or a name refused.

    *Errors*: BadRequest, BadHandle; UnknownNode; FilingFailed if the comm folder cannot be read by the deadline.
    """

    def __init__(
        self,
        view: FolderView,
        links: Links,
        recipients: LocalRecipients,
        sees_alive: Callable[[str], bool],
        first_prompts: FirstPrompts | None = None,
        renames: Renames | None = None,
    ) -> None:
        self.view = view
        self.links = links
        self.recipients = recipients
        self.nodes = View(recipients.own, links, NameExchange(links, view, recipients))
        self._sees_alive = sees_alive
        self._first_prompts = first_prompts
        self._renames = renames

    async def snapshot(self, deadline: float, since: float | None = None) -> RegistrySnapshot:
        """Return a snapshot of the registry, which may come from the cache.

        :param since: see :meth:`FolderView.look`. If None, any recent snapshot will do.
        """
        return (self.view.recent() if since is None else None) or await self._look(since, deadline)

    @property
    def host(self) -> str:
        """This box's host name, or ``$SOT_SELF_HOST`` if that is set."""
        return self.view.client.box.declared_host

    def is_live(self, handle: str, entry: Entry) -> bool:
        """Check whether a handle's session is live. Any thread may call this.

        It is live if its registry entry has a recent ``last_seen`` time, or if its process runs on this box. The time
        alone can be too old after the clock was changed or the machine slept.
        """
        return entry.is_live(self.view.client.clock()) or self._sees_alive(handle)

    async def _look(self, since: float | None, deadline: float) -> RegistrySnapshot:
        root = f"{self.view.client.folder.root} on {self.view.client.box.declared_host}"
        try:
            with trio.move_on_at(deadline):
                return await self.view.look(since=since)
            raise FilingFailed(f"the comm folder {root} did not respond in time; nothing was filed")
        except OSError as error:
            raise FilingFailed(f"cannot read the comm folder {root}: {error.strerror or error}") from error
        except NoThread as error:
            raise FilingFailed(str(error), hint=error.hint) from error

    async def resolve(self, to: str, deadline: float, hop: Hop = FIRST_HOP) -> ResolveResult:
        """Find the destination of a message addressed to ``to``."""
        target = self.recipients.person.expand(parse_target(to))
        if isinstance(target, AtHandle):
            if not is_handle(target.name):
                raise BadHandle(f"not a handle: {quoted(target.name)}")
        elif target.node:
            await self.nodes.refresh_candidates(target.node, deadline)
            if (far := self.nodes.explicit(target)) is not None:
                return ResolveResult(far)
            if mailbox := self._find_answers_mailbox(str(target.recipient)):
                return ResolveResult(mailbox)
        labelled = await self.confirm_label(target, deadline)
        found = await self._find_in_view(target, hop, deadline)
        if await self._was_renamed(target, found, labelled, deadline):
            found = await self._find_in_view(target, hop, deadline)
        return await self._with_hint(found, target, deadline)

    def _find_answers_mailbox(self, name: str) -> ResolvedTarget | None:
        """Return the person's mailbox on this node if it has this name, and the inbox is on another node."""
        person = self.recipients.person
        return person.find_mailbox() if not person.name and name.lower() == person.mailbox.lower() else None

    async def _find_in_view(self, target: Target, hop: Hop, deadline: float) -> ResolveResult:
        found, snapshot = await self._find_fresh(target, hop, deadline)
        if (
            isinstance(target, Address)
            and not target.node
            and self.links.federated
            and not _polled_handle(target, snapshot)
        ):
            found = await self._over_view(target, found, snapshot, deadline)
        return found

    async def confirm_label(self, target: Target, deadline: float) -> Sequence[RegisteredSession]:
        """Return the sessions that have ``target`` as their label. An agent may have been renamed a moment ago."""
        if any(session.harness for session in self._list_labelled(target)):
            await self.read_renames(deadline)
        return self._list_labelled(target)

    async def read_renames(self, deadline: float) -> None:
        """Apply the names that agents have been given since the node last looked."""
        if self._renames is not None:
            await self._renames.catch_up(deadline)

    def _list_labelled(self, target: Target) -> Sequence[RegisteredSession]:
        """Return the sessions that have ``target`` as their label."""
        if isinstance(target, Address) and isinstance(target.recipient, Name):
            return self.recipients.instances.labels.get(target.recipient.text, ())
        return ()

    async def _was_renamed(
        self, target: Target, found: ResolveResult, before: Sequence[RegisteredSession], deadline: float
    ) -> bool:
        """Check whether a name was refused only because a session has just taken it.

        :param before: the sessions that had this label before the search that returned ``found``.
        """
        is_name = isinstance(target, Address) and isinstance(target.recipient, Name)
        if not (is_name and isinstance(found.outcome, NotFound)):
            return False
        await self.read_renames(deadline)
        return self._list_labelled(target) != before

    async def _with_hint(self, found: ResolveResult, target: Target, deadline: float) -> ResolveResult:
        """Add a hint to a "not found" error if the name belongs to an agent that has had no prompt yet.

        The person's inbox also gets one, if its name was written as a handle, or if it is not called ``human``.
        """
        person = self.recipients.person
        if isinstance(target, AtHandle) and isinstance(found.outcome, NotHere) and person.is_called(target.name):
            found.outcome.hint = f"the person's inbox is not a handle; send to {target.name}, without the @"
        elif isinstance(found.outcome, NotFound) and str(target).lower() == HUMAN and person.address:
            found.outcome.hint = f"the person's inbox is {person.address}"
        if self._first_prompts and isinstance(found.outcome, NotFound | NotHere):
            name = target.name if isinstance(target, AtHandle) else str(target.recipient)
            if hint := await self._first_prompts.hint(name, deadline):
                found.outcome.hint = hint
        return found

    async def _find_fresh(self, target: Target, hop: Hop, deadline: float) -> tuple[ResolveResult, RegistrySnapshot]:
        begun = trio.current_time()
        snapshot = await self.snapshot(deadline)
        found = self._find(target, hop, snapshot)
        if not found.is_here and snapshot.at <= begun:  # the recipient may have just joined
            snapshot = await self.snapshot(deadline, begun)
            found = self._find(target, hop, snapshot)
        return found, snapshot

    async def _over_view(
        self, target: Address, found: ResolveResult, snapshot: RegistrySnapshot, deadline: float
    ) -> ResolveResult:
        """Resolve an address without ``@node`` on this node and on others.

        :param found: the result of resolving it on this node alone. If that says that the session has ended, and no
            peer has a match, that error is returned instead of "not found".
        """
        wanted = target.recipient
        may_be_beyond = isinstance(wanted, Name) and isinstance(found.outcome, SotbusError)
        if self.links.in_view or may_be_beyond:
            claims = claims_on(looked_up(wanted), self.recipients.directory(snapshot.agents, self.is_live))
            local = found.outcome
            found, is_local = await self.nodes.decide(wanted, claims, deadline, snapshot.guest)
            if is_local:  # again, since the peers may have taken seconds
                fresh, _ = await self._find_fresh(target, FIRST_HOP, deadline)
                return ResolveResult(fresh.outcome, found.steps + fresh.steps, unreachable=found.unreachable)
            if isinstance(found.outcome, NotFound) and isinstance(local, Gone):
                found.outcome = local
        if isinstance(found.outcome, Unresolved):
            found.outcome.generic_hint = self.nodes.not_found_hint(wanted, found.outcome)
        return found

    async def resolve_for_peer(self, to: str, deadline: float, hop: Hop) -> ResolveResult:
        """Find the destination of a message that a peer sent: a local recipient, or the next node to forward it to.

        *Errors*: those of the class; Refused if the peer lacks the right, if the message would be forwarded a second
        time, or if it requires a live recipient and the recipient is not live.
        """
        address, peer = parse(to), self.links.peers.get(hop.peer)
        if peer is None:
            raise Refused(f"{hop.peer} is no longer a peer of this node", "peer_rejected")
        if address.node and self.nodes.select(address.node, nicknames=False) != [self.recipients.node]:
            return ResolveResult(self._forward(address, peer, hop))
        rights.require(peer, Right.SEND)
        local = Address(address.recipient, self.recipients.node)
        labelled = await self.confirm_label(local, deadline)
        found, snapshot = await self._find_fresh(local, hop, deadline)
        if await self._was_renamed(local, found, labelled, deadline):
            found, snapshot = await self._find_fresh(local, hop, deadline)
        outcome = found.outcome
        if isinstance(outcome, NotFound) and (moved := self._moved_inbox(address, peer, hop)):
            return ResolveResult(moved)
        if isinstance(outcome, ResolvedTarget):
            is_visible = self.is_target(peer, outcome.kind, outcome.mailbox, snapshot)
        else:  # any other refusal would show that there is such a recipient
            is_visible = peer.targets is None or (
                not isinstance(outcome, Ambiguous | NotFound)
                and any(
                    self.is_target(peer, kind, str(address.recipient), snapshot)
                    for kind in (RecipientKind.INSTANCE, RecipientKind.HANDLE)
                )
            )
        if not is_visible:
            raise NotFound(f"unknown recipient {bounded(str(address.recipient))}")
        await self._with_hint(found, address, deadline)
        if hop.live_only and found.destination().waits:
            raise Refused(f"{address.recipient} is not live", NOT_LIVE)
        return found

    def _forward(self, address: Address, peer: Peer, hop: Hop) -> ResolvedTarget:
        """Choose the next node for a peer's message to another node. *Errors*: SotbusError."""
        may_forward = peer.may(Right.FORWARD) and not hop.forwarded
        if hop.all_boxes and not may_forward:
            spoke = colleagues.find_spoke(self.links, self.recipients.own.user, peer, address)
            return remote(Address(address.recipient, spoke), spoke)
        if hop.forwarded:
            raise Refused("a message can be forwarded only once; nothing was sent", "no_forward")
        rights.require(peer, Right.FORWARD)
        far = self.nodes.explicit(address, forwarding=True)
        assert far is not None
        if peer.same_user:
            return replace(far, node=colleagues.choose_carrier(self.links, far.node))
        if not self.nodes.select(address.node, nicknames=False):  # a colleague's spoke
            raise colleagues.not_own_box(self.recipients.node, peer.name)
        return far

    def _moved_inbox(self, address: Address, peer: Peer, hop: Hop) -> ResolvedTarget | None:
        """Return the person's inbox on another node, for a peer that expects it on this one and may reach it there.

        Colleagues know only this address. The hosts of a login pool use it until they next read the pool's settings.
        """
        if peer.targets is not None or not self.recipients.person.has_moved(str(address.recipient)):
            return None
        inbox = parse(self.full_inbox_address())
        if hop.all_boxes:
            spokes = colleagues.covered_spokes(self.links, self.recipients.own.user)
            may_forward = any(spoke.is_called(inbox.node) for spoke in spokes)
        else:
            may_forward = (
                peer.same_user and peer.may(Right.FORWARD) and not hop.forwarded and not peer.is_called(inbox.node)
            )
        return self.nodes.explicit(inbox, forwarding=True) if may_forward else None

    def is_target(self, peer: Peer, kind: RecipientKind, key: str, snapshot: RegistrySnapshot) -> bool:
        """Check whether a peer may see and reach a recipient. A session matches by its ID or its handle."""
        if peer.targets is None:
            return True
        agents = snapshot.agents
        here = self.recipients.own
        if kind == RecipientKind.HANDLE:
            return rights.may_reach(peer, here, kind, key, Entry.find_or_empty(agents, key).instance)
        session = key.partition("/")[0]
        handles = {name[1:] for name in peer.targets if name[0] == "@"} | rights.list_targets_on(peer, here)
        held = (f"@{name}" for name in handles if Entry.find_or_empty(agents, name).instance == session)
        return rights.may_reach(peer, here, kind, key, *held)

    def _find(self, target: Target, hop: Hop, snapshot: RegistrySnapshot) -> ResolveResult:
        if isinstance(target, AtHandle):
            node = route(target.name, hop, snapshot, self.links, self.host, self.is_live)
            if isinstance(node, SotbusError):
                return ResolveResult(node, [("handle", str(node))])
            step = STEPS.get(node) or f"a send would be forwarded to the hub {node}"
            return ResolveResult(ResolvedTarget(RecipientKind.HANDLE, target, node=node), [("handle", step)])
        found = self._local(target, snapshot, is_public=hop.is_other_users)
        outcome = found.outcome
        if isinstance(outcome, NotFound) and not hop.is_other_users and (handle := _polled_handle(target, snapshot)):
            return self._find(AtHandle(handle), hop, snapshot)
        if isinstance(outcome, ResolvedTarget) and outcome.kind == RecipientKind.HANDLE and snapshot.manager is None:
            node = appender(snapshot, self.links)
            found.outcome = node if isinstance(node, SotbusError) else replace(outcome, node=node)
        return found

    def _local(
        self, address: Address, snapshot: RegistrySnapshot, *, exact: bool = False, is_public: bool = False
    ) -> ResolveResult:
        directory = self.recipients.directory(snapshot.agents, self.is_live, is_public=is_public)
        return resolve(address.recipient, directory, exact=exact)

    async def resolve_reply(self, replied_to: Indexed, deadline: float) -> ResolveResult:
        """Resolve a reply to exactly the original sender, with no fallback to another recipient."""
        is_in_transit = replied_to.kind == RecipientKind.REMOTE and replied_to.node != self.recipients.node
        if replied_to.sender == NOTICE_SENDER and not is_in_transit:  # its own node knows whether it quotes an answer
            return ResolveResult(BadRequest("this message is a notice from sotbus, which takes no reply"))
        if replied_to.node != self.recipients.node:
            if (peer := self.links.way_back(replied_to.via, replied_to.node)) is not None:
                return ResolveResult(remote(Address(parse(replied_to.sender).recipient, replied_to.node), peer))
            why = f"no link can carry a reply to {replied_to.node}"
            hint = "run 'sotbus link', whose plan says how to enable replies, or use 'sotbus send @HANDLE TEXT'"
            error = Unavailable(f"{why}; nothing was sent", hint=hint)
            error.subcode = subcodes.NO_WAY_BACK
            return ResolveResult(error)
        is_anonymous_task = (replied_to.sender, replied_to.label) == (ANON, SPAWN)
        if is_anonymous_task and (mailbox := self.recipients.person.find_mailbox()):
            return ResolveResult(mailbox)
        if mailbox := self._find_answers_mailbox(replied_to.sender):
            return ResolveResult(mailbox)
        if replied_to.sender == ANON:
            address = Address(Name(ANON), replied_to.node)
            return ResolveResult(ResolvedTarget(RecipientKind.ANONYMOUS, address, "the anonymous sender must fetch it"))
        return self._local(parse(replied_to.sender), await self.snapshot(deadline), exact=True)

    def full_inbox_address(self) -> str:
        """Return the address of the person's inbox as resolution spells it, with a peer's full name."""
        address = self.recipients.person.address
        with suppress(SotbusError):
            if address and (far := self.nodes.explicit(parse(address))) is not None:
                return str(far.address)
        return address

    async def own_session(self, named: str, deadline: float) -> str:
        """Return the ID of the session of this node that a user named. No other node is asked.

        *Errors*: those of resolving an address; RunsElsewhere; BadRequest if it names something else.
        """
        target, snapshot = parse_target(named), await self.snapshot(deadline, trio.current_time())
        kind, name = "", ""
        if isinstance(target, AtHandle):
            kind, name = RecipientKind.HANDLE, target.name
        elif not target.node or self.nodes.explicit(target) is None:
            await self.read_renames(deadline)
            found = self._local(target, snapshot).destination()
            kind, name = found.kind, found.mailbox
        instance = name
        if kind == RecipientKind.HANDLE:
            entry = Entry.find_or_empty(snapshot.agents, name)
            if entry.host and not entry.is_on(self.host):
                raise RunsElsewhere(name, bounded(entry.host))
            instance = entry.instance
        if kind in (RecipientKind.HANDLE, RecipientKind.INSTANCE) and self.recipients.instances.knows(instance):
            return instance
        raise BadRequest(f"{bounded(named)} is not a session of this node", hint="run 'sotbus recipients' for names")

    async def identity(self, named: str, deadline: float) -> str:
        """Convert a sender, as the user named it, to the form that a mute list stores.

        That form is a session ID, ``anon``, or a lower-case service name. An address that names another node is not
        resolved, and keeps its ``@node``.

        *Errors*: those of resolving an address; NotOneSender for a pattern, or a whole box or person.
        """
        try:
            return await self._find_identity(named, deadline)
        except (BadRequest, NotFound, UnknownNode):
            if self._means_many(without_label(named)):
                raise NotOneSender(named) from None
            raise

    def _means_many(self, named: str) -> bool:
        """Check whether a text that is no sender was meant as a pattern, a box or a colleague."""
        name = named.strip("@")
        is_user = any(peer.user == name for peer in self.links.peers.values())
        is_box = bool(self.nodes.select(name)) or self.nodes.spokes.may_be_colleagues(name)
        return is_user or is_box or not WILDCARDS.isdisjoint(named)

    async def _find_identity(self, named: str, deadline: float) -> str:
        target = self.recipients.person.expand(parse_target(named))
        if isinstance(target, Address):
            recipient = target.recipient
            if target.node and (far := self.nodes.explicit(target)) is not None:
                if "." not in str(far.address).rpartition("@")[2]:
                    hint = "use the sender's address with the full node name, as shown in its mail"
                    raise UnknownNode(f"unknown node {target.node}", hint=hint)
                return str(far.address)
            if isinstance(recipient, Subagent):
                bound = self.recipients.children.named(recipient.parent, recipient.child)
                return str(Subagent(recipient.parent, bound[0].agent_id) if len(bound) == 1 else recipient)
            if not isinstance(recipient, Name) or recipient.text.lower() == ANON:
                return str(recipient).lower()
        snapshot = await self.snapshot(deadline, trio.current_time())
        if isinstance(target, AtHandle):
            handle = target.name
        else:
            await self.read_renames(deadline)
            found = self._local(target, snapshot)
            handle = _polled_handle(target, snapshot) if isinstance(found.outcome, NotFound) else ""
            if not handle and self.links.federated and isinstance(found.outcome, NotFound):
                if not target.node and (elsewhere := await self._identify_elsewhere(target, deadline)):
                    return elsewhere
                found.outcome.hint = f"for a sender on another node, use {bounded(named)}@NODE"
            if not handle and found.destination().kind != RecipientKind.HANDLE:
                return found.destination().mailbox
            handle = handle or str(recipient)
        entry = Entry.find_or_empty(snapshot.agents, handle)
        if not (instance := entry.instance):
            why = (
                "has no ID, because it did not join through sotbus"
                if entry.fields
                else "is not registered in this comm folder"
            )
            raise unlisted(f"@{bounded(handle)} {why}")
        return instance

    async def _identify_elsewhere(self, target: Address, deadline: float) -> str:
        """Return the sender on another node that a bare name means, as :meth:`identity` does, or ``""``.

        A handle stands for its session, whose mail may come from another node than the one that lists the handle.
        """
        claim = (await self._find_in_view(target, FIRST_HOP, deadline)).claim
        if claim is None:
            return ""
        if claim.kind != RecipientKind.HANDLE:
            return str(Address(claim.recipient, claim.node))
        peer = self.links.peers.get(claim.node)
        is_own = peer is None or peer.same_user
        return claim.instance if is_own and parse_instance(claim.instance) else ""


def _polled_handle(address: Address, snapshot: RegistrySnapshot) -> str:
    """Return the handle from an address of the form ``handle:repo``, or ``""`` if the address is not of that form.

    ``sotbus poll`` shows unverified senders in this form, so users copy it. ``repo`` must equal the repository name in
    the handle's registry entry; otherwise the result is ``""``. This keeps an ended session's label from being mistaken
    for a handle. ``repo`` may also be the word ``daemon``, which a node puts there in the mail that it files.
    """
    handle, colon, repo = str(address).removeprefix("[").removesuffix("]").partition(":")
    entry = Entry.find(snapshot.agents, handle)
    matches = repo == "daemon" or (entry is not None and repo == entry.repo)
    return handle if colon and matches and is_handle(handle) else ""
