"""Helpers for the unit and integration tests of folder delivery."""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Any

import trio
import trio.testing
from support.world import MACHINE

from sotbus.api import Filing, FlockManager, FolderDelivery
from sotbus.folder.folder import Folder
from sotbus.folder.lock import managers
from sotbus.plugin.defaults import shared_files

NODE = "u.vm"
MANAGER = FlockManager(f"local {MACHINE}")
FILING = Filing("alpha", "beta", "repo", "hello")


def delivery(folder: Folder, limiter: trio.CapacityLimiter | None = None, **more: Any) -> FolderDelivery:
    return FolderDelivery(folder, NODE, more.pop("manager", lambda: MANAGER), limiter, **more)


def is_free(folder: Folder, handle: str) -> bool:
    """Whether nobody holds the inbox lock, and nobody waits for it."""
    managers.acquire(shared_files, folder.inbox_lock(handle), exclusive=True, bound_s=0, polling=True).release()
    waiting = [thread for thread in threading.enumerate() if thread.name == "sotbus-flock"]
    for thread in waiting:
        thread.join(10)  # one that has been given up is on its way out
    return not any(thread.is_alive() for thread in waiting)


def texts(folder: Folder, handle: str = "beta") -> list[str]:
    """The texts in an inbox, every line of which is whole."""
    path = Path(folder.inbox(handle))
    if not path.exists():
        return []
    data = path.read_bytes()
    assert data == b"" or data.endswith(b"\n")
    return [json.loads(line)["msg"] for line in data.splitlines()]
