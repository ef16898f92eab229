"""The words of errors for which nodes and clients up to release 0.5.0, and sot-comm's daemon, have no fields.

A node keeps writing these words, because older clients and peers search for them.
"""

from __future__ import annotations

from sotbus.wire import subcodes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.errors import Refused

EXPIRED_WORDS = "request expired"
"""The start of the text for the subcode ``expired``."""

STOPPING_WORDS = "the node is stopping; nothing was done"
"""The whole text for the subcode ``stopping``."""

UNKNOWN_FIELD_WORDS = (': unknown field "', ' has no field "')
"""The words before the name of a field that a node does not know. Release 0.1.0 has the second form."""


def add_fields(error: Refused) -> None:
    """Derive the missing fields of a refusal from its text. It comes from a daemon on this box's socket."""
    text = str(error)
    if text.startswith(f"{EXPIRED_WORDS}: "):
        error.subcode = subcodes.EXPIRED
    elif text == STOPPING_WORDS:
        error.subcode = subcodes.STOPPING
    elif text.startswith("unknown op"):
        error.subcode = subcodes.UNKNOWN_OP
    for words in UNKNOWN_FIELD_WORDS:
        if words in text:
            error.unknown_field = text.partition(words)[2].partition('"')[0]


def is_outcome_unknown(text: str) -> bool:
    """Check whether the ``file_failed`` of sot-comm's daemon means that a box may have filed the message."""
    return "did not answer" in text


def return_reason(by: str) -> str:
    """Return why a held message was returned, given the ``by`` of a receipt's entry that has no ``reason``."""
    return by.partition(": ")[0]
