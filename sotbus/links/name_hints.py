"""The advice on a name that reaches nobody: whose it was, or which names are like it. Only this user gets it."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session.status import EndingKind
from sotbus.config.peers import Right
from sotbus.errors import NotHere, Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.links.spoke_relay import other_spokes
from sotbus.machine.text import SUGGESTED, ago, did_you_mean, similar_names
from sotbus.state.sessions.directory import own_entry, session_label, try_resolve
from sotbus.state.sessions.names import is_among
from sotbus.state.sessions.shortest import is_typable
from sotbus.state.values import GRACE_S, in_thread
from sotbus.wire.address import Address, AtHandle, Instance, Name, parse_target, without_label
from sotbus.wire.boxes import command_on
from sotbus.wire.history import NO_END, Bearer, Bearers, NameHint, PeerNameHint, PeerSpokeHints
from sotbus.wire.label import is_reserved
from sotbus.wire.message import shown
from sotbus.wire.resolve.errors import LIST_HINT, Gone, NotFound, Unavailable, UnknownNode, Unresolved

if TYPE_CHECKING:
    from collections.abc import Container, Mapping

    from sotbus.links.routing import Router
    from sotbus.state.sessions.endings import Endings
    from sotbus.state.store.store import Store
    from sotbus.state.values import Caller
    from sotbus.wire.fields import Request
    from sotbus.wire.history import BearersRequest
    from sotbus.wire.resolve.directory import RegisteredSession

THREADS = 2

LOOK_S = 1.0
"""Seconds that an error may wait for advice."""

PEER_S = 0.5
"""Seconds of that which a peer has for its advice."""

THROUGH_HUB_S = 0.75
"""The same for a hub, which first waits for its other spokes."""

MAX_BEARERS = 5000
"""Maximum number of sessions in a response, which must fit into a frame."""

MAX_HINT = 500
"""Maximum length of another node's advice, in characters."""


