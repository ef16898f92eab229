"""The watch on a mailbox, by inotify and by looking; and the command that follows one."""

from __future__ import annotations

import fcntl
import json
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing
from support.world import World

from sotbus.cli.watch import follow, report_silence
from sotbus.client import watch as mailwatch
from sotbus.client.session.join import join
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.session.outbox import Outbox
from sotbus.client.watch import MailWatch
from sotbus.errors import SotbusError
from sotbus.machine.threads import Worker

NFS = "21 1 0:50 / / rw,relatime shared:1 - nfs4 server:/export rw,vers=4.2,local_lock=none\n"
OVERLAY = "21 1 0:50 / / rw,relatime shared:1 - overlay overlay rw\n"


@pytest.fixture
def inbox(world: World) -> Path:
    """An empty inbox of @b."""
    world.folder.ensure()
    world.inbox("b").touch()
    return world.inbox("b")


def watch_of(world: World, handles: str = "b") -> MailWatch:
    return MailWatch(
        [SessionMailbox(world.client("b"), handle) for handle in handles], Worker(trio.CapacityLimiter(1), 5)
    )


def append(path: Path, data: bytes = b"x\n") -> None:
    with path.open("ab") as file:
        file.write(data)


def open_files() -> list[str]:
    """What this process has open that a watch may open."""
    found = []
    for fd in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            found.append(os.readlink(f"/proc/self/fd/{fd}"))
    return [name for name in found if "inotify" in name or "/inbox/" in name]


class Waiting:
    """A wait in a task of its own."""

    def __init__(self, watch: MailWatch, nursery: trio.Nursery) -> None:
        self.over = trio.Event()
        self._watch = watch
        nursery.start_soon(self._wait)

    async def _wait(self) -> None:
        await self._watch.wait()
        self.over.set()

    async def woken(self) -> None:
        """Wait until it is over; the test's clock may stand still, so the machine's bounds this."""
        deadline = time.monotonic() + 20
        while not self.over.is_set():
            assert time.monotonic() < deadline, "nothing woke the wait"
            await trio.testing.wait_all_tasks_blocked(0.001)

    async def settled(self) -> bool:
        """Whether it is over by the time that all has come to rest, looks in their thread included."""
        while True:
            await trio.testing.wait_all_tasks_blocked()
            if self._watch._worker._mutex.value:
                return self.over.is_set()
            await trio.to_thread.run_sync(int)


@contextmanager
def started(watch: MailWatch) -> Iterator[MailWatch]:
    try:
        yield watch
    finally:
        watch.close()


async def test_an_append_and_a_rename_into_place_wake_and_another_mailbox_does_not(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock
) -> None:
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            append(world.inbox("c"))
            append(Path(world.folder.inbox_lock("b")))
            assert not await waiting.settled()
            append(inbox)
            await waiting.woken()
            replaced = Waiting(watch, nursery)
            assert not await replaced.settled()
            new = inbox.with_suffix(".new")
            new.write_bytes(b"\nx\n")
            assert not await replaced.settled()
            new.rename(inbox)
            await replaced.woken()
            again = Waiting(watch, nursery)
            append(inbox)
            await again.woken()
        assert "inotify" in repr(watch)


async def test_several_mailboxes_share_one_descriptor_and_each_wakes(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock
) -> None:
    before = open_files()
    with started(watch_of(world, "bc")) as watch:
        await watch.wait()
        assert len(open_files()) == len(before) + 1
        async with trio.open_nursery() as nursery:
            for handle in "cb":
                waiting = Waiting(watch, nursery)
                append(world.inbox("d"))
                assert not await waiting.settled()
                append(world.inbox(handle))
                await waiting.woken()


async def test_mail_filed_between_two_waits_is_not_missed(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock
) -> None:
    with started(watch_of(world)) as watch:
        await watch.wait()
        append(inbox)
        async with trio.open_nursery() as nursery:
            await Waiting(watch, nursery).woken()


async def test_an_inbox_that_is_made_later_wakes(world: World, mock_clock: trio.testing.MockClock) -> None:
    world.folder.ensure()
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            append(world.inbox("b"))
            await waiting.woken()


async def test_an_inbox_that_is_made_later_is_then_watched(world: World, mock_clock: trio.testing.MockClock) -> None:
    world.folder.ensure()
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                append(world.inbox("b"))
                await Waiting(watch, nursery).woken()


