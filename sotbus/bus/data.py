"""A message as data, for agents and programs that do not read the mailbox's file themselves."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.bus.values import Message


def as_data(one: Message, now: str) -> dict[str, Any]:
    """A message with what the node knows of its sender beside what the sender wrote.

    :param now: a stamp, for whether it has expired.
    """
    more = one.raw.get("sotbus")
    more = more if isinstance(more, dict) else {}
    found: dict[str, Any] = {"id": one.id} if one.id else {}
    found |= {"from": message.attested_sender(one.raw) or f"@{one.sender}", "at": one.ts, "text": one.text}
    found |= {name: more[name] for name in ("thread", "re") if isinstance(more.get(name), str)}
    return found | ({"expired": True} if message.is_expired(dict(one.raw), now) else {})
