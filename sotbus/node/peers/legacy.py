"""The errors of peers up to release 0.5.0, which have only words for an error's origin and cause.

Such a node puts the name of a refusing node before each refusal that it passes on. :mod:`sotbus.node.send.legacy`
writes these words for them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.config.key import is_dotted
from sotbus.errors import FilingFailed
from sotbus.plugin.protocols import NotSentError
from sotbus.wire import subcodes
from sotbus.wire.legacy import EXPIRED_WORDS

if TYPE_CHECKING:
    from sotbus.wire.response import Response


def add_fields(response: Response, peer: str) -> None:
    """Derive ``raised_by`` and ``subcode`` from the text of a peer's refusal, if it is from such a release."""
    if response.error is None or response.raised_by:
        return
    text = response.error
    # Their NATS transport also begins an error with the name of a node: the one that it cannot reach.
    is_outage = response.code == NotSentError.code and text.endswith("; nothing was sent")
    response.raised_by = peer if is_outage else find_speaker(text) or peer
    if response.code == FilingFailed.code and f": {EXPIRED_WORDS}: " in f": {text}":
        response.subcode = subcodes.EXPIRED


def find_speaker(text: str) -> str:
    """Return the name of the node whose refusal a text passes on, or ``""`` if it begins with none."""
    speaker, colon, _ = text.partition(": ")
    is_node = bool(colon) and "." in speaker and is_dotted(speaker)
    return speaker if is_node else ""
