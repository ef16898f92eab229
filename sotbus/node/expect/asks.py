"""The questions for whose reply a caller is waiting now, and the detection of two sessions that wait for each other."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.node.messages.lines import ULID
from sotbus.node.messages.receipts import REPLIED
from sotbus.node.peers import public
from sotbus.node.values import in_thread
from sotbus.resolve.local import ANY_BOX, SUBAGENT
from sotbus.text import bounded
from sotbus.wire.operations import MUTUAL_ASK

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from sotbus.config.peers import Peer
    from sotbus.node.expect.recipient import RecipientStates
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.send.remote import Remote
    from sotbus.node.values import Indexed, Sender
    from sotbus.wire.results import RecipientState

CHECK_S = 1.5
"""Maximum seconds for one check. A reply that arrives meanwhile waits for it."""

MAX_LISTED = 32
"""Maximum number of one session's questions that are considered."""

THREADS = 2


class Waits:
    """The long polls for replies that are in progress. Only the trio thread changes them."""

    def __init__(self) -> None:
        self._waits: Counter[tuple[str, str]] = Counter()

    def __len__(self) -> int:
        return len(self._waits)

    @contextmanager
    def waiting(self, sender: Sender, message_id: str) -> Iterator[None]:
        """Record, for the ``with`` block, that a sender waits for a reply to its message."""
        key = str(sender.recipient).lower(), message_id
        self._waits[key] += 1
        try:
            yield
        finally:
            self._waits[key] -= 1
            if not self._waits[key]:
                del self._waits[key]

    def asked_by(self, sender: str) -> list[str]:
        """Return the IDs of the messages for whose replies a sender waits."""
        return [message_id for waiter, message_id in list(self._waits) if waiter == sender.lower()][:MAX_LISTED]


class OpenAsks:
    """The detector of sessions that wait for each other. Trio thread only."""

    def __init__(self, waits: Waits, receipts: Receipts, states: RecipientStates, remote: Remote) -> None:
        self.waits = waits
        self._receipts = receipts
        self._states = states
        self._remote = remote
        self._threads = trio.CapacityLimiter(THREADS)

    async def describe_for_peer(self, message_id: str, peer: Peer, bound_s: float) -> RecipientState | None:
        """Return the state of the recipient of a peer's message, with its open questions that went to that peer.

        *Errors*: SotbusError.
        """
        if (filed := await in_thread(partial(self._find, message_id), bound_s, self._threads)) is None:
            return None
        found = await self._states.look_up(filed, bound_s, private=peer.same_user)
        if asked := self.waits.asked_by(found.id):
            sent = await in_thread(lambda: list(map(self._receipts.crossings.own, asked)), bound_s, self._threads)
            found["asking"] = [
                crossing.link_id
                for crossing in sent
                if crossing and crossing.peer in (peer.name, ANY_BOX) and "/" not in crossing.sender
            ]
        return found

    async def filter_for_peer(self, state: RecipientState, peer: Peer, bound_s: float) -> RecipientState:
        """Reduce a spoke's report on a recipient to what another user's node may see. *Errors*: SotbusError."""
        found = public.filter_state(state)
        if asked := state.asking[:MAX_LISTED]:
            sent = await in_thread(lambda: list(map(self._receipts.crossings.on_link, asked)), bound_s, self._threads)
            found["asking"] = [crossing.link_id for crossing in sent if crossing and crossing.peer == peer.name]
        return found

    async def check_not_mutual(self, message_id: str, asker: Callable[[], Awaitable[Sender]]) -> None:
        """Check that the recipient of a question is not itself waiting for a reply from the question's sender.

        If that cannot be found out in time, the check passes.

        :param asker: returns the sender, with its mailboxes.

        *Errors*: Refused with the code ``MUTUAL_ASK``.
        """
        theirs = None
        with trio.move_on_after(CHECK_S), suppress(SotbusError):
            theirs = await self._find_counter_question(message_id, asker)
        if theirs is not None:
            raise Refused(
                f"stopped waiting, because the recipient is itself waiting for your reply to {bounded(theirs)}",
                MUTUAL_ASK,
                hint="read your mail, reply to that message, and end your turn. Your question was delivered, so do "
                "not send it again; its reply will arrive as mail",
            )

    async def _find_counter_question(self, message_id: str, asker: Callable[[], Awaitable[Sender]]) -> str | None:
        crossing = await in_thread(partial(self._receipts.crossings.own, message_id), CHECK_S, self._threads)
        if crossing is not None:
            own: Indexed | None = crossing.indexed()
            found = (await self._remote.receipt(crossing, trio.current_time() + CHECK_S, with_recipient=True)).recipient
            asked = list(filter(ULID.fullmatch, found.asking[:MAX_LISTED])) if found is not None else []
        elif len(self.waits) > 1 and (own := await in_thread(partial(self._find, message_id), CHECK_S, self._threads)):
            asked = self.waits.asked_by((await self._states.look_up(own, CHECK_S, host="")).id)
        else:
            return None
        if not asked or own is None:
            return None
        mailboxes = {(SUBAGENT, own.sender)} if "/" in own.sender else (await asker()).mailboxes

        def find_received() -> str | None:
            for question in filter(None, map(self._find, asked)):
                is_theirs = question.message_id != message_id and "/" not in question.sender
                if is_theirs and (question.kind, question.mailbox) in mailboxes and not self._has_reply(question):
                    return question.message_id
            return None

        return await in_thread(find_received, CHECK_S, self._threads)

    def _find(self, message_id: str) -> Indexed | None:
        return self._receipts.recent.get(message_id) or self._receipts.index.find(message_id)

    def _has_reply(self, question: Indexed) -> bool:
        """Check whether a question has been answered. Its sender's long poll may not have ended yet."""
        return any(fact.state == REPLIED for fact in self._receipts.responses(question, fresh=True))
