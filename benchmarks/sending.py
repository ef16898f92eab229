"""A durable send in one process beside the bare system calls."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from benchmarks.harness import RegressionLimit, at_most, ms, paired, ratio, sized
from benchmarks.place import client
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox

ROUNDS = sized(3000, 10)
TEXT = "x" * 200


def durable(base: Path) -> None:
    """Verified sender, live recipient, lock, append, sync; beside open, flock, write, fdatasync, close."""
    sender = client(base, "gamma")
    join.join(sender)
    to = join.join(client(base, "delta")).handle
    outbox = Outbox(sender)
    line = b"x" * 280 + b"\n"
    bare_path = str(base / "bare.jsonl")

    def bare() -> None:
        fd = os.open(bare_path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.write(fd, line)
        os.fdatasync(fd)
        os.close(fd)

    def checked() -> None:
        lock = os.open(f"{bare_path}.lock", os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert os.fstat(lock).st_ino == os.lstat(f"{bare_path}.lock").st_ino
        fd = os.open(bare_path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
        fcntl.flock(fd, fcntl.LOCK_EX)
        file = os.fstat(fd)
        assert file.st_ino == os.lstat(bare_path).st_ino
        assert os.pread(fd, 1, file.st_size - 1) == b"\n"
        os.write(fd, line)
        os.fdatasync(fd)
        os.close(fd)
        os.close(lock)

    def send() -> None:
        outbox.send(to, TEXT)

    def whole() -> None:
        Outbox(sender).send(to, TEXT)

    sends, bares = paired(send, bare, ROUNDS)
    print(f"durable send: {ms(sends)}; bare loop: {ms(bares)}")
    at_most("durable send / bare loop", ratio(sends, bares), RegressionLimit(1.75))
    again, checks = paired(send, checked, ROUNDS)
    print(f"  against a bare loop with the lock file, name checks and torn-tail check: {ratio(again, checks):.2f} x")
    wholes, bares = paired(whole, bare, ROUNDS // 5)
    filed = Path(sender.folder.inbox(to)).read_bytes().count(b"\n")
    assert filed == len(sends) + len(again) + len(wholes) + 3, f"{filed} lines were filed"
    print(
        f"the same with the sender verified again each time: {ms(wholes)}, {ratio(wholes, bares):.2f} x the bare loop"
    )


BENCHMARKS = (durable,)
