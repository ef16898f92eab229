"""Many live sessions for a benchmark: each has a process, a handle, a registry entry and a session record."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from sotbus.client.session import join
from sotbus.client.session import record as records
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import start_ticks
from sotbus.plugin.defaults import shared_files
from sotbus.state.sessions.registry_view import RECENT_S
from sotbus.wire.activity import Activity
from sotbus.wire.frame_lines import PROTOCOLS

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from typing import Any

    from benchmarks.node_place import NodePlace

FORKER = """\
import json, os, select, socket, sys
path, host, protocol, harness, count, waits, turn_s, *conversations = sys.argv[1:]
children, (ready, tell) = [], os.pipe()
def session(number):
    sock = socket.socket(socket.AF_UNIX)
    sock.connect(path)
    def call(op, **payload):
        sock.sendall(json.dumps({"v": 1, "id": 1, "kind": "req", "op": op, "payload": payload}).encode() + b"\\n")
        return op == "wait" or json.loads(sock.recv(65536))["payload"]
    call("hello", protocol=int(protocol), host=host, role="cli")
    start = int(open("/proc/self/stat").read().rpartition(")")[2].split()[19])
    given = {"conversation": conversations[number]} if conversations else {}
    own = call("register", harness=harness, handle=f"worker-{number}", pid=os.getpid(), start=start, **given)
    print(os.getpid(), own["id"], flush=True)
    if waits == "True":
        call("wait")
    os.write(tell, b"1")
    while turn_s != "None" and 0 not in select.select([0, sock], [], [])[0] and sock.recv(65536):
        select.select([0], [], [], float(turn_s))
        call("wait")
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
def crowd(
    place: NodePlace,
    count: int,
    *,
    watchers: bool,
    harness: str = "pi",
    turn_s: float | None = None,
    topic: str = "",
    conversations: Sequence[str] = (),
) -> Iterator[list[str]]:
    """Keep sessions alive on a running node, and yield their IDs.

    :param watchers: whether each waits to be woken.
    :param turn_s: the seconds after a wake at which a session waits again. By default it is woken only once.
    :param topic: a topic that each has.
    :param conversations: their IDs. By default the node chooses them.
    """
    path = str(Path(place.socket).with_name("agent.sock"))
    client = place.client("template")
    template = join.join(client, expertise=[topic] if topic else []).handle
    arguments = map(str, (path, place.host, PROTOCOLS[0], harness, count, watchers, turn_s, *conversations))
    words = [sys.executable, "-S", "-c", FORKER, *arguments]
    with subprocess.Popen(words, env=place.environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as forker:
        assert forker.stdout is not None
        entry, processes = client.registry.entry(template) or {}, Processes(client.box)
        entries: dict[str, Any] = {}
        for number in range(count):
            pid, instance = forker.stdout.readline().split(maxsplit=1)
            record, handle, root = records.Record(), f"worker-{number}", f"/home/u/project/{number}"
            record.harness, record.instance, record.budget.sees_person = harness, instance.strip(), True
            record.conversation, record.since, record.turn.activity = record.instance, time.time(), Activity.IDLE
            record.process = processes.named(int(pid), int(start_ticks(pid) or 0))
            record.handle = record.handles[root] = handle
            records.write(
                shared_files,
                records.Records(client.folder, client.box).path(f"{harness}-{pid}-{record.process.start}"),
                record,
            )
            own = {
                "pid": record.process.pid,
                "start": record.process.start,
                "instance": record.instance,
                "harness": harness,
            }
            entries[handle] = entry | own | {"root": root, "slot": f"{handle}.txt"}
            for path in (client.folder.inbox(handle), client.folder.cursor(handle)):
                Path(path).touch()
        others = {handle: entry for handle, entry in client.registry.agents().items() if handle != template}
        client.registry.update(lambda document: document.update(agents=others | entries) or True, 5.0)
        time.sleep(2 * RECENT_S)  # a real session joins before it registers, which renews the node's snapshot
        yield [one["instance"] for one in entries.values()]


def report_status(place: NodePlace, status: str) -> None:
    """Write Claude Code's file for each session of a node, with a ``status`` such as ``idle`` or ``busy``."""
    folder, machine = place.base / ".claude" / "sessions", Path("/etc/machine-id")
    folder.mkdir(parents=True, exist_ok=True)
    domain = f"linux:{machine.read_text().strip() if machine.exists() else ''}:{os.readlink('/proc/self/ns/pid')}"
    client = place.client("template")
    for record in records.Records(client.folder, client.box).live():
        state = {
            "pid": record.process.pid,
            "procStart": str(record.process.start),
            "pidDomain": domain,
            "sessionId": record.instance,
        }
        (folder / f"{record.process.pid}.json").write_text(json.dumps(state | {"status": status}))