async def test_the_watch_polls_if_only_the_folder_can_be_watched(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = mailwatch.watch

    def watch_only_folders(fd: int, wd: int, path: str, mask: int) -> tuple[int, int]:
        return real(fd, wd, path, mask) if os.path.isdir(path) else (fd, -1)

    monkeypatch.setattr(mailwatch, "watch", watch_only_folders)
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            append(inbox)
            mock_clock.jump(0.2)
            await waiting.woken()


async def test_a_folder_created_later_is_found_by_polling(world: World, mock_clock: trio.testing.MockClock) -> None:
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            assert not await waiting.settled()
            world.folder.ensure()
            append(world.inbox("b"))
            assert not await waiting.settled()
            mock_clock.jump(0.2)
            await waiting.woken()
            by_event = Waiting(watch, nursery)
            append(world.inbox("b"))
            await by_event.woken()


@pytest.mark.parametrize("how", ["moved", "removed"])
async def test_a_folder_that_is_replaced_is_watched_anew(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock, how: str
) -> None:
    with started(watch_of(world)) as watch:
        await watch.wait()
        if how == "moved":
            inbox.parent.rename(world.home / "old")
        else:
            inbox.unlink()
            inbox.parent.rmdir()
        async with trio.open_nursery() as nursery:
            await Waiting(watch, nursery).woken()
            waiting = Waiting(watch, nursery)
            world.folder.ensure()
            append(inbox)
            for _ in range(3):
                if await waiting.settled():
                    break
                mock_clock.jump(0.2)
            await waiting.woken()
            by_event = Waiting(watch, nursery)
            append(inbox)
            await by_event.woken()


@pytest.mark.parametrize(
    ("mountinfo", "every_s"),
    [(NFS, 1.0), (OVERLAY, 0.2), ("", 0.2)],
    ids=["nfs", "overlay", "unknown"],
)
async def test_the_watch_polls_if_inotify_is_not_trusted(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock, mountinfo: str, every_s: float
) -> None:
    world.mountinfo.write_text(mountinfo)
    before = open_files()
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            append(inbox)
            mock_clock.jump(every_s * 0.9)
            assert not await waiting.settled()
            mock_clock.jump(every_s * 0.2)
            await waiting.woken()
            quiet = Waiting(watch, nursery)
            mock_clock.jump(every_s)
            assert not await quiet.settled()
            append(inbox)
            mock_clock.jump(every_s)
            await quiet.woken()
        assert "a check every" in repr(watch)
        assert open_files() == before


async def test_the_slow_poll_recovers_a_lost_event(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = MailWatch._drain
    monkeypatch.setattr(MailWatch, "_drain", lambda self: real(self) and False)
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            append(inbox)
            assert not await waiting.settled()
            mock_clock.jump(mailwatch.SLOW_POLL_S)
            await waiting.woken()


async def test_the_watch_polls_if_no_descriptor_is_left_for_inotify(
    world: World, inbox: Path, mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sotbus.machine.inotify._inotify", lambda: None)
    with started(watch_of(world)) as watch:
        await watch.wait()
        async with trio.open_nursery() as nursery:
            waiting = Waiting(watch, nursery)
            append(inbox)
            mock_clock.jump(0.2)
            await waiting.woken()


async def test_close_ends_a_wait_and_leaves_no_descriptor(world: World, inbox: Path) -> None:
    before = open_files()
    watch = watch_of(world)
    await watch.wait()
    assert len(open_files()) == len(before) + 1
    async with trio.open_nursery() as nursery:

        async def wait() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await watch.wait()

        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        watch.close()
    with pytest.raises(trio.ClosedResourceError):
        await watch.wait()
    assert open_files() == before


class Followed:
    """``follow`` in a nursery, and what it has shown."""

    def __init__(self, world: World, monkeypatch: pytest.MonkeyPatch, unread: bool = False) -> None:
        self.texts: list[str] = []
        self.ready = trio.Event()
        self.client = world.client("b")
        self._run = partial(follow, [SessionMailbox(self.client, "b")], self._show, unread=unread)
        waits: list[None] = []
        real = MailWatch.wait

        async def wait(watch: MailWatch) -> None:
            waits.append(None)
            if len(waits) == 2:  # the first returns at once, then the inbox is read
                self.ready.set()
            await real(watch)

        monkeypatch.setattr(MailWatch, "wait", wait)

    def _show(self, line: bytes) -> None:
        if line:
            self.texts.append(json.loads(line)["msg"])
            self.came.set()

    async def run(self, until: Callable[[list[str]], bool], begin: Callable[[], object]) -> None:
        """Follow until what was shown is enough; ``begin`` is called in a thread when the follower is there."""
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                self.came = trio.Event()
                nursery.start_soon(self._run)
                await self.ready.wait()
                await trio.to_thread.run_sync(begin)
                while not until(self.texts):
                    await self.came.wait()
                    self.came = trio.Event()
                nursery.cancel_scope.cancel()


@pytest.fixture
def sender(world: World) -> Outbox:
    """@a, that has filed "old" for @b, whose cursor is before it."""
    join(world.client("b"), name="b")
    join(world.client("a"), name="a")
    outbox = Outbox(world.client("a"))
    outbox.send("b", "old")
    return outbox


async def test_lines_are_followed_from_now_on_and_the_cursor_stays(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = open_files()
    followed = Followed(world, monkeypatch)

    def file() -> None:
        for number in range(100):
            sender.send("b", str(number))

    await followed.run(lambda texts: len(texts) >= 100, file)
    assert followed.texts == [str(number) for number in range(100)]
    assert not (world.home / "read" / "b.cursor").exists()
    assert open_files() == before


async def test_a_line_that_replaces_a_truncated_one_is_shown(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    followed = Followed(world, monkeypatch)

    def file() -> None:
        with (
            os.fdopen(os.open(world.folder.inbox_lock("b"), os.O_RDWR), "r+b") as lock,
            world.inbox("b").open("r+b") as file,
        ):
            fcntl.flock(lock, fcntl.LOCK_EX)
            file.truncate(0)
            file.write(b'{"msg":"another"}\n')

    await followed.run(bool, file)
    assert followed.texts == ["another"]


async def test_a_follower_goes_on_in_an_inbox_that_was_replaced(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    followed = Followed(world, monkeypatch)

    def file() -> None:
        sender.send("b", "one")
        inbox = world.inbox("b")
        pruned = inbox.with_suffix(".new")
        lines = inbox.read_bytes().splitlines(keepends=True)
        pruned.write_bytes(b"\n" * (len(lines) - 1) + lines[-1])
        pruned.rename(inbox)
        sender.send("b", "two")

    await followed.run(lambda texts: "two" in texts, file)
    assert followed.texts == ["one", "two"]


async def test_a_follower_waits_for_an_inbox_that_is_being_written(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    followed = Followed(world, monkeypatch)
    said = threading.Event()
    followed.client.settings.inbox_read_wait_s = 0.05
    followed.client.notify = lambda _: said.set()

    def file() -> None:
        fd = os.open(world.folder.inbox_lock("b"), os.O_RDWR)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX)
            append(world.inbox("b"), b'{"msg":"under lock"}\n')
            assert said.wait(30)
            assert followed.texts == []
        finally:
            os.close(fd)

    await followed.run(bool, file)
    assert followed.texts == ["under lock"]


async def test_following_an_unreadable_inbox_fails_with_the_reason(world: World, sender: Outbox) -> None:
    world.inbox("b").unlink()
    world.inbox("b").mkdir()
    with pytest.raises(SotbusError, match="cannot be read"):
        await follow([SessionMailbox(world.client("b"), "b")], print)


async def test_a_hung_file_system_is_reported_after_ten_seconds_and_on_recovery(
    world: World, mock_clock: trio.testing.MockClock
) -> None:
    client, hung = world.client("b"), threading.Event()
    worker = Worker(trio.CapacityLimiter(1), 8, reads=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report_silence, client, worker)
        nursery.start_soon(worker.run, partial(hung.wait, 60))

        async def pass_s(seconds: int) -> None:
            for _ in range(seconds):
                await trio.testing.wait_all_tasks_blocked()
                mock_clock.jump(1)
            await trio.testing.wait_all_tasks_blocked()

        await pass_s(10)
        assert world.notes == []
        await pass_s(5)
        name = f"the file system of {world.home}"
        assert world.notes == [f"note: {name} has not answered for 10s; waiting for it"]
        hung.set()
        while worker.busy:
            await trio.lowlevel.checkpoint()
        await pass_s(15)
        assert world.notes[1:] == [f"note: {name} answers again"]
        nursery.cancel_scope.cancel()
