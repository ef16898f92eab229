"""The check that a message which a delivery plugin has accepted for this node is in the recipient's mailbox.

Sessions read only their mailboxes, so mail that a plugin stores anywhere else is never seen.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.folder.mailbox.blocks import end_of_last_line
from sotbus.folder.mailbox.search import find_lines
from sotbus.machine.files import open_regular
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.protocols import Filing

TAIL_BYTES = (1 << 14, 1 << 23)
"""The lengths of the ends of a mailbox that are searched in turn. The last exceeds the longest line."""

PROBLEM = "returned a Receipt for @{handle}, but the message is not in {path}, so 'sotbus poll' does not show it"
HINT = (
    "the plugin must pass this node's mail on to FolderDelivery, or its reaches() must return false for this node; "
    "until then, remove it from 'plugins' and restart the node"
)


def is_missing(path: str, filing: Filing, since: str) -> bool:
    """Return whether a mailbox certainly lacks a message. This blocks on file I/O.

    A plugin may change a message, so any new line from the same sender or with the same text counts. So does an old
    line with the same ID, which makes the delivery a repeat.

    :param since: a timestamp from before the delivery.
    """
    try:
        fd = open_regular(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    try:
        end = end_of_last_line(fd, os.fstat(fd).st_size)
        for size in TAIL_BYTES:
            begin = max(0, end - size)
            for line in reversed(os.pread(fd, end - begin, begin).split(b"\n")):
                if (found := message.parse(line)) is None:
                    continue
                if str(found.get("ts", since)) < since:
                    break
                if found.get("from") == filing.sender or found.get("msg") == filing.text:
                    return False
            else:
                if begin:
                    continue
            return filing.message_id is None or not find_lines(fd, [filing.message_id], 0, end)
    except OSError:
        pass
    finally:
        os.close(fd)
    return False
