"""A saved read position, to which a mailbox can return if the mail after it did not reach its reader."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.folder.folder import remove_quietly, replace_file
from sotbus.folder.mailbox import cursor, shown_replies
from sotbus.machine.files import error_reason, read_whole

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder


class Bookmark:
    """A mailbox's cursor and its marks on replies, as they are now. *Errors*: OSError."""

    def __init__(self, folder: Folder, key: str) -> None:
        self._folder = folder
        self._key = key
        self._cursor = cursor.of(folder, key)
        paths = [folder.cursor(key)]
        if folder.own_manager is not None:
            paths.append(shown_replies.marks_path(folder, key))
        self._contents = {path: _read_if_there(path) for path in paths}

    def restore(self) -> None:
        """Make all mail unread that was unread then, even if another reader has been shown it since.

        *Errors*: SotbusError.
        """
        if (cursor.of(self._folder, self._key).count or 0) < (self._cursor.count or 0):
            return  # an earlier bookmark has been restored
        try:
            for path, content in self._contents.items():
                if content is None:
                    remove_quietly(path)
                elif content != _read_if_there(path):
                    replace_file(path, content)
        except OSError as error:
            raise SotbusError(
                f"the mail of {self._key} could not be marked as unread again ({error_reason(error)})",
                hint="run 'sotbus log' to see it",
            ) from error


def _read_if_there(path: str) -> bytes | None:
    try:
        return read_whole(path)
    except FileNotFoundError:
        return None
