"""The errors of sot-comm's daemon that only their words tell apart. A sotbus node has fields for both."""

from __future__ import annotations


def is_outcome_unknown(text: str) -> bool:
    """Check whether a ``file_failed`` means that a box may have filed the message."""
    return "did not answer" in text


def is_unknown_op(text: str) -> bool:
    """Check whether the daemon lacks the operation. It may have given any code, or none."""
    return text.startswith("unknown op")
