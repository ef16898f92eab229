"""``sotbus export``: saving messages to a file, as Markdown or JSON lines."""

from __future__ import annotations

import html
import os
import re
from argparse import Namespace
from collections.abc import Iterable, Iterator
from contextlib import ExitStack

from sotbus.bus.values import parse_message
from sotbus.cli import messages, output
from sotbus.cli.context import open_client
from sotbus.cli.message_ids import whole_id
from sotbus.comm.folder import remove_quietly, sync_folder, write_whole
from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.client import Client
from sotbus.comm.session.mail import merged_lines, own_mailboxes
from sotbus.errors import SotbusError
from sotbus.machine import system
from sotbus.times import local_stamp
from sotbus.wire import message

BACKSLASHED = re.compile(r"[\\`*\[\]{}#]|(?<![^\W_])_|_(?![^\W_])|^[-+]")
"""Markdown characters that a backslash escapes in every dialect. An underscore inside a word needs no escape."""

AS_ENTITY = re.compile(r"[|~$^]|^[=:\s]")
"""Markup that is escaped as an HTML entity, because some dialects would show a backslash.

It covers tables, strikethrough, math, underlined headings and indented code.
"""

LIST_NUMBER = re.compile(r"^\d+(?=[.)](\s|$))")


def run_export(given: Namespace) -> int:
    client = open_client()
    with ExitStack() as opened:
        if given.thread is not None:
            thread = make_node_client(client).thread(whole_id(client, given.thread))
            lines: Iterable[bytes] = [line.encode() for line in thread if line]
        else:
            lines = _own_messages(client, opened)
        parts = map(as_markdown, lines) if given.format == "md" else (line + b"\n" for line in lines)
        count = _write(given.file, parts)
    output.out(f"{count} message{'' if count == 1 else 's'} -> {output.shown(given.file)}")
    return 0


def _own_messages(client: Client, opened: ExitStack) -> Iterator[bytes]:
    """Return the stored lines of all this session's messages, oldest first. *Errors*: InboxBusy, SotbusError."""
    histories = own_mailboxes(client).histories(opened, output.err)
    several = [
        (line for line in history.forwards(0, history.end) if message.parse(line) is not None) for history in histories
    ]
    return merged_lines(several)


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


def as_markdown(line: bytes) -> bytes:
    """Render a stored message as Markdown. The text is quoted, so that it cannot look like another message."""
    parsed = parse_message(line, "")
    assert parsed is not None
    sender = message.attested_sender(parsed.raw) or f"{parsed.sender}:{parsed.repo}"
    when = ", id ".join([local_stamp(parsed.ts), *filter(message.is_token, messages.attested_ids(dict(parsed.raw)))])
    lines = message.shown_text(parsed.text).split("\n")
    text = "\n".join(f"> {_escaped(part)}".rstrip() for part in lines)
    return f"### {_escaped(message.shown(sender))}\n\n{_escaped(message.shown(when))}\n\n{text}\n\n".encode()


def _escaped(line: str) -> str:
    line = BACKSLASHED.sub(r"\\\g<0>", html.escape(line.rstrip(), quote=False))
    line = LIST_NUMBER.sub(r"\g<0>\\", line)
    return AS_ENTITY.sub(lambda found: f"&#{ord(found[0])};", line)
