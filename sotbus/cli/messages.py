"""How ``poll``, ``log`` and ``watch`` print messages, and whose they show."""

from __future__ import annotations

import os

from sotbus import files
from sotbus.cli import context
from sotbus.comm.folder import refresh_folder
from sotbus.comm.own_mail import Mailbox, Mailboxes, own_mailboxes
from sotbus.comm.registry_entry import age_s
from sotbus.comm.session import handles
from sotbus.config.key import NAME_CHARACTERS
from sotbus.errors import FolderError, NotHere
from sotbus.lean_json import dumps
from sotbus.text import ago
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from sotbus.comm.client import Client


def is_there(path: str) -> bool:
    """Whether an inbox is there. *Errors*: FolderError where that cannot be known; it is not called empty then."""
    refresh_folder(os.path.dirname(path))
    try:
        return files.is_there(path)
    except OSError as error:
        raise FolderError(f"the inbox {path} cannot be read: {error.strerror or error}") from error


def named_handle(client: Client, named: str | None) -> str:
    """The handle on the command line, where it is listed or has an inbox; by default this session's.

    *Errors*: NotJoined, NotHere, BadHandle, RegistryUnreadable, FolderError.
    """
    if named is None:
        return client.identity(reads=True).handle
    handle = handles.check(named.removeprefix("@"))
    if not is_there(client.folder.inbox(handle)) and handle not in client.registry.agents():
        raise NotHere(f"no such handle: {handle}", hint="run 'sotbus list' to list handles")
    return handle


def named_mailboxes(client: Client, named: str | None, *, waits: bool = False) -> Mailboxes:
    """The mailbox of the handle on the command line; by default all of this session. *Errors*: of both.

    :param waits: as of :func:`own_mailboxes`.
    """
    if named is None:
        return own_mailboxes(client, waits=waits)
    return Mailboxes([Mailbox(client, named_handle(client, named))])


CONTINUATION = "    "
"""Begins each line of a text after its first, so that it does not look like another message."""


def as_json(line: bytes) -> str:
    """The stored line, less NUL bytes, with the same values.

    Controls, bidi and invisible characters are JSON's own escapes in it, so that it is safe on a terminal too.
    """
    text = line.replace(b"\0", b"").decode("utf-8").strip(" \t\r")
    if text.isascii() and text.isprintable():
        return text
    return "".join(max(c, " ") if c < " " or message.shown(c) == c else dumps(c)[1:-1] for c in text)


OLD_S = 600
"""An older message is shown with its age."""


def is_token(message_id: str) -> bool:
    """Whether a message ID is shown. A sender may choose another one, which could look like something else."""
    return 0 < len(message_id) <= 64 and not message_id.strip(f"{NAME_CHARACTERS}:")


class Ages:
    """What a poll shows of the age of messages.

    :param now_s: seconds since the epoch.
    """

    def __init__(self, now_s: float) -> None:
        self.now = message.stamp(now_s)
        self._now_s = now_s
        self._before = message.stamp(now_s - OLD_S)
        self._known: dict[bytes, bytes] = {}

    def of(self, ts: object) -> str:
        """``, 3h ago`` for a message that is older than ten minutes, else ``""``."""
        if not isinstance(ts, str) or ts >= self._before or not message.is_stamp(ts):
            return ""
        age = age_s(ts, self._now_s)
        return f", {ago(age)}" if age is not None else ""

    def mark(self, ts: bytes) -> bytes:
        """The same of a plain line's stamp."""
        known = self._known.get(ts)
        if known is None:
            known = self._known[ts] = self.of(ts.decode()).encode()
        return known


def as_text(value: dict[str, Any], raw: bool, ages: Ages | None = None, nickname: Callable[[str], str] = str) -> str:
    """``[ts] [from:repo] text``; fields that are missing are empty. A message to an address has its ID behind ``ts``.

    :param raw: as it is stored; else safe on a terminal, and lines of the text after its first begin with four spaces.
    :param ages: to show how old the message is, and whether it has expired.
    :param nickname: what the reader calls a node.
    """
    text = _plain(message.text_of(value))
    head = [_plain(value.get(field, "")) for field in ("ts", "from", "repo")]
    if not raw:
        text = message.shown(text, newlines=True).replace("\n", f"\n{CONTINUATION}")
        head = [message.shown(field) for field in head]
    sender = message.attested_sender(value, str if raw else nickname)
    if sender and not raw:  # a label must not seem to end the brackets before its attested part
        sender = sender.replace("]", "\\]")
    if context.is_script or raw:
        return f"[{head[0]}] [{sender or f'{head[1]}:{head[2]}'}] {text}"
    if ages is not None:
        head[0] += ages.of(value.get("ts")) + (", expired" if message.is_expired(value, ages.now) else "")
    head[0] += "".join(f", id {message_id}" for message_id in ids_of(value) if is_token(message_id))
    return f"[{head[0]}] [{sender or f'{head[1]}:{head[2]}'}] {text}"


def ids_of(value: dict[str, Any]) -> list[str]:
    """The ID of a message to an address, and nothing for any other."""
    found = value["sotbus"].get("id") if message.attested_sender(value) else None
    return [found] if isinstance(found, str) else []


def _plain(value: Any) -> str:
    """A field as text: strings and numbers as they are, nothing for null, anything else as JSON."""
    if isinstance(value, str):
        return value
    if value is None:
        return ""
    import json

    indent = 2 if isinstance(value, (dict, list)) else None
    return json.dumps(value, ensure_ascii=False, indent=indent)
