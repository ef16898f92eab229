"""Tests of the mailbox watch that need other processes."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from support import fork_server
from support.world import ENTRY, World

from sotbus.client.session.join import join
from sotbus.client.session.outbox import Outbox

pytestmark = pytest.mark.quick


@pytest.fixture
def sender(world: World) -> Outbox:
    """@a, that has filed "old" for @b, whose cursor is before it."""
    join(world.client("b"), name="b")
    join(world.client("a"), name="a")
    outbox = Outbox(world.client("a"))
    outbox.send("b", "old")
    return outbox


@contextmanager
def command(world: World, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """``sotbus watch`` as a process of @b's session."""
    pin = {"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-b.txt")}
    process = fork_server.Popen(
        [sys.executable, str(ENTRY), "watch", *words],
        cwd=world.project("b"),
        env=world.environ(pin),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        process.stdout.close()
        process.stderr.close()


def said(process: subprocess.Popen[bytes]) -> bytes:
    assert process.stdout is not None
    return process.stdout.readline()


def test_the_command_prints_as_poll_does_and_ends_quietly_when_it_is_interrupted(world: World, sender: Outbox) -> None:
    with command(world, "--unread") as process:
        assert re.fullmatch(rb"\[\S+Z\] \[a:a\] old\n", said(process))
        sender.send("b", "esc\x1b[2J")
        assert said(process).endswith(b"] esc\\x1b[2J\n")
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130
        assert process.stderr is not None
        assert process.stderr.read() == b""
    assert not (world.home / "read" / "b.cursor").exists()


def test_watch_prints_json_raw_text_and_another_sessions_mail(world: World, sender: Outbox) -> None:
    with command(world, "--unread", "--json", "@b") as process:
        assert json.loads(said(process))["msg"] == "old"
    sender.send("a", "\x1b[1m")
    with command(world, "--unread", "--raw", "@a") as process:
        assert said(process).endswith(b"] \x1b[1m\n")


def test_watch_ends_when_its_output_is_closed(world: World, sender: Outbox) -> None:
    with command(world, "--unread") as process:
        said(process)
        assert process.stdout is not None
        process.stdout.close()
        assert process.wait(30) == 1
        assert process.stderr is not None
        assert process.stderr.read() == b""
