"""Nodes that are linked: a hub that the linked boxes of a test dial and ask, and boxes that all trust each other."""

from __future__ import annotations

import json
import os
import pwd
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from sotbus_zmq.transport import ZmqTransport

from sotbus.config.key_file import KeyPair, create
from sotbus.config.peers import Peer
from sotbus.wire import link_frames
from sotbus.wire.operations import FileRequest
from support.node_world import NodeWorld
from support.zmq_ends import Node

ANSWER_S = 20.0
"""Later than any node answers."""


def make_hub(nodes: NodeWorld, address: str, ends: Iterable[Node]) -> Peer:
    """Write the config, the key and the peers of a node that is yet to start; answers it as the ends' peer."""
    folder = nodes.config / "sotbus"
    folder.mkdir(parents=True)
    (folder / "vm.toml").write_text(
        f'plugins = ["filesystem", "nfs", "zmq"]\n[topology]\nhub = "vm"\n[plugin.zmq]\nlisten = "{address}"\n'
    )
    (folder / "vm.peers.toml").write_text(
        "".join(f'[peers."{end.name}"]\nrole = "linked"\npublic_key = "{end.key.public}"\n' for end in ends)
    )
    made = nodes.command("keys", "new")
    assert made.returncode == 0, made.stderr
    key = json.loads(nodes.command("keys", "show", "--json").stdout)
    return Peer(key["user"], "vm", key["public_key"], "hub", address)


async def ask_to_file(transport: ZmqTransport, hub: Peer, to: str, text: str) -> dict[str, object]:
    """What the hub answers to a linked box's message, whose ID is its text."""
    asked = FileRequest("far", to, text, message_id=text, forwarded=True)
    request = link_frames.encode_request(FileRequest.op, asked.payload())
    return link_frames.decode_response(await transport.request(hub.name, request, ANSWER_S))


LOCK_WAIT = {"SOT_INBOX_LOCK_WAIT_SECS": "0.2"}
"""An offer has the lock wait and a second more."""


class Box(NodeWorld):
    """A node with a host name, a folder, a key and an address of its own, which others can be linked to."""

    def __init__(self, base: Path, host: str, address: str) -> None:
        base.mkdir()
        super().__init__(base)
        self.host = host
        self.address = address
        folder = self.config / "sotbus"
        folder.mkdir(parents=True)
        (folder / f"{host}.toml").write_text(
            f'plugins = ["filesystem", "nfs", "zmq"]\n[plugin.zmq]\nlisten = "{address}"\n'
            "reconnect_min_s = 0.05\nreconnect_max_s = 0.2\n"
        )
        self.key = KeyPair.new()
        create(str(folder / f"{host}.key"), lambda: self.key)
        self.node = f"{pwd.getpwuid(os.geteuid()).pw_name}.{host}"

    def environ(self, extra: Any = None) -> dict[str, str]:
        return super().environ({"SOT_SELF_HOST": self.host} | LOCK_WAIT | dict(extra or {}))

    def trust(self, others: list[Box]) -> None:
        """The peers file: every other box is linked, and the later ones are dialled."""
        text = ""
        for other in others:
            if other is self:
                continue
            text += f'[peers."{other.node}"]\nrole = "linked"\npublic_key = "{other.key.public}"\n'
            text += f'address = "{other.address}"\n' if other.host > self.host else ""
        (self.config / "sotbus" / f"{self.host}.peers.toml").write_text(text)

    def knows(self) -> bool:
        """Whether all its links are up, and it knows what the others call it."""
        return all(link["up"] and link["clash"] for link in self.state()["links"])

    def asked(self) -> int:
        """How many requests of peers came to it."""
        return int(self.state()["inbound"]["requests"])

    def ask(self, to: str) -> Any:
        with self.wire() as wire:
            return wire.greet().ask("comm.file", {"from": "a", "to": to, "text": "t"})
