"""The self file, whose three lines store a session's handle between commands (sot-comm v1, The self file)."""

import os
from typing import NamedTuple

from sotbus.errors import FolderError
from sotbus.folder.folder import SharedFiles, replace_file
from sotbus.folder.registry.handles import HANDLE_BYTES, is_handle
from sotbus.machine.files import error_reason

NOPANE = "__nopane.txt"
"""The name suffix of the machine-wide self file, which stores the handle that was last joined on a machine.

Sessions that set ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID`` do not use that file.
"""

TEMP_BYTES = len(".tmp.") + 6
"""The number of bytes that a temporary file's name adds to the self file's name."""


class SelfFile(NamedTuple):
    """A session's handle as it is saved between commands, with the name and root of the project where it is valid."""

    handle: str
    repo: str
    root: str


def read(files: SharedFiles, path: str) -> SelfFile | None:
    """Read a session's saved handle and project. Return None if the file is missing, incomplete or has no valid handle.

    *Errors*: :class:`FolderError` if the file exists but cannot be read.
    """
    lines = _lines(files, path)
    if len(lines) < 3 or not lines[2].startswith("root=") or not lines[1].startswith("repo="):
        return None
    handle, repo, root = lines[0], lines[1][5:], lines[2][5:]
    return SelfFile(handle, repo, root) if root and is_handle(handle) else None


def legacy(files: SharedFiles, path: str) -> tuple[str, str]:
    """Return the handle and project name saved in a self file, even an old file without a ``root=`` line.

    A missing part is ``""``.
    """
    lines = _lines(files, path)
    return lines[0].strip(), lines[1][5:] if len(lines) > 1 and lines[1].startswith("repo=") else ""


def check_replaceable(files: SharedFiles, path: str) -> None:
    """Check that writing a self file would not overwrite an unrelated file, such as a script or a token.

    An empty file may be replaced, and so may a self file of any release that wrote a ``repo=`` line.

    *Errors*: :class:`FolderError`, also if the file cannot be read.
    """
    lines = _lines(files, path)
    if len(lines) > 1 and lines[1].startswith("repo=") and not os.fsencode(lines[0]).translate(None, HANDLE_BYTES):
        return
    if any(line.strip("\0 \t\r") for line in lines):
        raise FolderError(
            f"FAILED: {path} is not a self file, and joining would overwrite it; nothing was written",
            hint="set SOT_COMM_SELF_FILE to a new or empty file",
        )


def _lines(files: SharedFiles, path: str) -> list[str]:
    """Return the lines in a file's first 64 KiB, or one empty line if the file does not exist.

    *Errors*: :class:`FolderError`.
    """
    try:
        return os.fsdecode(files.read_start(path, follow=True)).split(
            "\n"
        )  # $SOT_COMM_SELF_FILE may name a symbolic link
    except (FileNotFoundError, NotADirectoryError):
        return [""]
    except OSError as error:
        raise FolderError(
            f"FAILED: the self file {path} cannot be read ({error_reason(error)}), so this session cannot be "
            "identified; nothing was written"
        ) from error


def write(path: str, identity: SelfFile) -> None:
    """Save a session's handle and project in its self file, atomically, so that no reader sees a mix of two versions.

    *Durability*: a power loss may undo the write; the session then joins again.
    *Errors*: OSError; the old file is kept then.
    """
    replace_file(path, os.fsencode(f"{identity.handle}\nrepo={identity.repo}\nroot={identity.root}\n"))


def row_leaf(row: str) -> str:
    """Make a workspace ID safe for a file name, by replacing bytes outside ``A-Za-z0-9._-`` with ``_``.

    An empty ID becomes ``nopane``.
    """
    return bytes(byte if byte in HANDLE_BYTES else 0x5F for byte in os.fsencode(row)).decode("ascii") or "nopane"


def find_row_id(path: str, host: str) -> str:
    """Return the workspace ID in a ``$SOT_COMM_SELF_FILE`` path of the form ``HOST__ID.txt``, or ``""``."""
    leaf = os.path.basename(path)
    if not leaf.endswith(".txt") or "__" not in leaf:
        return ""
    stem = leaf[:-4]
    own, mark, rest = stem.partition(host + "__")
    row = rest if mark and not own else stem.split("__", 1)[1]
    return "" if row == "nopane" else row
