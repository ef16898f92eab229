"""A cache of the parsed config file as JSON, which saves each command the slow import of a TOML parser.

See docs/adr/0002-cold-start.md. The cache holds a digest of the file's bytes, so an edit is never missed.
"""

from __future__ import annotations

import os
import stat

from sotbus.comm.folder import make_folder, replace_file
from sotbus.files import open_regular, read_to_end
from sotbus.wire import message

try:
    from _blake2 import blake2b
except ImportError:  # an interpreter without this C module
    from hashlib import blake2b

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any


class DocumentCache:
    """A best-effort cache of one parsed config file. On a miss, the caller parses the file.

    :param folder: the cache folder. It is created if needed, but its parent is not.
    :param name: the config file's name. Files with the same name in different folders share one cache entry.
    """

    def __init__(self, folder: str, name: str) -> None:
        self._folder = folder
        self._path = f"{folder}/{name}.json"

    def read(self, data: bytes) -> dict[str, Any] | None:
        """Return the cached document for a config file with these bytes.

        Return None on a cache miss, or if other users can write the cache file.
        """
        try:
            fd = open_regular(self._path)
            try:
                found = os.fstat(fd)
                if found.st_uid != os.geteuid() or found.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                    return None
                kept = message.parse(read_to_end(fd, self._path))
            finally:
                os.close(fd)
        except OSError:
            return None
        if kept is None or kept.get("digest") != _digest(data):
            return None
        document = kept.get("document")
        return document if isinstance(document, dict) else None

    def write(self, data: bytes, document: Mapping[str, Any], is_secret: Callable[[str], bool]) -> None:
        """Cache a document, unless it contains a secret or a value that JSON cannot represent (a date, ``nan``).

        :param is_secret: returns whether a key holds a secret.
        """
        try:
            above = os.path.dirname(self._folder)
            if os.stat(above).st_uid != os.geteuid():
                return  # root with a user's HOME would make files there that the user cannot replace
            if not os.access(self._folder if os.path.isdir(self._folder) else above, os.W_OK):
                return
            import json

            kept = {"digest": _digest(data), "document": document}
            text = json.dumps(kept, allow_nan=False).encode()
            if _has_secret(document, is_secret) or message.parse(text) != kept:
                return
            make_folder(self._folder)
            replace_file(self._path, text, syncs=False)
        except (OSError, TypeError, ValueError, RecursionError):
            return


def _digest(data: bytes) -> str:
    return blake2b(data, digest_size=32).hexdigest()


def _has_secret(value: object, is_secret: Callable[[str], bool]) -> bool:
    """Return whether config data has a key that ``is_secret`` matches, or a URL that might include a password."""
    if isinstance(value, dict):
        return any(is_secret(key) or _has_secret(item, is_secret) for key, item in value.items())
    if isinstance(value, list):
        return any(_has_secret(item, is_secret) for item in value)
    return isinstance(value, str) and "://" in value and "@" in value
