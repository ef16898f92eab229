"""Calls for a box whose plug is pulled during a scan. The service, the scanner and the node all use its disk."""

from __future__ import annotations

import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from lab import in_box_node_power
from lab.driver import note
from lab.in_box_node_power import BASE, ENVIRON

from sotbus.comm import Folder
from sotbus.folder.mailbox import cursor
from sotbus.plugin.defaults import shared_files
from sotbus.sync import Message, open_bus

FOLDER = Folder(ENVIRON["SOT_COMM_HOME"])
STAGE, SCANNER = "stage", "scan"
REQUESTS = Path(FOLDER.inbox(STAGE))
SEND, ASK = "send", "ask"

EXPIRES_S = 86_400
"""The lifetime of a question, in seconds. Without one it would end with its asker, and could not begin after a boot."""

LOOK_S = 0.005


def run_node() -> Iterator[str]:
    in_box_node_power.configure()
    in_box_node_power.start_node()
    yield "ready"
    sys.stdin.readline()


def serve(workers: int) -> None:
    """Note each beginning, and wait for the host's line: ``go``, or ``hang`` for a handler that never returns.

    So the host has recorded every request that gets past its first step, whatever the disk keeps.
    """
    asking_host = threading.Lock()

    def move(request: Message) -> str:
        with asking_host:
            note(request.text)
            order = sys.stdin.readline()
        if order == "hang\n":
            threading.Event().wait()
        return f"done {request.text}"

    os.environ.update(ENVIRON)
    with open_bus(STAGE) as bus:
        bus.serve(move, workers=workers)


def scan(boot: int, count: int) -> Iterator[str]:
    """Make ``count`` requests, and note each once it is certainly filed. Two sends go before each question."""
    os.environ.update(ENVIRON)
    with open_bus(SCANNER) as bus:
        for serial, kind in zip(range(count), itertools.cycle((SEND, SEND, ASK))):
            text = f"{kind}-{boot}-{serial};"
            if kind == SEND:
                bus.send(STAGE, text)
            else:
                bus.ask(STAGE, text, expires_s=EXPIRES_S)
            yield text


def wait_for_cursor(*, commits: bool) -> Iterator[str]:
    """Note when the service's cursor has moved.

    :param commits: then sync another file first. That commits the file system's journal, but not other files' data.
    """
    before = _count_read()
    while _count_read() == before:
        time.sleep(LOOK_S)
    if commits:
        with open("/disk/other", "ab", buffering=0) as file:
            file.write(b"x")
            os.fsync(file.fileno())
    yield "moved"


def is_all_read() -> bool:
    """Check whether the service's cursor has passed every request."""
    return _count_read() == len(_read_mailbox(REQUESTS))


def _count_read() -> int:
    return cursor.read(shared_files, FOLDER.cursor(STAGE)).count or 0


def read_outcomes() -> dict[str, Any]:
    """Return the replies to each request, by its text, and the texts in the owner's inbox."""
    requests = {line["sotbus"]["id"]: line["msg"] for line in _read_mailbox(REQUESTS)}
    replies: dict[str, list[str]] = {text: [] for text in requests.values()}
    reports = []
    for path in BASE.rglob("*.jsonl"):
        for line in _read_mailbox(path):
            if path.stem == "human":
                reports.append(line["msg"])
            elif request_id := line["sotbus"].get("re"):
                replies[requests[request_id]].append(line["msg"])
    return {"replies": replies, "reports": reports}


def _read_mailbox(path: Path) -> list[dict[str, Any]]:
    *lines, _unfinished = path.read_bytes().split(b"\n")
    return [json.loads(line) for line in lines]
