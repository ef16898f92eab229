"""Helpers for the unit and integration tests of the node's store."""

from __future__ import annotations

from sotbus.state.filing.settling import line_hash
from sotbus.state.store.store import Intent

NOW = 1_800_000_000.0


def intent(
    message_id: str, mailbox: str = "b", *, folder: str = "/comm", offset: int = 0, line: bytes = b"x\n"
) -> Intent:
    return Intent(message_id, folder, mailbox, b"body", offset, len(line), line_hash(line))
