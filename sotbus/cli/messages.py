"""Message formatting and mailbox selection, shared by ``poll``, ``log`` and ``watch``."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import context
from sotbus.client.session.mail import Mailboxes, named_inbox, own_mailboxes
from sotbus.folder.registry.entry import age_s
from sotbus.machine.text import ago
from sotbus.machine.times import local_stamp
from sotbus.wire import message
from sotbus.wire.stored_message import StoredMessage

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

    def of(self, ts: str) -> str:
        """Return a suffix such as ``, 3h ago`` for a timestamp older than ten minutes, else ``""``."""
        if ts >= self._before or not message.is_stamp(ts):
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
    stored: StoredMessage,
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
    claimed, _, repo, text, when = stored.format_parts(indent=2)
    if not (raw or context.is_script):
        text = message.as_written(text)
    if not raw:
        text = message.shown(text, newlines=True).replace("\n", f"\n{CONTINUATION}")
        when, claimed, repo = map(message.shown, (when, claimed, repo))
    message_id = stored.id if message.is_token(stored.id) else ""
    if sender and message_id:
        from sotbus.wire.id_endings import shorten

        message_id = shorten(message_id)
    sender = message.shown(sender) or stored.format_attested_sender(str if raw else nickname)
    # A "]" in the sender's label must not appear to close the brackets before the verified address.
    if sender and not raw:
        sender = sender.replace("]", "\\]")
    if context.is_script or raw:
        return f"[{when}] [{sender or f'{claimed}:{repo}'}] {text}"
    if not sender and (node := stored.other_users_node):
        claimed += f"@{message.shown(node)}"
    when = local_stamp(when)
    if ages is not None:
        when += ages.of(stored.ts)
    if state:
        when += f", {state}"
    if stored.expiry and stored.is_expired(ages.now if ages else message.stamp()):
        when += ", expired"
    if written := stored.written:
        when += f", written {local_stamp(written)}{ages.of(written) if ages is not None else ''}"
    if audience := stored.audience:
        when += f", to {audience}"
    if message_id:
        when += f", id {message_id}"
    return f"[{when}] [{sender or f'{claimed}:{repo}'}] {text}"
