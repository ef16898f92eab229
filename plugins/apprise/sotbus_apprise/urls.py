"""The file of URLs. A URL is a secret, so errors refer to it by its line number."""

from __future__ import annotations

import os
import shlex
import stat

from sotbus.api import SotbusError, read_whole

MAX_BYTES = 1 << 16

MAX_URLS = 10
"""Maximum number of URLs. A notification starts one process for each."""


def read_urls(path: str) -> dict[str, int]:
    """Return each URL in the file with its line number, skipping blank lines and comments. *Errors*: SotbusError."""
    hint = "write one URL on each line, such as ntfys://ntfy.sh/TOPIC, and give the file mode 600"
    try:
        lines = read_whole(path, MAX_BYTES).decode("utf-8-sig").split("\n")
    except OSError as error:
        raise SotbusError(f"cannot read {path}: {error.strerror}", hint=hint) from None
    except UnicodeDecodeError:
        raise SotbusError(f"{path} is not UTF-8", hint=hint) from None
    urls = {url: number for number, line in enumerate(lines, 1) if (url := line.strip()) and url[0] != "#"}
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
