"""The handler of ``sotbus human dismiss``, and the names by which that command finds a stall.

Like the inbox's operations, it is only for the person. It also works on a box whose inbox is elsewhere.
"""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.client.session.resume import MIN_PREFIX
from sotbus.errors import BadRequest, Busy
from sotbus.machine.text import quoted, suggest
from sotbus.state.sessions.names import name_or_id
from sotbus.state.values import in_thread
from sotbus.wire.boxes import command_on, is_plain_word
from sotbus.wire.resolve.errors import Ambiguous, NotFound
from sotbus.wire.results import Dismissal

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.state.values import Caller
    from sotbus.supervision.stalls.stall import Stall
    from sotbus.supervision.stalls.watch import StallWatch
    from sotbus.wire.operations import DismissRequest


class DismissalService:
    """The handler of the requests that take a stall off the person's list. Trio thread only."""

    def __init__(self, auth: Authenticator, router: Router, stalls: StallWatch) -> None:
        self._auth = auth
        self._own = router.recipients.own
        self._instances = router.recipients.instances
        self._stalls = stalls
        self._thread = trio.CapacityLimiter(1)

    async def dismiss(self, request: DismissRequest, caller: Caller, bound_s: float) -> Dismissal:
        """Dismiss a stall, even one that is not due yet. This may be repeated. *Errors*: SotbusError."""
        with trio.move_on_after(bound_s):
            await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._thread)
            name = self._local_name(request.name)
            reported, early = await self._stalls.current()
            found = _matching(name, reported) or _matching(name, early)
            if len(found) > 1:
                raise Ambiguous(f"{quoted(name)} names several entries", map(_unique_name, found))
            if found:
                result = Dismissal(subject=found[0].subject, name=found[0].name)
            else:
                result = await in_thread(partial(self._find_ended, name), bound_s, self._thread)
            stall = await self._stalls.dismiss(result.subject)
            result["dismissed"] = stall is not None
            result["waits"] = stall.waits if stall else ""
            return result
        raise Busy("the node is still looking at its sessions", hint="try again")

    def _local_name(self, typed: str) -> str:
        """Return the name in a handle or an address of this node. *Errors*: BadRequest."""
        name, _, box = typed.removeprefix("@").partition("@")
        if not name:
            raise BadRequest("the name is empty", hint="run 'sotbus top --once' to see the commands")
        if box.lower() not in ("", self._own.name.lower(), self._own.host.lower()):
            command = command_on(box, f"human dismiss {name if is_plain_word(name) else 'NAME'}")
            raise BadRequest(f"{quoted(typed)} is not on this box", hint=f"run '{command}'")
        return name

    def _find_ended(self, name: str) -> Dismissal:
        """Find the last session of this name, which has no known stall. *Errors*: BadRequest, NotFound."""
        sessions = [
            session
            for session in self._instances
            if name in (session.handle, session.label) or _begins_id(name, str(session.instance))
        ]
        if not sessions:
            hint = "run 'sotbus top --once', which shows the command for each entry of each box"
            ended = (session for session in self._instances if not self._instances.is_live(session))
            hint = suggest(name, (name_or_id(session, self._instances) for session in ended), hint)
            raise NotFound(f"no ended agent or reported service on this box is called {quoted(name)}", hint=hint)
        if any(map(self._instances.is_live, sessions)):
            hint = "close it first, or run 'sotbus top --once' to see what it needs"
            raise BadRequest(f"{quoted(name)} is running, and only an ended agent can be dismissed", hint=hint)
        last = max(sessions, key=lambda session: session.seen)
        return Dismissal(subject=str(last.instance), name=name_or_id(last, self._instances))


def dismissal_name(stall: Stall, reported: Sequence[Stall]) -> str:
    """Return the most readable word that selects this stall among the reported ones."""
    for name in filter(is_plain_word, (stall.name, stall.target)):
        if _matching(name, reported) == [stall]:
            return name
    return _unique_name(stall)


def _matching(name: str, stalls: Sequence[Stall]) -> list[Stall]:
    dismissible = [stall for stall in stalls if stall.work]
    exact = [stall for stall in dismissible if name == _unique_name(stall)]
    return exact or [each for each in dismissible if name in (each.name, each.target) or _begins_id(name, each.subject)]


def _unique_name(stall: Stall) -> str:
    return re.sub(r"[^\w.~]", "-", stall.subject, flags=re.ASCII)


def _begins_id(name: str, session_id: str) -> bool:
    return len(name) >= MIN_PREFIX and session_id.startswith(name.lower())
