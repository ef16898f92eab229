"""A poll of one new message in an inbox that was polled before, long beside short; and a long one read whole."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from benchmarks.harness import at_most, memory_mib, ms, ratio, sized, timed
from benchmarks.place import client
from sotbus.client.session import join
from sotbus.client.session.client import Client
from sotbus.client.session.outbox import Outbox
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.wire import message
from sotbus.wire.stored_message import StoredMessage

SHORT, LONG = 1_000, sized(1_000_000, 2_000)
ROUNDS = sized(60, 2)


def polls(base: Path) -> None:
    readers: dict[int, tuple[Client, str]] = {}
    for lines in (SHORT, LONG):
        reader = client(base, f"reader{lines}")
        handle = join.join(reader).handle
        line = message.encode("alpha", handle, "alpha", "x" * 60, message.stamp())
        with open(reader.folder.inbox(handle), "wb") as file:
            file.writelines(line * 1000 for _ in range(lines // 1000))
        first = timed(partial(poll, reader, handle, lines))
        print(f"first poll of {lines:,} lines, all of them new: {first * 1e3:.0f} ms")
        readers[lines] = (reader, handle)
    sender = client(base, "writer")
    join.join(sender)
    outbox = Outbox(sender)

    def one_new(lines: int) -> float:
        reader, handle = readers[lines]
        outbox.send(handle, "one new message")
        return timed(lambda: poll(reader, handle, 1))

    long, short = [], []
    for _ in range(ROUNDS):
        long.append(one_new(LONG))
        short.append(one_new(SHORT))
    print(f"poll of one new message: {LONG:,} lines {ms(long)}; {SHORT:,} lines {ms(short)}")
    at_most("long / short", ratio(long, short), 2.0)


def poll(reader: Client, handle: str, expected: int) -> None:
    """What ``sotbus poll`` does but for printing."""
    seen = look_at(reader, handle, print)
    shown = [StoredMessage.parse(line) for line in seen.lines]
    if len(shown) != expected:
        raise RuntimeError(f"a poll showed {len(shown)} messages instead of {expected}")
    advance(reader, handle, seen)


MAX_MB = 64


def whole(base: Path) -> None:
    """``unread``, a first ``poll`` and ``prune`` of a million lines, beside a loop that only parses each of them."""
    reader = client(base, "reader")
    handle = join.join(reader).handle
    line = message.encode("alpha", handle, "alpha", "x" * 60, "2026-05-29T18:00:00Z")
    with open(reader.folder.inbox(handle), "wb") as file:
        file.writelines(line * 1000 for _ in range(LONG // 1000))
    parsing = 10 * timed(lambda: [StoredMessage.parse(line[:-1]) for _ in range(LONG // 10)])
    print(f"{LONG:,} lines parsed one by one: {parsing:.2f} s")
    environ = {key: value for key, value in os.environ.items() if not key.startswith("SOT")} | {
        "SOT_COMM_HOME": reader.folder.root,
        "SOT_COMM_SELF_FILE": str(base / "comm" / "self" / "pin-reader.txt"),
    }
    for words, most in ((("unread",), 0.3), (("poll",), 0.75), (("prune", "--yes"), 0.5)):
        command = [str(Path(sys.executable).parent / "sotbus"), *words]
        start, peak_mb = time.perf_counter(), 0.0
        process = subprocess.Popen(command, env=environ, cwd=base / "reader", stdout=subprocess.DEVNULL)
        while process.poll() is None:
            peak_mb = max(peak_mb, memory_mib(process.pid, "VmHWM"))  # getrusage(2) counts the parent too
            time.sleep(0.005)
        took = time.perf_counter() - start
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, command)
        print(f"{' '.join(words)}: {took:.2f} s, {peak_mb:.0f} MB")
        at_most(f"{words[0]} / parsing", took / parsing, most)
        at_most(f"{words[0]}, memory", peak_mb, MAX_MB, "MB")
    if os.path.getsize(reader.folder.inbox(handle)) != LONG - 1 + len(line):
        raise RuntimeError("the poll and the prune have left more than the last message")


BENCHMARKS = (polls, whole)
