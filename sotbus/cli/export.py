"""``sotbus export``: saving messages to a file, as Markdown or JSON lines."""

from __future__ import annotations

import html
import os
import re
from argparse import Namespace
from collections.abc import Iterable

from sotbus.bus.feed.entry import FeedEntry
from sotbus.bus.feed.reader import SessionReader
from sotbus.bus.values import parse_message
from sotbus.cli import messages
from sotbus.cli.context import open_caller
from sotbus.cli.reading import MailView
from sotbus.errors import SotbusError
from sotbus.folder.folder import remove_quietly, sync_folder, write_whole
from sotbus.machine import system
from sotbus.machine.times import local_stamp
from sotbus.terminal import output
from sotbus.wire import message

BACKSLASHED = re.compile(r"[\\`*\[\]{}#]|(?<![^\W_])_|_(?![^\W_])|^[-+]")
"""Markdown characters that a backslash escapes in every dialect. An underscore inside a word needs no escape."""

AS_ENTITY = re.compile(r"[|~$^]|^[=:\s]")
"""Markup that is escaped as an HTML entity, because some dialects would show a backslash.

It covers tables, strikethrough, math, underlined headings and indented code.
"""

LIST_NUMBER = re.compile(r"^\d+(?=[.)](\s|$))")


def run_export(given: Namespace) -> int:
    view = MailView(open_caller())

    def encode(entry: FeedEntry) -> bytes:
        return as_markdown(entry.line, view.format_sender(entry.value)) if given.format == "md" else entry.line + b"\n"

    if given.thread is not None:
        count = _write(given.file, map(encode, filter(None, view.read_thread(given.thread))))
    else:
        with SessionReader(view.find_scope(None), output.err).search(lambda _: True, None) as found:
            count = _write(given.file, map(encode, found))
    output.out(f"{count} message{'' if count == 1 else 's'} -> {output.shown(given.file)}")
    return 0


def _write(path: str, parts: Iterable[bytes]) -> int:
    """Write ``parts`` to a new file, sync it to disk, and return the number of parts.

    *Errors*: SotbusError; an incomplete file is removed.
    """
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        raise SotbusError(f"{path} already exists; nothing was written", hint="choose another file name") from None
    except OSError as error:
        raise SotbusError(f"cannot create {path}: {error.strerror}; nothing was written") from error
    count = 0
    try:
        for part in parts:
            write_whole(fd, part)
            count += 1
        system.sync_file(fd)
        sync_folder(os.path.dirname(os.path.abspath(path)))
    except BaseException as error:
        remove_quietly(path)
        if isinstance(error, OSError):
            raise SotbusError(f"cannot write {path}: {error.strerror}; the incomplete file was removed") from error
        raise
    finally:
        os.close(fd)
    return count


def as_markdown(line: bytes, name: str = "") -> bytes:
    """Render a stored message as Markdown. The text is quoted, so that it cannot look like another message.

    :param name: the sender's name, to show instead of its address.
    """
    parsed = parse_message(line, "")
    assert parsed is not None
    sender = name or message.attested_sender(parsed.raw) or f"{parsed.sender}:{parsed.repo}"
    when = ", id ".join([local_stamp(parsed.ts), *filter(message.is_token, messages.attested_ids(dict(parsed.raw)))])
    lines = message.shown_text(parsed.text).split("\n")
    text = "\n".join(f"> {_escaped(part)}".rstrip() for part in lines)
    return f"### {_escaped(message.shown(sender))}\n\n{_escaped(message.shown(when))}\n\n{text}\n\n".encode()


def _escaped(line: str) -> str:
    line = BACKSLASHED.sub(r"\\\g<0>", html.escape(line.rstrip(), quote=False))
    line = LIST_NUMBER.sub(r"\g<0>\\", line)
    return AS_ENTITY.sub(lambda found: f"&#{ord(found[0])};", line)
