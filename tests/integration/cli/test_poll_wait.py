"""``poll --wait``: it ends with the first message, keeps the handle live, and takes no other session's mail."""

from __future__ import annotations

import json
import math
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
import trio.testing
from support import fork_server
from support.world import ENTRY, World, until

from sotbus.bus.bus import HEARTBEAT_S
from sotbus.cli.watch import wait_for_mail
from sotbus.client.session.join import join
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.session.outbox import Outbox
from sotbus.client.watch import MailWatch
from sotbus.errors import NotJoined
from sotbus.folder.registry.entry import is_live

pytestmark = pytest.mark.quick

OLD = "2026-01-01T00:00:00Z"


@pytest.fixture
def sender(world: World) -> Outbox:
    """@a, beside @b that has no mail."""
    join(world.client("b"), name="b")
    join(world.client("a"), name="a")
    return Outbox(world.client("a"))


def last_seen(world: World, stamp: str | None = None) -> str:
    """@b's stamp; set it first where one is given."""
    path = Path(world.folder.registry)
    document = json.loads(path.read_text())
    if stamp:
        document["agents"]["b"]["last_seen"] = stamp
        path.write_text(json.dumps(document))
    found: str = document["agents"]["b"]["last_seen"]
    return found


async def when_waiting(
    monkeypatch: pytest.MonkeyPatch, world: World, then: Callable[[], object], wait_s: float = math.inf
) -> list[bytes] | None:
    """The lines that a wait of @b ends with; ``then`` is called in a thread once it has found nothing."""
    waits: list[None] = []
    idle = trio.Event()
    real = MailWatch.wait

    async def wait(watch: MailWatch) -> None:
        waits.append(None)
        if len(waits) == 2:  # the first returns at once, then the inbox is read
            idle.set()
        await real(watch)

    monkeypatch.setattr(MailWatch, "wait", wait)
    found: list[list[bytes] | None] = []

    async def run() -> None:
        several = await wait_for_mail([SessionMailbox(world.client("b"), "b")], wait_s)
        found.append(several[0].lines if several else None)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await idle.wait()
        await trio.to_thread.run_sync(then)
    return found[0]


async def test_a_wait_ends_at_the_first_message_and_ignores_invalid_lines(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    def file() -> None:
        with world.inbox("b").open("ab") as inbox:
            inbox.write(b"\nno message\n")
        sender.send("b", "hello")

    lines = await when_waiting(monkeypatch, world, file)
    assert lines is not None
    assert (lines[:2], json.loads(lines[2])["msg"]) == ([b"", b"no message"], "hello")
    assert not (world.home / "read" / "b.cursor").exists()


async def test_a_wait_stamps_the_handle_at_its_start_and_periodically(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    last_seen(world, OLD)

    def later() -> None:
        assert is_live(last_seen(world))
        last_seen(world, OLD)
        trio.from_thread.run_sync(mock_clock.jump, HEARTBEAT_S + 1)
        until(lambda: last_seen(world) != OLD)
        sender.send("b", "hello")
        trio.from_thread.run_sync(setattr, mock_clock, "rate", 1)  # a jump would time out the stamp being written

    assert await when_waiting(monkeypatch, world, later)


async def test_a_wait_takes_no_mail_for_a_handle_that_the_session_has_given_up(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    def move() -> None:
        join(world.client("b"), name="c")
        join(world.client("other"), name="b")
        Outbox(world.client("a")).send("b", "for the new one")

    with pytest.raises(BaseExceptionGroup) as raised:
        await when_waiting(monkeypatch, world, move)
    assert raised.group_contains(NotJoined, match="this session's handle changed from @b to @c")


async def test_a_wait_without_a_message_times_out(
    world: World, sender: Outbox, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    assert await when_waiting(monkeypatch, world, lambda: trio.from_thread.run_sync(mock_clock.jump, 61), 60) is None


def test_poll_wait_shows_the_new_mail_and_moves_the_cursor(world: World, sender: Outbox) -> None:
    last_seen(world, OLD)
    process = fork_server.Popen(
        [sys.executable, str(ENTRY), "poll", "--wait", "--json"],
        cwd=world.project("b"),
        env=world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-b.txt")}),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    until(lambda: last_seen(world) != OLD)
    Outbox(world.client("a")).send("b", "hello")
    out, err = process.communicate()
    assert (process.returncode, json.loads(out)["msg"], err) == (0, "hello", "")
    assert world.sotbus("b", "poll").stdout == "No new messages.\n"


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_poll_wait_exits_75_if_no_mail_arrives(world: World, sender: Outbox, form: list[str]) -> None:
    done = world.sotbus("b", "poll", "--wait", "0.01", *form)
    assert (done.returncode, done.stdout, done.stderr) == (75, "", "No new messages within 0.01s.\n")


@pytest.mark.parametrize("given", ["0", "soon", "-1", "inf"])
def test_an_invalid_wait_duration_is_refused(world: World, given: str) -> None:
    done = world.sotbus("b", "poll", f"--wait={given}")
    assert done.returncode == 2
    assert f'"{given}" is not a positive duration' in done.stderr
