"""The path by which the person's commands reach their other boxes, with the right ``oversee`` (docs/links.md)."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.config.peers import Right
from sotbus.errors import Refused, SotbusError
from sotbus.links import rights
from sotbus.links.listing import failed
from sotbus.links.spoke_relay import other_spokes
from sotbus.links.status import LinkReports, SharedReports
from sotbus.machine.text import bounded, suggest
from sotbus.state.values import CallerKind, in_thread
from sotbus.wire import subcodes
from sotbus.wire.boxes import command_on
from sotbus.wire.operations import PauseRequest
from sotbus.wire.oversight import OwnBox, OwnBoxList
from sotbus.wire.resolve.errors import Ambiguous, Unavailable, UnknownNode
from sotbus.wire.resolve.nodes import may_select

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.handlers.needs import NeedsService
    from sotbus.state.values import Caller
    from sotbus.wire.oversight import OverseeRequest, OwnBoxesRequest

    Perform = Callable[[str, Mapping[str, Any], Caller, float], Awaitable[dict[str, Any]]]

NAMES_S = 2.0
"""Seconds in which the hub must name its other spokes. After that its last list counts."""

THREADS = 4


class Oversight:
    """The operations ``sotbus.own_boxes`` and ``oversee``. Trio thread only."""

    def __init__(self, auth: Authenticator, router: Router, needs: NeedsService) -> None:
        self._auth = auth
        self._links = router.links
        self._spokes = router.nodes.spokes
        self._here = router.recipients.node
        self._needs = needs
        self._reports = SharedReports(router.links)
        self._threads = trio.CapacityLimiter(THREADS)

    async def list_boxes(self, request: OwnBoxesRequest, caller: Caller, bound_s: float) -> OwnBoxList:
        """List the user's boxes. *Errors*: UnknownNode, Ambiguous; SotbusError for a caller in a container."""
        await self._check_on_host(caller, bound_s)
        here = OwnBox(node=self._here, box=self._needs.box_name(self._here), is_here=True)
        if request.selector.lower() in (here.node.lower(), here.box.lower()):
            return OwnBoxList(boxes=[here])
        problem = await self._spokes.learn_own(trio.current_time() + NAMES_S)
        peers = [name for name, peer in self._links.peers.items() if not self._spokes.is_colleague(peer)]
        boxes = [here, *map(self._describe, sorted({*peers, *self._spokes.known_names()}))]
        if request.selector:
            return OwnBoxList(boxes=[_select(request.selector, boxes, problem)])
        if problem:
            hub = self._links.hub or ""
            boxes.append(OwnBox(node=hub, box=f"any other box of {self._needs.box_name(hub)}", problem=problem))
        return OwnBoxList(boxes=boxes)

    def _describe(self, node: str) -> OwnBox:
        return OwnBox(node=node, box=self._needs.box_name(node), roams=self._spokes.roams(node))

    async def ask(self, request: OverseeRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """Send a command's request to another box.

        *Errors*: Refused with ``op_denied``, and Unavailable, each with a remedy; the operation's.
        """
        await self._check_on_host(caller, bound_s)
        peer = request.node if request.node in self._links.peers else self._spokes.hub
        if not peer:
            raise UnknownNode(f"unknown node {bounded(request.node)}")
        if not self._links.sees_private(peer):
            hint = _run(command_on("", f"keys trust {peer} --same-user"))
            raise Refused(f"this box does not count {peer} as your own", "op_denied", hint=hint)
        try:
            return await self._links.call(peer, request, bound_s)
        except SotbusError as error:
            error.outcome_unknown &= request.operation == PauseRequest.op  # the others only read
            raise await self._explain(error, request.node, peer) from None

    async def serve(self, request: OverseeRequest, caller: Caller, bound_s: float, perform: Perform) -> dict[str, Any]:
        """Perform a peer's request, or as its hub pass it on. *Errors*: SotbusError."""
        peer = self._links.peers[caller.name]
        rights.require_oversight(peer)
        if request.node == self._here:
            return await perform(request.operation, request.arguments, replace(caller, kind=CallerKind.OVERSEER), 0.0)
        if request.node not in other_spokes(self._links, peer):
            raise UnknownNode(f"it has no spoke {bounded(request.node)}")
        try:
            return await self._links.call(request.node, request, bound_s)
        except SotbusError as error:
            if error.raised_by:
                raise
            why = self._why_silent(request.node, error, await self._reports.after_failure())
            raise _unreachable(why, outcome_unknown=error.outcome_unknown) from None

    async def _check_on_host(self, caller: Caller, bound_s: float) -> None:
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)

    async def _explain(self, error: SotbusError, node: str, peer: str) -> SotbusError:
        """Return the error for the person. Its remedy is built here, and never taken from a peer's text."""
        failing = node if error.raised_by == node else peer
        if error.subcode in (subcodes.NO_OVERSIGHT, subcodes.DIALS_ASKER):
            return self._not_granted(failing, self._here if failing == peer else peer, error.subcode)
        if error.subcode == subcodes.SPOKE_AWAY:
            return self._not_reached(node, failed(peer, error).answer.detail, error, LinkReports(self._links))
        if not error.raised_by:
            reports = await self._reports.after_failure()
            return self._not_reached(peer, self._why_silent(peer, error, reports), error, reports)
        return error

    def _why_silent(self, peer: str, error: SotbusError, reports: LinkReports) -> str:
        why = "" if self._links.is_up(peer) else reports.why_down(peer)
        return why or failed(peer, error).answer.detail

    def _not_reached(self, node: str, why: str, error: SotbusError, reports: LinkReports) -> Unavailable:
        box = self._needs.box_name(node)
        advice, command = self._needs.remedy_for_down(node, box, reports)
        failure = Unavailable(f"{box} is unreachable: {why}", hint="; ".join(filter(None, (advice, _run(command)))))
        failure.outcome_unknown = error.outcome_unknown
        failure.nodes = (node,)
        return failure

    def _not_granted(self, owner: str, asker: str, subcode: str) -> Refused:
        """Build the error for the entry that the node ``owner`` has for the node ``asker``."""
        box = self._needs.box_name(owner)
        hint = _run(command_on(box, f"keys trust {asker} --allow +{Right.OVERSEE}"))
        if subcode == subcodes.DIALS_ASKER:
            hint = f"a box that is reached over ssh does not get it; run the command on {box}"
        error = Refused(
            f"{box} has not granted {self._needs.box_name(asker)} the right '{Right.OVERSEE}'", "op_denied", hint=hint
        )
        error.subcode = subcode
        return error


def _run(command: str) -> str:
    return f"run '{command}'" if command else ""


def _unreachable(why: str, *, outcome_unknown: bool) -> Unavailable:
    error = Unavailable(why)
    error.outcome_unknown = outcome_unknown
    error.subcode = subcodes.SPOKE_AWAY
    return error


def _select(selector: str, boxes: list[OwnBox], problem: str) -> OwnBox:
    """Return the box with this name, or else on this host. ``problem`` says why boxes may be missing."""
    named = [box for box in boxes if selector.lower() in (box.box.lower(), box.node.lower())]
    found = named or [box for box in boxes if may_select(selector, box.node)]
    if len(found) > 1:
        raise Ambiguous(f"{bounded(selector)} matches several of your boxes", (box.node for box in found))
    if not found:
        names = [box.box for box in boxes]
        advice = f"the hub did not name its other boxes: {problem}" if problem else f"use one of: {', '.join(names)}"
        raise UnknownNode(f"{bounded(selector)} is none of your boxes", hint=suggest(selector, names, advice))
    return found[0]
