"""The reasons for returning held mail, and the notice that tells the sender (docs/protocol.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.machine.text import duration
from sotbus.supervision.expect.wording import excerpt
from sotbus.supervision.notices import OwnWords
from sotbus.wire import message
from sotbus.wire.label import ANONYMOUS
from sotbus.wire.notices import NoticeKind
from sotbus.wire.receipts import ReturnReason
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.state.messages.held_table import HeldLetter, ReturnRecord


ADVICE: dict[str, str] = {
    ReturnReason.UNKNOWN_RECIPIENT: "Run 'sotbus recipients' to find the right address.",
    ReturnReason.REFUSED: "Sending it again unchanged will probably fail too.",
    ReturnReason.EXPIRED: "Send it again only if it still matters.",
    ReturnReason.UNLINKED: "Do not send it again; tell your user if it matters.",
    ReturnReason.CANCELLED: "Do not send it again, unless your user asks for that.",
    ReturnReason.OUTCOME_UNKNOWN: "If you send it again, say that it may be a repeat.",
}


def start_of(letter: HeldLetter) -> str:
    """Return the start of a held message's text as one printable line."""
    return excerpt(StoredMessage.parse_or_empty(letter.line).text)


def _where_text_is(letter: HeldLetter) -> str:
    """Say how to get a returned text. The person cannot ask for it as a session can, and so gets it in the notice."""
    stored = StoredMessage.parse_or_empty(letter.line)
    if letter.crossing.sender == ANONYMOUS or stored.is_from_person:
        return f"Its text was:\n{stored.text}"
    return "'sotbus message ID --body' prints its text."


def describe_return(letter: HeldLetter, returned: ReturnRecord) -> tuple[str, dict[str, object]]:
    """Return the text and the fields of the notice about a returned message."""
    waited_s = max(0, round(returned.at - letter.record.at))
    message_id, address = message.shown(returned.message_id), message.shown(returned.address)
    end = (
        "may or may not have been delivered" if returned.reason == ReturnReason.OUTCOME_UNKNOWN else "was not delivered"
    )
    lines = (
        f'Returned after {duration(waited_s)}: your message {message_id} to {address} {end}: "{start_of(letter)}"',
        f"{returned.reason.capitalize()}: {returned.detail}.",
        f"{ADVICE[returned.reason]} {_where_text_is(letter)}",
    )
    fields = {
        "kind": NoticeKind.RETURNED,
        "message": returned.message_id,
        "to": returned.address,
        "reason": returned.reason,
    }
    # Any other reason quotes a peer or its link, and the address of a reply was chosen by a peer.
    is_own = (
        returned.reason in (ReturnReason.UNLINKED, ReturnReason.CANCELLED)
        and not letter.crossing.re
        and letter.crossing.sender != ANONYMOUS
    )
    text = OwnWords("\n".join(lines)) if is_own else "\n".join(lines)
    return text, {**fields, "detail": returned.detail, "waited_s": waited_s}
