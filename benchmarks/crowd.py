"""Many live sessions for a benchmark: each has a process, a handle, a registry entry and a session record."""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from sotbus.comm.session import join
from sotbus.comm.session import record as records
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import start_ticks
from sotbus.wire.frame_lines import PROTOCOLS

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from benchmarks.node_place import NodePlace

FORKER = """\
import json, os, socket, sys
path, host, protocol, count, waits = sys.argv[1:]
children, (ready, tell) = [], os.pipe()
def session(number):
    sock = socket.socket(socket.AF_UNIX)
    sock.connect(path)
    def call(op, **payload):
        sock.sendall(json.dumps({"v": 1, "id": 1, "kind": "req", "op": op, "payload": payload}).encode() + b"\\n")
        return op == "wait" or json.loads(sock.recv(65536))["payload"]
    call("hello", protocol=int(protocol), host=host, role="cli")
    start = int(open("/proc/self/stat").read().rpartition(")")[2].split()[19])
    own = call("register", harness="pi", handle=f"worker-{number}", pid=os.getpid(), start=start)
    print(os.getpid(), own["id"], flush=True)
    if waits == "True":
        call("wait")
    os.write(tell, b"1")
    os.read(0, 1)
for number in range(int(count)):
    if not (pid := os.fork()):
        try:
            session(number)
        except BaseException as error:
            print(repr(error), flush=True)
            os.write(tell, b"0")
        os._exit(0)
    children.append(pid)
    os.read(ready, 1)
for pid in children:
    os.waitpid(pid, 0)
"""
"""Forks one small process for each session, which registers itself and ends when standard input does."""


@contextmanager
def crowd(place: NodePlace, count: int, *, watchers: bool) -> Iterator[list[str]]:
    """Keep sessions alive on a running node; yields their IDs. :param watchers: whether each waits to be woken."""
    path = str(Path(place.socket).with_name("agent.sock"))
    client = place.client("template")
    template = join.join(client).handle
    words = [sys.executable, "-S", "-c", FORKER, path, place.host, str(PROTOCOLS[0]), str(count), str(watchers)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as forker:
        assert forker.stdout is not None
        entry, processes = client.registry.entry(template) or {}, Processes(client.box)
        entries: dict[str, Any] = {}
        for number in range(count):
            pid, instance = forker.stdout.readline().split(maxsplit=1)
            record, handle, root = records.Record(), f"worker-{number}", f"/home/u/project/{number}"
            record.harness, record.instance = "pi", instance.strip()
            record.conversation, record.since, record.activity = record.instance, time.time(), records.IDLE
            record.pid, record.start, record.pidns, record.boot = processes.named(int(pid), int(start_ticks(pid) or 0))
            record.handle = record.handles[root] = handle
            records.write(records.Records(client.folder, client.box).path(f"pi-{pid}-{record.start}"), record)
            own = {"pid": record.pid, "start": record.start, "instance": record.instance, "harness": "pi"}
            entries[handle] = entry | own | {"root": root, "slot": f"{handle}.txt"}
            for path in (client.folder.inbox(handle), client.folder.cursor(handle)):
                Path(path).touch()
        client.registry.update(lambda document: document.update(agents=entries) or True, 5.0)
        yield [one["instance"] for one in entries.values()]
