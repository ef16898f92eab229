"""The document of a config file, kept as JSON from one command to the next: a TOML parser is slow to import.

See docs/adr/0002-cold-start.md. A kept document has a digest of the file's bytes, so an edit is never missed.
"""

from __future__ import annotations

import os
import stat

from sotbus.comm.folder import make_folder, replace_file
from sotbus.files import open_regular, read_to_end
from sotbus.wire import message

try:
    from _blake2 import blake2b
except ImportError:  # an interpreter without that code
    from hashlib import blake2b

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any


class DocumentCache:
    """Keeps the document of one config file. Best effort: without it the file is parsed.

    :param folder: where it is kept. It is made, but not the folder above.
    :param name: the config file's name. Files of one name in several folders replace each other's document.
    """

    def __init__(self, folder: str, name: str) -> None:
        self._folder = folder
        self._path = f"{folder}/{name}.json"

    def read(self, data: bytes) -> dict[str, Any] | None:
        """The document of a file with these bytes; None where it is not kept, or others could have written it."""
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
        """Keep a document, unless it has a secret, or a value that JSON has no form for (a date, ``nan``).

        :param is_secret: whether a key's value is a secret.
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
            replace_file(self._path, text)
        except (OSError, TypeError, ValueError, RecursionError):
            return


def _digest(data: bytes) -> str:
    return blake2b(data, digest_size=32).hexdigest()


def _has_secret(value: object, is_secret: Callable[[str], bool]) -> bool:
    """Whether a value has a key with a secret in it, or a URL that may have a password."""
    if isinstance(value, dict):
        return any(is_secret(key) or _has_secret(one, is_secret) for key, one in value.items())
    if isinstance(value, list):
        return any(_has_secret(one, is_secret) for one in value)
    return isinstance(value, str) and "://" in value and "@" in value
