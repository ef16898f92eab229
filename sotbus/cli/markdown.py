"""A message as Markdown in which nothing that its sender wrote is markup."""

from __future__ import annotations

import html
import re

from sotbus.bus.values import message_of
from sotbus.cli import messages
from sotbus.wire import message

BACKSLASHED = re.compile(r"[\\`*\[\]{}#]|(?<![^\W_])_|_(?![^\W_])|^[-+]")
"""Markup that every dialect lets a backslash escape. An underscore inside a word is not markup."""

AS_ENTITY = re.compile(r"[|~$^]|^[=:\s]")
"""Tables, strikethrough, math, underlined headings and indented code: some dialects would show a backslash here."""

LIST_NUMBER = re.compile(r"^\d+(?=[.)](\s|$))")


def as_markdown(line: bytes) -> bytes:
    """A stored message with its sender as a heading. The text is quoted, so it cannot look like another message."""
    one = message_of(line, "")
    assert one is not None
    sender = message.attested_sender(one.raw) or f"{one.sender}:{one.repo}"
    when = ", id ".join([one.ts, *filter(messages.TOKEN.fullmatch, messages.ids_of(dict(one.raw)))])
    lines = message.shown(one.text, newlines=True).split("\n")
    text = "\n".join(f"> {_escaped(part)}".rstrip() for part in lines)
    return f"### {_escaped(message.shown(sender))}\n\n{_escaped(message.shown(when))}\n\n{text}\n\n".encode()


def _escaped(line: str) -> str:
    line = BACKSLASHED.sub(r"\\\g<0>", html.escape(line.rstrip(), quote=False))
    line = LIST_NUMBER.sub(r"\g<0>\\", line)
    return AS_ENTITY.sub(lambda found: f"&#{ord(found[0])};", line)
