"""Tests of ``sotbus prune`` that need other processes."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support import fork_server, tools
from support.comm.prune import NFS, Mailbox, line, lines
from support.paths import SUPPORT
from support.world import ENTRY, MACHINE, World, until

from sotbus.folder import folder
from sotbus.folder.mailbox import cursor, prune
from sotbus.wire import message

FOREIGN = SUPPORT / "foreign_comm.sh"
FOREIGN_TOOLS = {"bash": "bash", "jq": "jq", "flock": "util-linux", "cksum": "coreutils"}


# Others at work


def at_the_lock(monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], None]) -> None:
    """Have something happen once while a prune holds the inbox's lock, just before its rename is synced."""
    sync = folder.sync_folder

    def hooked(path: str) -> None:
        monkeypatch.setattr(prune, "sync_folder", sync)
        meanwhile()
        sync(path)

    monkeypatch.setattr(prune, "sync_folder", hooked)


class Others:
    """Other processes on the comm folder, all of which have ended when the test is over."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.started: list[subprocess.Popen[bytes]] = []

    def start(self, session: str, *words: str) -> subprocess.Popen[bytes]:
        """A ``sotbus`` command of a session."""
        return self._start(session, [sys.executable, str(ENTRY), *words])

    def foreign(self, *words: str) -> subprocess.Popen[bytes]:
        for name, package in FOREIGN_TOOLS.items():
            tools.require_tool(name, package)
        return self._start("foreign", [str(FOREIGN), *words])

    def _start(self, session: str, argv: list[str]) -> subprocess.Popen[bytes]:
        told = {"FOREIGN_MOUNTINFO": str(self.world.mountinfo), "FOREIGN_MACHINE_ID": MACHINE}
        told |= {"SOT_COMM_SELF_FILE": str(self.world.home / "self" / f"pin-{session}.txt")}
        told |= dict.fromkeys(("SOT_LOCK_WAIT_SECS", "SOT_INBOX_LOCK_WAIT_SECS", "SOT_INBOX_READ_WAIT_SECS"), "60")
        process = fork_server.Popen(
            argv,
            cwd=self.world.project(session),
            env=self.world.environ(told),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        self.started.append(process)
        return process

    def until_one_waits_at(self, path: str) -> None:
        """Until a process is blocked on a file's lock, as the kernel says (proc_locks(5))."""
        inode = f":{os.stat(path).st_ino} "
        until(lambda: any("->" in one and inode in one for one in Path("/proc/locks").read_text().splitlines()))

    def close(self) -> None:
        for process in self.started:
            if process.poll() is None:
                process.kill()
            process.communicate()


@pytest.fixture
def others(world: World) -> Iterator[Others]:
    made = Others(world)
    yield made
    made.close()


def answer(process: subprocess.Popen[bytes], before: bytes = b"") -> str:
    out, err = process.communicate(timeout=60)
    assert (process.returncode, err) == (0, b"")
    return (before + out).decode()


def as_polled(*found: bytes) -> str:
    values = (json.loads(one) for one in found)
    return "".join(f"[{value['ts']}] [z-vm:z] {value['msg']}\n" for value in values)


def joined(world: World) -> Mailbox:
    """@a-vm and @b-vm in the registry, with an account of @a-vm's mail."""
    for name in "ab":
        assert world.sotbus(name, "join").returncode == 0
    return Mailbox(world)


def poller(others: Others, kind: str) -> subprocess.Popen[bytes]:
    return others.foreign("poll", "a-vm") if kind == "foreign" else others.start("a", "comm", "poll")


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", ["sotbus", "foreign"])
def test_a_poll_in_another_process_survives_the_rename(world: World, others: Others, kind: str) -> None:
    """It has read its batch and shows it; the pipe is full, so it has not come to its cursor when the rename comes."""
    mailbox = joined(world)
    shown, unread = lines(5), [line("y" * 40_000 + str(n)) for n in range(40)]
    mailbox.lay(shown, unread)
    text = mailbox.cursor.read_bytes()
    process = poller(others, kind)
    assert process.stdout is not None
    first = os.read(process.stdout.fileno(), 1)
    assert mailbox.prune().pruned == 4
    mailbox.append(line("after"))
    assert mailbox.cursor.read_bytes() == text
    assert answer(process, first) == as_polled(*unread)
    assert mailbox.cursor.read_bytes() == cursor.written_form(45, unread[-1][:-1])
    assert answer(poller(others, kind)) == as_polled(line("after"))
    assert answer(poller(others, kind)) == "No new messages.\n"


