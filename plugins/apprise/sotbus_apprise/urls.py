"""The file of URLs. A URL is a secret, so errors refer to it by its line number."""

from __future__ import annotations

import os
import re
import shlex
import stat

from sotbus.api import SotbusError, read_whole

MAX_BYTES = 1 << 16

MAX_URLS = 10
"""Maximum number of URLs. A notification starts one process for each."""

SEPARATOR = re.compile(r"(?<![\s,;])[\s,;]++(?=[a-z0-9]{1,32}://)", re.IGNORECASE)
"""The text between two URLs on a line, as in Apprise's ``parse_urls``. The node does not import Apprise."""


def read_urls(path: str) -> dict[str, str]:
    """Return each URL in the file with its place, such as "line 2", in order. *Errors*: SotbusError.

    Blank lines and comments are skipped.
    """
    hint = "write one URL on each line, such as ntfys://ntfy.sh/TOPIC, and give the file mode 600"
    try:
        lines = read_whole(path, MAX_BYTES).decode("utf-8-sig").split("\n")
    except OSError as error:
        raise SotbusError(f"cannot read {path}: {error.strerror}", hint=hint) from None
    except UnicodeDecodeError:
        raise SotbusError(f"{path} is not UTF-8", hint=hint) from None
    urls = {}
    for number, line in enumerate(map(str.strip, lines), 1):
        found = [] if line.startswith("#") else list(filter(None, SEPARATOR.split(line)))
        for index, url in enumerate(found, 1):
            urls[url] = f"line {number}, URL {index}" if len(found) > 1 else f"line {number}"
    if not urls:
        raise SotbusError(f"{path} has no URL", hint=hint)
    if len(urls) > MAX_URLS:
        raise SotbusError(f"{path} has {len(urls)} URLs", hint=f"keep at most {MAX_URLS}")
    return urls


def check_mode(path: str) -> list[SotbusError]:
    """Return a warning if other users have access to the file. *Errors*: SotbusError."""
    try:
        mode = stat.S_IMODE(os.stat(path).st_mode)
    except OSError as error:
        raise SotbusError(f"cannot read {path}: {error.strerror}") from None
    if not mode & 0o066:
        return []
    text = f"{path} holds secrets, but other users can {'read' if mode & 0o044 else 'change'} it (mode {mode:o})"
    return [SotbusError(text, hint=f"run: chmod 600 {shlex.quote(path)}")]
