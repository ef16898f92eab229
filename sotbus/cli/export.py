"""``sotbus export``: saving messages to a file, as Markdown or JSON lines."""

from __future__ import annotations

import heapq
import html
import os
import re
from argparse import Namespace
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from operator import attrgetter

from sotbus.bus.feed.entry import FeedEntry
from sotbus.bus.feed.filters import MailFilter
from sotbus.bus.feed.reader import SessionReader
from sotbus.bus.feed.scope import Scope
from sotbus.bus.feed.sent import build_sent_filter
from sotbus.bus.values import make_message
from sotbus.cli import output
from sotbus.cli.context import open_caller
from sotbus.cli.parser import Parser
from sotbus.cli.reading import MailView
from sotbus.client.session.node_presence import has_run, is_contained
from sotbus.errors import EX_FAILED, SotbusError
from sotbus.folder.folder import remove_quietly, sync_folder, write_whole
from sotbus.machine import system
from sotbus.machine.times import local_stamp
from sotbus.wire import message, quotations
from sotbus.wire.stored_message import StoredMessage

WITHOUT_NODE = "what you have sent to other boxes or to scripts is left out"

BACKSLASHED = re.compile(r"[\\`*\[\]{}#]|(?<![^\W_])_|_(?![^\W_])|^[-+]")
"""Markdown characters that a backslash escapes in every dialect. An underscore inside a word needs no escape."""

AS_ENTITY = re.compile(r"[|~$^]|^[=:\s]")
"""Markup that is escaped as an HTML entity, because some dialects would show a backslash.

It covers tables, strikethrough, math, underlined headings and indented code.
"""

LIST_NUMBER = re.compile(r"^\d+(?=[.)](\s|$))")


def declare_export(parser: Parser) -> None:
    parser.describe(
        "Write what this session has received and sent, or one thread, to a new file. The file is synced to disk "
        "before the message count is printed.",
        "  sotbus export mail.jsonl\n"
        "  sotbus export --thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD --format md decision.md\n\n"
        "exit status: 0 success, 1 failure, 75 the inbox is locked; try again",
    )
    parser.add("file", "the file to create; it must not exist", "file")
    parser.add("--thread", "export only this message's thread, including what others wrote in it", metavar="ID")
    parser.add(
        "--format", "jsonl for the stored lines (default), or md for Markdown", choices=("jsonl", "md"), default="jsonl"
    )


def run_export(given: Namespace) -> int:
    """Write the file. The exit status is 1 if a mailbox that may have sent mail could not be read."""
    view = MailView(open_caller(), without_node=WITHOUT_NODE)

    def encode(entry: FeedEntry, *, names_recipient: bool = False) -> bytes:
        if given.format != "md":
            return entry.line + b"\n"
        stored = quotations.unquote(entry.stored) if view.client.as_person else entry.stored
        recipient = view.naming.format(view.naming.recipient(entry)) if names_recipient else ""
        return as_markdown(stored, view.format_sender(stored), recipient)

    if given.thread is not None:
        count = _write(given.file, map(encode, filter(None, view.read_thread(given.thread))))
    else:
        scope = view.find_scope(None)
        sent = build_sent_filter(scope, view.naming.here)
        with ExitStack() as opened:
            entries = _read_both_sides(view, scope, sent, opened)
            count = _write(given.file, (encode(entry, names_recipient=sent.is_wanted(entry)) for entry in entries))
    output.out(f"{count} message{'' if count == 1 else 's'} -> {output.shown(given.file)}")
    return EX_FAILED if view.problems else 0


def _read_both_sides(view: MailView, scope: Scope, sent: MailFilter, opened: ExitStack) -> Iterator[FeedEntry]:
    """Return the received and the sent mail, oldest first. A message that is both comes once."""
    received = opened.enter_context(SessionReader(scope, output.err).search(lambda _: True, None))
    return _without_copies(heapq.merge(received, _search_sent(view, sent, opened), key=attrgetter("sort_key")))


def _search_sent(view: MailView, sent: MailFilter, opened: ExitStack) -> Iterable[FeedEntry]:
    client = view.client
    has_store = has_run(client.folder, client.box.declared_host)
    if is_contained(client):
        output.err(f"note: in a container or sandbox, {WITHOUT_NODE}")
        has_store = False
    reader = view.open_box() if has_store else view.open_mailboxes()
    return opened.enter_context(reader.search(sent.is_wanted, None, sieve=sent.sieve))


def _without_copies(entries: Iterable[FeedEntry]) -> Iterator[FeedEntry]:
    seen: set[str] = set()
    for entry in entries:
        key = entry.key
        if key not in seen:
            seen.add(key)
            yield entry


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


def as_markdown(stored: StoredMessage, name: str = "", recipient: str = "") -> bytes:
    """Render a stored message as Markdown. The text is quoted, so that it cannot look like another message.

    :param name: the sender's name, to show instead of its address.
    :param recipient: the recipient's name, to show after it.
    """
    parsed = make_message(stored)
    sender = name or stored.format_attested_sender() or f"{parsed.sender}:{parsed.repo}"
    if recipient:
        sender = f"{sender} to {recipient}"
    when = local_stamp(parsed.ts) + (f", id {stored.id}" if message.is_token(stored.id) else "")
    lines = message.shown_text(parsed.text).split("\n")
    text = "\n".join(f"> {_escaped(part)}".rstrip() for part in lines)
    return f"### {_escaped(message.shown(sender))}\n\n{_escaped(message.shown(when))}\n\n{text}\n\n".encode()


def _escaped(line: str) -> str:
    line = BACKSLASHED.sub(r"\\\g<0>", html.escape(line.rstrip(), quote=False))
    line = LIST_NUMBER.sub(r"\g<0>\\", line)
    return AS_ENTITY.sub(lambda found: f"&#{ord(found[0])};", line)
