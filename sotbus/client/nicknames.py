"""Nicknames of other nodes, applied when mail is read.

Stored lines keep canonical names, so changing a nickname never misattributes old mail.
"""

from __future__ import annotations

import os
import stat
from typing import TYPE_CHECKING

from sotbus.config.loader import config_folder, peers_file
from sotbus.errors import ConfigError
from sotbus.machine.files import read_whole
from sotbus.machine.text import UndecodableTextError, decode_text

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


class Nicknames:
    """The nicknames that the user has given other nodes in the peers file.

    The file is read again when it changes. An invalid file gives no nicknames.
    """

    def __init__(self, client: Client) -> None:
        self._path = peers_file(config_folder(client.environ), client.box.declared_host)
        self._version: tuple[int, int] | None = None
        self._by_node: dict[str, str] = {}

    def of(self, node: str) -> str:
        """Return a node's nickname, or its name if it has none."""
        return self.read_all().get(node, node)

    def expand(self, address: str) -> str:
        """Replace a nickname in an address with the node's name. The address may be pasted from ``poll``'s output."""
        head, at, selector = address.rpartition("@")
        bare = selector.removesuffix("]")
        node = next((node for node, nickname in self.read_all().items() if nickname.lower() == bare.lower()), "")
        return f"{head}{at}{node}{selector[len(bare) :]}" if head and node else address

    def read_all(self) -> dict[str, str]:
        """Return the nicknames by the names of their nodes."""
        try:
            found = os.stat(self._path)
            if self._version != (version := (found.st_ino, found.st_mtime_ns)):
                self._version, self._by_node = version, {}
                if stat.S_ISREG(found.st_mode) and "nickname" in decode_text(read_whole(self._path)):
                    from sotbus.config import peers  # slow to import, and most boxes have no nicknames

                    self._by_node = {peer.name: peer.nickname for peer in peers.read(self._path) if peer.nickname}
        except (OSError, UndecodableTextError, ConfigError):
            return {}
        return self._by_node
