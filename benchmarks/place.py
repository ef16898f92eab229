"""A comm folder on this machine's disk for a benchmark, with an inbox record that lets this process append."""

from __future__ import annotations

import os
import time
from pathlib import Path

from sotbus.client.session.client import Client
from sotbus.client.session.session import find_project
from sotbus.comm import Box, Folder
from sotbus.folder.registry.json_text import dump
from sotbus.folder.settings import Settings
from sotbus.wire import message

MACHINE = "0" * 32


def box() -> Box:
    """This machine; one without a machine id gets one here."""
    here = Box.here(os.environ)
    here.machine_id = here.machine_id or MACHINE
    return here


def client(base: Path, name: str) -> Client:
    """A client in this process that acts for a session pinned to the project ``name``."""
    project = base / name
    project.mkdir(exist_ok=True)
    environ = {"SOT_COMM_SELF_FILE": str(base / "comm" / "self" / f"pin-{name}.txt")}
    made = Client(Folder(str(base / "comm")), box(), environ, Settings(), notify=print)
    made._project = find_project(str(project))
    return made


def add_copies(path: Path, handle: str, count: int) -> None:
    """Add live copies of a handle's registry entry, its process included, under other handles."""
    from sotbus.folder.registry.json_text import parse

    document = parse(path.read_bytes())
    now = message.stamp(time.time())
    entry = document["agents"][handle] | {"last_seen": now, "joined": now}
    for number in range(count):
        name = f"worker-{number:05d}"  # with a slot of its own, else all are one session's, whose next join leaves them
        document["agents"][name] = entry | {"root": f"/home/u/project/{number}", "slot": f"{name}.txt"}
    path.write_bytes(dump(document))
