"""A cache of JSON documents that are slow to compute, such as the scan of the installed plugins.

See docs/adr/0002-cold-start.md.
"""

from __future__ import annotations

import json
import os
import stat
from typing import TYPE_CHECKING, Any

from sotbus.folder.folder import make_folders, replace_file
from sotbus.machine.files import open_regular, read_to_end

if TYPE_CHECKING:
    from collections.abc import Mapping


class DocumentCache:
    """A best-effort cache of one document. On a miss, the caller computes it.

    :param folder: the cache folder. It is created if needed, and so is its parent, such as ``~/.cache``.
    :param name: the name of the document's file, without an ending.
    """

    def __init__(self, folder: str, name: str) -> None:
        self._folder = folder
        self._path = f"{folder}/{name}.json"

    def read(self, key: str) -> dict[str, Any] | None:
        """Return the document that was written with this key.

        Return None on a cache miss, or if other users can write the cache file.
        """
        try:
            fd = open_regular(self._path)
            try:
                found = os.fstat(fd)
                if found.st_uid != os.geteuid() or found.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                    return None
                kept = json.loads(read_to_end(fd, self._path))
            finally:
                os.close(fd)
        except (OSError, ValueError, RecursionError):
            return None
        match kept:
            case {"key": found_key, "document": dict(document)} if found_key == key:
                return document
        return None

    def write(self, key: str, document: Mapping[str, Any]) -> None:
        """Cache a document, unless JSON cannot represent it.

        :param key: a description of all that the document depends on.
        """
        try:
            above = os.path.dirname(self._folder)
            nearest = above if os.path.exists(above) else os.path.dirname(above)
            if os.stat(nearest).st_uid != os.geteuid():
                return  # root with a user's HOME would make files there that the user cannot replace
            text = json.dumps({"key": key, "document": document})
            make_folders(self._folder)
            replace_file(self._path, text.encode(), syncs=False)
        except (OSError, TypeError, ValueError):
            return
