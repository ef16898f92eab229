"""Message formatting and mailbox selection, shared by ``poll``, ``log`` and ``watch``."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from sotbus.cli import context
from sotbus.client.session.mail import Mailboxes, named_inbox, own_mailboxes
from sotbus.folder.registry.entry import age_s
from sotbus.machine.text import ago
from sotbus.machine.times import local_stamp
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.session.client import Client


def named_mailboxes(client: Client, named: str | None, *, waits: bool = False) -> Mailboxes:
    """Return the mailbox of the handle from the command line, or by default all of this session's mailboxes.

    :param waits: see :func:`own_mailboxes`.

    *Errors*: those of :func:`named_inbox` and :func:`own_mailboxes`.
    """
    if named is None:
        return own_mailboxes(client, waits=waits)
    return Mailboxes([named_inbox(client, named)])


PRUNED = "(pruned message)"

CONTINUATION = "    "
"""The indentation of every line of a message after the first, so that none looks like a separate message."""


def as_json(line: bytes) -> str:
    """Return a stored line as JSON that is safe on a terminal, with its values unchanged.

    NUL bytes are removed. Control, bidi and invisible characters become JSON escapes.
    """
    text = message.line_text(line.replace(b"\0", b"")).strip(" \t\r")
    if text.isascii() and text.isprintable():
        return text
    return "".join(max(c, " ") if c < " " or message.shown(c) == c else json.dumps(c)[1:-1] for c in text)


OLD_S = 600
"""Age in seconds above which ``poll`` prints how old a message is."""


class Ages:
    """A formatter for the age of messages in a poll.

    :param now_s: the current time, in seconds since the epoch.
    """

    def __init__(self, now_s: float) -> None:
        self.now = message.stamp(now_s)
        self._now_s = now_s
        self._before = message.stamp(now_s - OLD_S)
        self._known: dict[bytes, bytes] = {}

    def of(self, ts: object) -> str:
        """Return a suffix such as ``, 3h ago`` for a timestamp older than ten minutes, else ``""``."""
        if not isinstance(ts, str) or ts >= self._before or not message.is_stamp(ts):
            return ""
        age = age_s(ts, self._now_s)
        return f", {ago(age)}" if age is not None else ""

    def mark(self, ts: bytes) -> bytes:
        """Return a timestamp as local time, followed by its age as :meth:`of` gives it. The result is cached."""
        known = self._known.get(ts)
        if known is None:
            stamp = ts.decode()
            known = self._known[ts] = f"{local_stamp(stamp)}{self.of(stamp)}".encode()
        return known


def as_text(
    value: dict[str, Any],
    raw: bool,
    ages: Ages | None = None,
    nickname: Callable[[str], str] = str,
    *,
    sender: str = "",
    state: str = "",
) -> str:
    """Format a message as ``[ts] [from:repo] text``. A message to an address also shows its ID after ``ts``.

    Missing fields are left empty. ``ts`` is local time, except in raw output and for ``sotbus comm``.

    :param raw: keep the fields as stored. Otherwise make them safe for a terminal, and indent continuation lines.
    :param ages: if given, show the message's age.
    :param nickname: returns the reader's nickname for a node.
    :param sender: the sender's name, for a person. It replaces the address, and a generated ID is cut to its ending.
    :param state: why the message has not reached another node, such as ``held``.
    """
    text = _plain(message.message_text(value))
    head = [_plain(value.get(field, "")) for field in ("ts", "from", "repo")]
    if not (raw or context.is_script):
        text = message.as_written(text)
    if not raw:
        text = message.shown(text, newlines=True).replace("\n", f"\n{CONTINUATION}")
        head = [message.shown(field) for field in head]
    ids = [message_id for message_id in attested_ids(value) if message.is_token(message_id)]
    if sender:
        from sotbus.wire.id_endings import shorten

        ids = list(map(shorten, ids))
    sender = message.shown(sender) or message.attested_sender(value, str if raw else nickname)
    # A "]" in the sender's label must not appear to close the brackets before the verified address.
    if sender and not raw:
        sender = sender.replace("]", "\\]")
    if context.is_script or raw:
        return f"[{head[0]}] [{sender or f'{head[1]}:{head[2]}'}] {text}"
    if node := message.other_users_node(value):
        head[1] += f"@{message.shown(node)}"
    head[0] = local_stamp(head[0])
    if ages is not None:
        head[0] += ages.of(value.get("ts"))
    if state:
        head[0] += f", {state}"
    if message.expiry(value) and message.is_expired(value, ages.now if ages else message.stamp()):
        head[0] += ", expired"
    if written := message.written(value):
        head[0] += f", written {local_stamp(written)}{ages.of(written) if ages is not None else ''}"
    if audience := message.audience(value):
        head[0] += f", to {audience}"
    head[0] += "".join(f", id {message_id}" for message_id in ids)
    return f"[{head[0]}] [{sender or f'{head[1]}:{head[2]}'}] {text}"


def attested_ids(value: dict[str, Any]) -> list[str]:
    """Return ``[ID]`` for a stored message whose sender was verified by a node, and ``[]`` for any other.

    Only messages that were sent to an address pass through a node that verifies the sender.
    """
    found = value["sotbus"].get("id") if message.attested_sender(value) else None
    return [found] if isinstance(found, str) else []


def _plain(value: Any) -> str:
    """Format a field: a string as it is, null as ``""``, and anything else as JSON."""
    if isinstance(value, str):
        return value
    if value is None:
        return ""
    import json

    indent = 2 if isinstance(value, (dict, list)) else None
    return json.dumps(value, ensure_ascii=False, indent=indent)
