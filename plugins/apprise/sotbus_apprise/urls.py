"""The file of URLs. A URL is a secret, so errors refer to it by its line number."""

from __future__ import annotations

import os
import re
import shlex
import stat

from sotbus.api import SotbusError, decode_text, read_whole

MAX_BYTES = 1 << 16

EXAMPLE = "ntfys://ntfy.sh/TOPIC"

MAX_URLS = 10
"""Maximum number of URLs. A notification starts one process for each."""

SEPARATOR = re.compile(r"(?<![\s,;])[\s,;]++(?=[a-z0-9]{1,32}://)", re.IGNORECASE)
"""The text between two URLs on a line, as in Apprise's ``parse_urls``. The node does not import Apprise."""


def split_line(line: str) -> list[str]:
    """Return the URLs on a line. A blank line or a comment has none."""
    line = line.strip()
    return [] if line.startswith("#") else list(filter(None, SEPARATOR.split(line)))


def find_urls(text: str) -> dict[str, str]:
    """Return each URL in a text with its place, such as "line 2", in order."""
    urls = {}
    for number, found in enumerate(map(split_line, text.splitlines()), 1):
        for index, url in enumerate(found, 1):
            urls[url] = f"line {number}, URL {index}" if len(found) > 1 else f"line {number}"
    return urls


def read_urls(path: str) -> dict[str, str]:
    """Return the URLs in the file; see :func:`find_urls`. *Errors*: SotbusError."""
    hint = f"run 'sotbus notify --add', or write one URL on each line, such as {EXAMPLE}, with mode 600"
    try:
        urls = find_urls(decode_text(read_whole(path, MAX_BYTES)))
    except OSError as error:
        raise SotbusError(f"cannot read {path}: {error.strerror}", hint=hint) from None
    except UnicodeDecodeError as error:
        raise SotbusError(f"{path}: {error}", hint=hint) from None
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
