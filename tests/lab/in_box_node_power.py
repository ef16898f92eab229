"""Calls for a box whose plug is pulled while its node files mail. The node's folders are on the disk."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from support.raw_client import Wire
from support.world import until

from sotbus.machine.processes import start_ticks

NODE, SERVICE, HANDLE = "ann.power", "guard", "talk"
CONVERSATION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
BASE = Path("/disk", NODE)
RUNTIME = Path("/run/node")
CONFIG = 'plugins = ["filesystem", "claude"]\n[node]\nuser = "ann"\n[limits]\nsender_per_min = 1000000\n'
IN_FLIGHT = 8
ENVIRON = {
    "SOT_COMM_HOME": f"{BASE}/comm",
    "XDG_STATE_HOME": f"{BASE}/state",
    "XDG_RUNTIME_DIR": str(RUNTIME),
    "SOTBUS_CONFIG": f"{RUNTIME}/config.toml",
}
SOTBUS = (sys.executable, "-m", "sotbus")


def configure() -> None:
    """Write the config, which a boot does not keep."""
    RUNTIME.mkdir(mode=0o700)
    (RUNTIME / "config.toml").write_text(CONFIG)


def start_node() -> Wire:
    """Start the node, and return a connection to it."""
    node = subprocess.Popen([*SOTBUS, "serve"], env=os.environ | ENVIRON)

    def connect() -> Wire | None:
        assert node.poll() is None, "the node does not start"
        with suppress(OSError):
            return Wire(f"{RUNTIME}/sotbus/agent.sock").greet()
        return None

    wire: Wire = until(connect, 300)
    return wire


def serve_and_send(orders: list[dict[str, Any]], first: bool) -> Iterator[list[Any]]:
    """Start the node, and make each ``send`` as the service; notes its index and response.

    :param first: on a new disk: join the handle and register the conversation, which is parked at the next boot.
    """
    configure()
    if first:
        subprocess.run(
            [*SOTBUS, "join", "--name", HANDLE], env=os.environ | ENVIRON, check=True, start_new_session=True
        )
    wire = start_node()
    if first:
        pid = subprocess.Popen(["sleep", "infinity"]).pid
        session = {"harness": "claude", "conversation": CONVERSATION, "pid": pid, "start": int(start_ticks(pid))}
        assert (response := wire.ask("register", session)).get("ok"), response
    assert (response := wire.ask("service", {"action": "register", "name": SERVICE})).get("ok"), response
    for at in range(len(orders) + IN_FLIGHT):
        if at < len(orders):
            wire.ask_later("send", orders[at], at)
        if at >= IN_FLIGHT:
            frame = wire.hear()
            yield [frame["id"], frame["payload"]]


def mailboxes() -> Iterator[list[str]]:
    """Note the path of each mailbox below the disk, with its bytes as Latin-1."""
    for path in BASE.rglob("*.jsonl"):
        yield [str(path.relative_to(BASE.parent)), path.read_bytes().decode("latin-1")]
