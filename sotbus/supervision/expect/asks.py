"""The questions for whose reply a caller is waiting now, and the detection of two sessions that wait for each other."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.machine.text import bounded
from sotbus.state.messages.lines import ULID
from sotbus.state.values import in_thread
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.operations import MUTUAL_ASK
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.resolve.local import ANY_BOX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator

    from sotbus.config.peers import Peer
    from sotbus.links.remote import Remote
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Indexed, Sender
    from sotbus.supervision.expect.recipient import RecipientStates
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
        message_ids = [message_id for waiter, message_id in list(self._waits) if waiter == sender.lower()]
        return message_ids[:MAX_LISTED]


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
        filed = await in_thread(partial(self._find, message_id), bound_s, self._threads)
        if filed is None:
            return None
        state = await self._states.look_up(filed, bound_s)
        asked = self.waits.asked_by(state.id)
        if not asked:
            return state
        crossings = await in_thread(lambda: list(map(self._receipts.crossings.own, asked)), bound_s, self._threads)
        routes = (peer.name,) if peer.is_colleague else (peer.name, ANY_BOX)
        sent_to_peer = [crossing for crossing in crossings if crossing and crossing.peer in routes]
        state["asking"] = [crossing.link_id for crossing in sent_to_peer if not _is_subagent(crossing.sender)]
        return state

    async def limit_to_peer(self, state: RecipientState, peer: Peer, bound_s: float) -> None:
        """Keep only the questions to this peer in a spoke's report on a recipient. *Errors*: SotbusError."""
        asked = state.asking[:MAX_LISTED]
        if not asked:
            return
        crossings = await in_thread(lambda: list(map(self._receipts.crossings.on_link, asked)), bound_s, self._threads)
        state["asking"] = [crossing.link_id for crossing in crossings if crossing and crossing.peer == peer.name]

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
        """Return the ID of an unanswered question to a message's sender on which its recipient waits, or None."""
        own_question, their_ids = await self._list_recipients_asks(message_id)
        if own_question is None or not their_ids:
            return None
        if _is_subagent(own_question.sender):
            own_mailboxes: Collection[tuple[str, str]] = {(RecipientKind.SUBAGENT, own_question.sender)}
        else:
            own_mailboxes = (await asker()).mailboxes

        def find_unanswered() -> str | None:
            for question_id in their_ids:
                question = self._find(question_id)
                if question is None:
                    continue
                is_theirs = question.message_id != message_id and not _is_subagent(question.sender)
                is_for_asker = (question.kind, question.mailbox) in own_mailboxes
                if is_theirs and is_for_asker and not self._has_reply(question):
                    return question.message_id
            return None

        return await in_thread(find_unanswered, CHECK_S, self._threads)

    async def _list_recipients_asks(self, message_id: str) -> tuple[Indexed | None, list[str]]:
        """Return a sent message, or None, and the IDs of the messages for whose replies its recipient is waiting."""
        crossing = await in_thread(partial(self._receipts.crossings.own, message_id), CHECK_S, self._threads)
        if crossing is not None:  # the message went to another node
            sent = crossing.indexed()
            receipt = await self._remote.receipt(crossing, trio.current_time() + CHECK_S, with_recipient=True)
            if receipt.recipient is None:
                return sent, []
            reported_ids = receipt.recipient.asking[:MAX_LISTED]
            return sent, list(filter(ULID.fullmatch, reported_ids))

        if len(self.waits) < 2:  # two local sessions that wait for each other have a wait each
            return None, []
        filed = await in_thread(partial(self._find, message_id), CHECK_S, self._threads)
        if filed is None:
            return None, []
        recipient = await self._states.look_up(filed, CHECK_S, host="")
        return filed, self.waits.asked_by(recipient.id)

    def _find(self, message_id: str) -> Indexed | None:
        return self._receipts.recent.get(message_id) or self._receipts.index.find(message_id)

    def _has_reply(self, question: Indexed) -> bool:
        """Check whether a question has been answered. Its sender's long poll may not have ended yet."""
        return any(fact.state == ReceiptState.REPLIED for fact in self._receipts.responses(question, fresh=True))


def _is_subagent(sender: str) -> bool:
    """Check whether a sender's ID has the form ``PARENT/CHILD``."""
    return "/" in sender
