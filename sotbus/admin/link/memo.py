"""The file in which ``sotbus link`` notes how it reached each linked box, and which config settings it added.

``sotbus unlink`` reads it to log in to the other box and to remove those settings.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import get_type_hints

from sotbus.config import documents, loader
from sotbus.errors import ConfigError
from sotbus.wire.fields import convert


def memo_path(environ: Mapping[str, str], host: str) -> str:
    """Return the path of a host's memo, which may not exist."""
    return loader.host_file(environ, host).removesuffix(".toml") + ".links.json"


@dataclass
class Memo:
    """The notes that ``sotbus link`` keeps in ``<host>.links.json`` for later runs. Links work without this file.

    :param added: the settings that links have added to the config (:mod:`sotbus.config.config_edit`).
    :param callers: the nodes that dial this node.
    :param ssh: the ssh destination and the remote command that reached each linked node, by node name. That
        includes the hub's other spokes that the user has named.
    :param invited: the address that this box's last invitation promised to listen on, and the address that it told the
        other box to dial. Both are ``""`` if the invitation did not offer to listen.
    :param inbox: the address on another node that ``link --inbox`` wrote to this box's config, or ``""``.
    :param own_inbox: the name of the inbox that this box gets back when that node is unlinked.
    :param inbox_senders: the nodes that ``link --inbox`` has pointed at this box's inbox.
    """

    added: list[str] = field(default_factory=list)
    callers: list[str] = field(default_factory=list)
    ssh: dict[str, list[str]] = field(default_factory=dict)
    invited: list[str] = field(default_factory=list)
    inbox: str = ""
    own_inbox: str = ""
    inbox_senders: list[str] = field(default_factory=list)

    @classmethod
    def load(cls, path: str) -> Memo:
        """Read the file; a missing one gives an empty memo. *Errors*: ConfigError."""
        try:
            saved = convert(dict, json.loads(documents.read(path) or "{}"))
            kinds = get_type_hints(cls)
            memo = cls(**{name: convert(kind, saved[name]) for name, kind in kinds.items() if name in saved})
            if any(len(pair) != 2 for pair in (*memo.ssh.values(), memo.invited or ["", ""])):
                raise ValueError("expected pairs of strings")
        except (OSError, ValueError) as error:
            raise ConfigError(f"cannot use {path}: {error}", hint="delete it; your links keep working") from error
        return memo

    def rename(self, old: str, new: str) -> None:
        """Move the notes about a node to its new name."""
        self.callers = [new if node == old else node for node in self.callers]
        self.inbox_senders = [new if node == old else node for node in self.inbox_senders]
        self.ssh = {new if node == old else node: way for node, way in self.ssh.items()}

    def save(self, path: str) -> None:
        """Write the file. *Errors*: OSError."""
        documents.write(path, json.dumps(asdict(self), indent=2) + "\n")