@pytest.mark.never_rerun
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sotbus", "foreign"])
def test_a_poll_that_waits_for_the_lock_meanwhile_reads_the_new_inbox(
    world: World, others: Others, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    mailbox = joined(world)
    mailbox.lay(lines(5), lines(2, "new"))
    started: list[subprocess.Popen[bytes]] = []

    def meanwhile() -> None:
        started.append(poller(others, kind))
        others.until_one_waits_at(world.folder.inbox_lock("a-vm"))

    at_the_lock(monkeypatch, meanwhile)
    assert mailbox.prune().pruned == 4
    assert answer(started[0]) == as_polled(line("new0"), line("new1"))
    assert answer(poller(others, kind)) == "No new messages.\n"


@pytest.mark.never_rerun
@pytest.mark.parametrize("kind", ["sotbus", "foreign"])
def test_a_sender_that_waits_for_the_lock_meanwhile_files_into_the_new_inbox(
    world: World, others: Others, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    mailbox = joined(world)
    shown = lines(3)
    mailbox.lay(shown, lines(1, "new"))
    started: list[subprocess.Popen[bytes]] = []

    def meanwhile() -> None:
        if kind == "foreign":
            started.append(others.foreign("send", "b-vm", "a-vm", "waited"))
        else:
            started.append(others.start("b", "send", "@a-vm", "waited"))
        others.until_one_waits_at(world.folder.inbox_lock("a-vm"))

    at_the_lock(monkeypatch, meanwhile)
    assert mailbox.prune().done
    assert answer(started[0]) == "  filed -> @a-vm\n"
    assert mailbox.inbox.read_bytes().startswith(b"\n\n" + shown[2] + line("new0"))
    assert mailbox.poll() == ["new0", "waited"]


def test_both_kinds_of_reader_keep_their_position_across_prunes(world: World, others: Others) -> None:
    mailbox = joined(world)
    mailbox.lay(lines(3))
    for turn in range(2):
        for kind in ("foreign", "sotbus"):
            mailbox.append(line(f"{kind} {turn}"))
            assert mailbox.prune().done
            assert answer(poller(others, kind)) == as_polled(line(f"{kind} {turn}"))
            assert answer(others.foreign("unread", "a-vm")).split()[1] == "0"


# The command


def test_the_prune_command_is_a_dry_run_until_confirmed(world: World) -> None:
    mailbox = joined(world)
    shown, today = lines(3, ts="2020-01-01T00:00:00Z"), line("today", message.stamp())
    data = mailbox.lay([*shown, today, b"junk\n", shown[0]], [today])
    world.inbox("b-vm").write_bytes(b"")
    files = {path: path.read_bytes() for path in world.home.rglob("*") if path.is_file()}
    size, goes = len(data), sum(len(one) - 1 for one in shown)
    stays = "(keeping 1 read line from the last 24 h, 1 read line without a valid timestamp)"
    done = world.sotbus("a", "prune")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == (
        f"  @a-vm: 7 lines, {size} bytes; would free {goes} bytes in 3 read lines {stays}\n"
        "Nothing was changed; add --yes to prune.\n"
    )
    row = json.loads(world.sotbus("a", "prune", "@a-vm", "--json").stdout)[0]
    assert row == {
        "handle": "a-vm", "done": False, "lines": 7, "shown_lines": 6, "pruned_lines": 3, "recent_lines": 1,
        "undated_lines": 1, "bytes": size, "freed_bytes": goes, "skipped": None,
    }  # fmt: skip
    now = {path: path.read_bytes() for path in world.home.rglob("*") if path.is_file() and path.suffix != ".lock"}
    assert now == {path: data for path, data in files.items() if path.suffix != ".lock"}
    done = world.sotbus("a", "prune", "--all", "--yes")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == (
        f"  @a-vm: 7 lines, {size} bytes; freed {goes} bytes in 3 read lines {stays}\n"
        "  @b-vm: 0 lines, 0 bytes; nothing to prune\n"
    )
    assert mailbox.inbox.read_bytes() == b"\n\n\n" + today + b"junk\n" + shown[0] + today
    done = world.sotbus("a", "prune", "--yes")
    assert done.stdout == f"  @a-vm: 7 lines, {size - goes} bytes; nothing to prune {stays}\n"


@pytest.mark.never_rerun
def test_the_command_fails_once_if_inboxes_cannot_be_replaced(world: World) -> None:
    joined(world)
    world.mountinfo.write_text(NFS)
    done = world.sotbus("a", "prune", "--all")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith(
        "FAILED: pruning needs a local disk, but the inboxes are locked by nfs4 filer.example:/home, "
    )
    assert done.stderr.count("\n") == 1


@pytest.mark.never_rerun
def test_a_locked_inbox_does_not_stop_pruning_of_the_others(world: World) -> None:
    mailbox = joined(world)
    mailbox.lay(lines(3, ts="2020-01-01T00:00:00Z"))
    with open(world.folder.inbox_lock("a-vm"), "w+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        done = world.sotbus("a", "prune", "--all", "--json", env={"SOT_INBOX_READ_WAIT_SECS": "0"})
    assert done.returncode == 75
    busy, free = json.loads(done.stdout)
    assert busy["handle"] == "a-vm"
    assert busy["error"].startswith("the inbox for @a-vm is being written")
    assert (free["handle"], free["bytes"]) == ("b-vm", 0)


def test_bad_arguments_and_unknown_handles_are_reported(world: World) -> None:
    joined(world)
    assert world.sotbus("a", "prune", "@a-vm", "--all").returncode == 2
    done = world.sotbus("a", "prune", "@nosuch")
    assert (done.returncode, done.stderr) == (1, "no such handle: nosuch\nhint: run 'sotbus list' to list handles\n")
    assert world.sotbus("c", "prune").stderr.startswith("Not joined")


def test_a_box_without_a_comm_folder_has_nothing_to_prune(world: World) -> None:
    done = world.sotbus("a", "prune", "--all")
    assert (done.returncode, done.stdout, done.stderr) == (0, "There are no inboxes.\n", "")
    assert not world.home.exists()