class NameHints:
    """The lookup of the sessions that have or had a name. Use it in the trio thread."""

    def __init__(self, router: Router, endings: Endings, store: Store) -> None:
        self._router = router
        self._recipients = router.recipients
        self._instances = router.recipients.instances
        self._endings = endings
        self._store = store
        self._threads = trio.CapacityLimiter(THREADS)

    async def bearers(self, request: BearersRequest, _: Caller, bound_s: float) -> Bearers:
        """List the sessions that have or had a name."""
        agents = (await self._router.snapshot(trio.current_time() + bound_s)).agents

        def work() -> Bearers:
            found = self.find_bearers(request.name, agents)[:MAX_BEARERS]
            hint = self._describe_former(request.name, agents, box="")
            return Bearers(sessions=[bearer for bearer, _ in found], hint=hint)

        return await in_thread(work, bound_s, self._threads)

    async def for_peer(self, request: PeerNameHint, caller: Caller, bound_s: float) -> NameHint:
        """Advise another node of this user."""
        self._require_own(caller)
        return await self._advise(request.name, trio.current_time() + bound_s, is_for_peer=True)

    async def for_spoke(self, request: PeerSpokeHints, caller: Caller, _: float) -> NameHint:
        """Give one of this user's spokes the advice of the others."""
        self._require_own(caller)
        links = self._router.links
        spokes = other_spokes(links, links.peers[caller.name])
        return _merge(request.name, await self._ask_peers(request.name, spokes))

    def _require_own(self, caller: Caller) -> None:
        if not self.may_advise(caller.name):
            raise Refused("only this user's own nodes get advice on names", "op_denied")

    def may_advise(self, node: str) -> bool:
        """Check whether a peer is this user's, and may list every recipient."""
        peer = self._router.links.peers.get(node)
        return peer is not None and peer.same_user and peer.may(Right.LIST) and peer.targets is None

    def name_ended(self, error: SotbusError, to: str) -> None:
        """Say in an error whose ID it was, if that session has ended for good."""
        instance = without_label(to).partition("@")[0].lower()
        if isinstance(error, Gone) and (name := self._recipients.names.of(instance)):
            error.hint = "; ".join(filter(None, (f"its name was {name}", error.hint)))

    async def add_to(self, error: SotbusError, to: str, deadline: float, *, is_for_peer: bool = False) -> None:
        """Give the error for an unknown name or node a better hint, if there is one. This never raises."""
        if not is_for_peer:
            self._suggest_node(error, to)
        is_undecided = isinstance(error, Unavailable) and bool(error.nodes)
        if not (isinstance(error, NotFound) or is_undecided or error.code == NotHere.code):
            return  # another node's refusal of an address has its own
        with suppress(SotbusError), trio.move_on_at(min(deadline - GRACE_S, trio.current_time() + LOOK_S)):
            target = parse_target(to)
            address = Address(Name(target.name)) if isinstance(target, AtHandle) else target
            specific_hint = error.specific_hint if isinstance(error, Unresolved) else error.hint
            if specific_hint or not isinstance(address.recipient, Name):
                return
            name, here = address.recipient.text, self._recipients.node
            if is_for_peer:
                nodes = [here]
            elif address.node:
                nodes = self._router.nodes.select(address.node)
            else:
                nodes = [here, *self._router.links.federated]
            own = await self._advise(name, deadline, is_for_peer=is_for_peer) if here in nodes else NameHint()
            is_anywhere = not (is_for_peer or address.node)
            others = [] if own.former else await self._ask_peers(name, nodes, behind_hub=is_anywhere)
            best = _merge(name, [own, *others])
            if best.former:
                error.hint = shown(best.former)
            elif best.similar:
                error.hint = did_you_mean(best.similar, error.hint if is_undecided else LIST_HINT)

    async def add_local(self, error: SotbusError, named: str, deadline: float) -> None:
        """Do as :meth:`add_to` for a request that looks for a name on this node, and keep the error's own hint."""
        self._suggest_node(error, named)
        if isinstance(error, NotFound):
            with suppress(SotbusError), trio.move_on_at(min(deadline, trio.current_time() + LOOK_S)):
                own = await self._advise(named.removeprefix("@"), deadline, is_for_peer=False)
                error.hint = did_you_mean(own.similar, error.hint)

    def _suggest_node(self, error: SotbusError, to: str) -> None:
        """Suggest an address with a similar node, also if it is a hub that does not know the node."""
        if error.code != UnknownNode.code:
            return
        with suppress(SotbusError):
            target = parse_target(to)
            if isinstance(target, Address) and (nodes := self._router.nodes.similar(target.node)):
                error.hint = did_you_mean([f"{target.recipient}@{node}" for node in nodes], LIST_HINT)

    async def _ask_peers(self, name: str, nodes: Container[str], *, behind_hub: bool = False) -> list[NameHint]:
        """Ask those of these nodes that are the user's and are connected, and with ``behind_hub`` the other spokes."""
        links, spokes = self._router.links, self._router.nodes.spokes
        hints = []

        async def ask(node: str, request: Request[NameHint], bound_s: float) -> None:
            with suppress(SotbusError):
                hints.append(await links.call(node, request, bound_s))

        async with trio.open_nursery() as nursery:
            for node, peer in links.federated.items():
                if node in nodes and peer.same_user and links.is_up(node):
                    nursery.start_soon(ask, node, PeerNameHint(name), PEER_S)
            if behind_hub and spokes.known_names() and links.is_up(spokes.hub):
                nursery.start_soon(ask, spokes.hub, PeerSpokeHints(name), THROUGH_HUB_S)
        return hints

    async def _advise(self, name: str, deadline: float, *, is_for_peer: bool) -> NameHint:
        agents = (await self._router.snapshot(deadline)).agents
        box = self._recipients.own.host if is_for_peer else ""

        def work() -> NameHint:
            similar = [_at(other, box) for other in self._find_similar(name, agents)]
            return NameHint(former=self._describe_former(name, agents, box), similar=similar)

        return await in_thread(work, deadline - trio.current_time(), self._threads)

    def find_bearers(self, name: str, agents: Mapping[str, Any]) -> list[tuple[Bearer, RegisteredSession]]:
        """Return the sessions with a name, the latest first. This blocks."""
        self._endings.update()  # or a session that began since the last round would seem to have lost its name
        left_at = dict(self._store.read("SELECT instance, until FROM former_handles WHERE handle = ?", (name,)))
        is_outranked = is_reserved(name) or is_among(name, agents, self._recipients.services)
        found = []
        for session in self._instances:
            instance = str(session.instance)
            has_name = name == session.handle or (name == session.label and not is_outranked)
            if not (has_name or instance in left_at):
                continue
            is_current = name == session.label or (has_name and own_entry(session, agents) is not None)
            until = left_at.get(instance) or self._find_end(session)
            if is_current and self._instances.is_live(session):
                until = NO_END
            handle = session.handle if has_name else name
            found.append((Bearer(id=instance, handle=handle, since=session.since, until=until), session))
        return sorted(found, key=lambda pair: (not self._is_displaced(*pair), pair[0].until), reverse=True)

    def _find_end(self, session: RegisteredSession) -> float:
        ending = self._endings.get(session)
        return max(self._instances.seen(session), ending.at if ending else 0.0)

    def _is_displaced(self, bearer: Bearer, session: RegisteredSession) -> bool:
        """Check whether an agent's name means another one, as it does after a one-shot run that left its mail."""
        return bearer.until != NO_END and bool(session.harness) and self._endings.has_lost_name(session)

    def _describe_former(self, name: str, agents: Mapping[str, Any], box: str) -> str:
        """Say how to reach the last session with a name, or return ``""``. This blocks.

        :param box: this box's name if the advice is for another one, and otherwise ``""``.
        """
        found = self.find_bearers(name, agents)
        if not found or found[0][0].until == NO_END:
            return ""
        bearer, session = found[0]
        if self._instances.is_live(session):
            return f"{name} is now {_at(session_label(session, agents) or bearer.id, box)}"
        if not session.harness:
            return ""
        conversation = session.instance.uuid
        age = ago(int(self._store.clock() - bearer.until))
        ending = self._endings.get(session)
        how = "was closed" if ending is not None and ending.how == EndingKind.CLOSED else "ended"
        parts = [f"{_at(name, box)} {how} {age}"]
        if try_resolve(Instance(conversation), self._recipients.directory(agents, self._router.is_live)):
            parts.append(f"to leave mail for it, send to {_at(conversation, box)}")
        if self._endings.can_resume(session):
            word = conversation if self._endings.has_lost_name(session) or not session.handle else session.handle
            parts.append(f"to bring it back, run '{command_on(box, f'spawn --resume {word}')}'")
        return "; ".join(parts)

    def _find_similar(self, name: str, agents: Mapping[str, Any]) -> list[str]:
        """Return the names of this node's recipients that a word may mean. This blocks."""
        projects = {handle: entry.repo for handle, entry in Entry.items(agents) if self._router.is_live(handle, entry)}
        for session in self._instances.running():
            if session.label and session.handle not in projects:
                projects[session.label] = os.path.basename(session.cwd)
            elif session.label:
                projects.setdefault(session.label, "")  # its project suggests its handle
        for service in self._recipients.list_services(agents):
            projects.setdefault(service.name, "")
        if self._recipients.person.name:
            projects[self._recipients.person.name] = ""
        return guess_names(name, {other: project for other, project in projects.items() if is_typable(other)})


def _at(name: str, box: str) -> str:
    return f"{name}@{box}" if box else name


def guess_names(word: str, projects: Mapping[str, str]) -> list[str]:
    """Return the few names that begin with a word, are like it, or have such a project.

    :param projects: the project of each name, or ``""``.
    """
    names = sorted(projects.keys() - {word})
    meant = [name for name in names if _begins(name, word) or projects[name].lower() == word.lower()]
    meant += similar_names(word, names)
    if not meant:
        similar = similar_names(word, projects.values())
        meant = [name for name in names if projects[name] in similar]
    return list(dict.fromkeys(meant))[:SUGGESTED]


def _begins(name: str, word: str) -> bool:
    return name.lower().startswith(word.lower())


def _merge(word: str, hints: list[NameHint]) -> NameHint:
    """Return the best of several nodes' advice on a word."""
    former = next((hint.former for hint in hints if hint.former), "")
    names = dict.fromkeys(name for hint in hints for name in hint.similar)
    likeliest = sorted(names, key=lambda name: not _begins(name, word))
    return NameHint(former=former[:MAX_HINT], similar=likeliest[:SUGGESTED])
