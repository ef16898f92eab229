"""The self file: a session's handle between commands, three lines (sot-comm v1, The self file)."""

from __future__ import annotations

import os

from sotbus.comm.folder import read_start, replace_file
from sotbus.comm.registry.handles import HANDLE_BYTES, is_handle
from sotbus.errors import FolderError
from sotbus.files import reason_of

NOPANE = "__nopane.txt"
"""The end of the file's name that every session outside a row shares."""

TEMP_BYTES = len(".tmp.") + 6
"""What a temp file's name adds to a self file's."""


class SelfFile:
    """What a self file names: a handle, for a process in ``root``."""

    __slots__ = ("handle", "repo", "root")

    def __init__(self, handle: str, repo: str, root: str) -> None:
        self.handle = handle
        self.repo = repo
        self.root = root


def read(path: str) -> SelfFile | None:
    """The file, read once and whole; None where it names nobody: absent, no ``root=`` line, no handle.

    *Errors*: :class:`FolderError` where it is there and cannot be read, which is not the same as nobody.
    """
    lines = _lines(path)
    if len(lines) < 3 or not lines[2].startswith("root=") or not lines[1].startswith("repo="):
        return None
    handle, repo, root = lines[0], lines[1][5:], lines[2][5:]
    return SelfFile(handle, repo, root) if root and is_handle(handle) else None


def legacy(path: str) -> tuple[str, str]:
    """Handle and repo of an old file that has no root, for the conflict guard; ``""`` for what is not there."""
    lines = _lines(path)
    return lines[0].strip(), lines[1][5:] if len(lines) > 1 and lines[1].startswith("repo=") else ""


def check_replaceable(path: str) -> None:
    """Refuse to put a self file in the place of a file that is something else, such as a script or a token.

    An empty file may be replaced, and a self file of any release that wrote a ``repo=`` line.

    *Errors*: :class:`FolderError`, also where the file cannot be read.
    """
    lines = _lines(path)
    if len(lines) > 1 and lines[1].startswith("repo=") and not os.fsencode(lines[0]).translate(None, HANDLE_BYTES):
        return
    if any(line.strip("\0 \t\r") for line in lines):
        raise FolderError(
            f"FAILED: {path} is not a self file, and joining would overwrite it; nothing was written",
            hint="set SOT_COMM_SELF_FILE to a new or empty file",
        )


def _lines(path: str) -> list[str]:
    """The file's lines, read once; one empty line where there is none. At most 64 KiB are looked at.

    *Errors*: :class:`FolderError`.
    """
    try:
        return os.fsdecode(read_start(path, follow=True)).split("\n")  # a launcher may pin a link
    except (FileNotFoundError, NotADirectoryError):
        return [""]
    except OSError as error:
        raise FolderError(
            f"FAILED: the self file {path} cannot be read ({reason_of(error)}), so this session cannot be identified; "
            "nothing was written"
        ) from error


def write(path: str, identity: SelfFile) -> None:
    """Put a self file in place by a rename, so that no reader mixes two versions.

    *Durability*: not synced; after a power loss a session joins again.
    *Errors*: OSError; the old file is kept then.
    """
    replace_file(path, os.fsencode(f"{identity.handle}\nrepo={identity.repo}\nroot={identity.root}\n"))


def row_leaf(row: str) -> str:
    """A row id as part of a file name: bytes outside ``A-Za-z0-9._-`` are ``_``; an empty one is ``nopane``."""
    return bytes(byte if byte in HANDLE_BYTES else 0x5F for byte in os.fsencode(row)).decode("ascii") or "nopane"


def row_of(path: str, host: str) -> str:
    """The row that a pinned file's name names, or ``""`` (none, or a private file's name)."""
    leaf = os.path.basename(path)
    if not leaf.endswith(".txt") or "__" not in leaf:
        return ""
    stem = leaf[:-4]
    own, mark, rest = stem.partition(host + "__")
    row = rest if mark and not own else stem.split("__", 1)[1]
    return "" if row == "nopane" else row
