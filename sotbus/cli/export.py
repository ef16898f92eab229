"""``sotbus export``: messages as a file, for people or for programs."""

from __future__ import annotations

import os
from contextlib import ExitStack
from typing import TYPE_CHECKING

from sotbus.bus import conversation
from sotbus.cli import options, output
from sotbus.cli.main import open_client
from sotbus.cli.markdown import as_markdown
from sotbus.comm.folder import remove_quietly, sync_folder, write_whole
from sotbus.comm.own_mail import merged_lines, own_mailboxes
from sotbus.errors import SotbusError
from sotbus.files import sync_file
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from sotbus.comm.client import Client
    from sotbus.machine.box import Box


def run_export(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "export",
        "Write all messages of this session, or one thread, into a new file. The file is on disk when the command says "
        "how many there are.",
        "  sotbus export mail.jsonl\n"
        "  sotbus export --thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD --format md decision.md\n\n"
        "exit status: 0 written, 1 FAILED, 75 the inbox is being written: run it again",
    )
    made.add_argument("file", help="its name; it must not be there yet")
    made.add_argument("--thread", metavar="ID", help="the thread of this message, with what others wrote in it")
    made.add_argument(
        "--format", choices=("jsonl", "md"), default="jsonl", help="jsonl: each line as it is stored; md: Markdown"
    )
    given = options.parse(made, words)
    client = open_client(box)
    with ExitStack() as opened:
        if given.thread is not None:
            lines: Iterable[bytes] = [line.encode() for line in conversation.thread(client, given.thread) if line]
        else:
            lines = _own(client, opened)
        parts = map(as_markdown, lines) if given.format == "md" else (line + b"\n" for line in lines)
        count = _write(given.file, parts)
    output.out(f"{count} message{'' if count == 1 else 's'} -> {output.shown(given.file)}")
    return 0


def _own(client: Client, opened: ExitStack) -> Iterator[bytes]:
    """Every message of this session, oldest first, as it is stored. *Errors*: InboxBusy, SotbusError."""
    histories = own_mailboxes(client).histories(opened, output.err)
    several = [
        (line for line in history.forwards(0, history.end) if message.parse(line) is not None) for history in histories
    ]
    return merged_lines(several)


def _write(path: str, parts: Iterable[bytes]) -> int:
    """Write a new file; how many parts it has. *Durability*: synced. *Errors*: SotbusError; no file is there then."""
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        raise SotbusError(f"{path} is there already; nothing was written", hint="name another file") from None
    except OSError as error:
        raise SotbusError(f"{path} cannot be made: {error.strerror}; nothing was written") from error
    count = 0
    try:
        for part in parts:
            write_whole(fd, part)
            count += 1
        sync_file(fd)
        sync_folder(os.path.dirname(os.path.abspath(path)))
    except BaseException as error:
        remove_quietly(path)
        if isinstance(error, OSError):
            raise SotbusError(f"{path} cannot be written: {error.strerror}; it was removed") from error
        raise
    finally:
        os.close(fd)
    return count
