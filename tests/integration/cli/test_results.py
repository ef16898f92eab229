"""One verdict a recipient: what an interrupt, a dead output or a file system that hangs may add to it, and what not."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import ANY

import pytest
from support import fork_server
from support.world import ENTRY, World

from sotbus.cli import main, output, send
from sotbus.client.connection import NoResponse
from sotbus.client.session.outbox import Outbox
from sotbus.errors import FilingFailed
from sotbus.machine.box import Box

UNKNOWN = "interrupted while waiting for the result; the outcome is unknown"
NOTHING = "interrupted; nothing was sent"
OLD = "2026-01-01T00:00:00Z"


@pytest.fixture
def three(world: World) -> World:
    for name in ("a", "b", "c"):
        assert world.sotbus(name, "join").returncode == 0
    return world


class Sending:
    """``sotbus send`` of @a-vm in this process; what is filed is decided by the test."""

    def __init__(self, world: World, patch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
        self.world = world
        self.patch = patch
        self.capfd = capfd
        for name, value in world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-a.txt")}).items():
            patch.setenv(name, value)
        patch.chdir(world.project("a"))
        patch.delenv("PWD", raising=False)

    def box(self) -> Box:
        return self.world.box()

    def __call__(self, *words: str) -> tuple[int, list[str], list[str]]:
        status = main.main(["send", *words], self.box())
        shown = self.capfd.readouterr()
        return status, shown.out.splitlines(), shown.err.splitlines()

    def on_send(self, what: object) -> None:
        """Let each recipient's line be handed to ``what(to)`` instead of being filed."""

        def send_(outbox: Outbox, to: str, text: str, **how: object) -> bool:
            return bool(what(to))  # type: ignore[operator]

        self.patch.setattr(Outbox, "send", send_)


@pytest.fixture
def sending(three: World, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Iterator[Sending]:
    before = signal.getsignal(signal.SIGINT)
    yield Sending(three, monkeypatch, capfd)
    assert signal.getsignal(signal.SIGINT) is before


def interrupt() -> None:
    os.kill(os.getpid(), signal.SIGINT)


@pytest.mark.quick
def test_an_interrupt_after_filed_changes_neither_the_answer_nor_the_status(sending: Sending) -> None:
    sending.patch.setattr("sotbus.client.session.outbox.touch", lambda *_: interrupt())
    assert sending("@b-vm", "x") == (0, ["  filed -> @b-vm"], [])
    assert sending("@nosuch", "x")[0] == 1


def test_an_interrupt_while_printing_filed_does_not_change_the_result(sending: Sending) -> None:
    sending.on_send(lambda _: True)
    answer = output.answer

    def interrupted(line: str) -> None:
        interrupt()
        answer(line)

    sending.patch.setattr(output, "answer", interrupted)
    assert sending("@b-vm", "x") == (0, ["  filed -> @b-vm"], [])


def test_an_interrupt_means_unknown_after_the_handover_and_not_sent_before_it(
    sending: Sending,
) -> None:
    sending.on_send(lambda _: interrupt())
    assert sending("@b-vm", "x") == (1, [], [f"FAILED -> @b-vm: {UNKNOWN}", ANY])
    sending.patch.setattr(send, "_from_stdin", lambda *_: interrupt())
    assert sending("@b-vm", "-") == (1, [], [f"FAILED -> @b-vm: {NOTHING}"])
    assert sending("--broadcast", "-") == (1, [], [f"FAILED -> --broadcast: {NOTHING}"])


@pytest.mark.parametrize(
    ("options", "advice"),
    [((), "pass --key KEY on the first attempt"), (("--key", "k"), "safe to run"), (("--id", "m"), "safe to run")],
)
def test_a_send_that_times_out_says_how_to_retry_safely(sending: Sending, options: tuple[str, ...], advice: str):
    def time_out(*_: object) -> None:
        raise NoResponse("the daemon did not answer", "internal", hint="its own hint", outcome_unknown=True)

    sending.patch.setattr(send.Mailer, "send", time_out)
    _, _, [hint] = sending(*options, "guard", "x")
    assert hint.startswith("hint: its own hint; ")
    assert advice in hint
    _, [printed], _ = sending("--json", *options, "guard", "x")
    assert json.loads(printed)["hint"] == hint.removeprefix("hint: ")


def test_comm_send_does_not_advise_a_key_which_it_lacks(sending: Sending) -> None:
    def time_out(_to: str) -> None:
        raise NoResponse("the daemon did not answer", "internal", outcome_unknown=True)

    sending.on_send(time_out)
    assert main.main(["comm", "send", "@b-vm", "x"], sending.box()) == 1
    assert "--key" not in sending.capfd.readouterr().err


def test_a_send_that_certainly_failed_has_no_advice_on_keys(sending: Sending) -> None:
    status, _, errors = sending("@nobody", "x")
    assert (status, "--key" in str(errors)) == (1, False)


def test_an_interrupted_broadcast_has_one_verdict_for_each(sending: Sending) -> None:
    sending.on_send(lambda to: interrupt() if to == "b-vm" else True)
    status, out, err = sending("--broadcast", "x")
    assert (status, out, err) == (1, [], [f"FAILED -> @b-vm: {UNKNOWN}", f"FAILED -> @c-vm: {NOTHING}"])
    sending.on_send(lambda to: interrupt() if to == "c-vm" else True)
    status, out, err = sending("--broadcast", "x")
    assert (status, out, err) == (1, ["  filed -> @b-vm"], [f"FAILED -> @c-vm: {UNKNOWN}"])


def test_a_system_error_in_a_broadcast_fails_only_that_recipient(sending: Sending) -> None:
    def fail(to: str) -> bool:
        if to == "b-vm":
            raise PermissionError(13, "Permission denied")
        return True

    sending.on_send(fail)
    status, out, err = sending("--broadcast", "x")
    assert (status, out) == (1, ["  filed -> @c-vm", "Broadcast to 1 of 2 agent(s)."])
    assert err == ["FAILED -> @b-vm: Permission denied; nothing was sent"]


def test_a_broadcast_prints_one_hint_per_failure_reason(sending: Sending) -> None:
    def refuse(to: str) -> bool:
        raise FilingFailed("no room", hint="free \x1b some")

    sending.on_send(refuse)
    status, out, err = sending("--broadcast", "x")
    assert err == ["FAILED -> @b-vm: no room", "hint: free \\x1b some", "FAILED -> @c-vm: no room"]
    assert (status, out) == (1, ["Broadcast to 0 of 2 agent(s)."])


def started(world: World, session: str, *words: str, code: str = "") -> subprocess.Popen[str]:
    """A command as a process of its own, whose output is read while it runs. :param code: run before it."""
    entry = [str(ENTRY)] if not code else ["-c", f"{code}\nexec(open({str(ENTRY)!r}).read())"]
    env = world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / f"pin-{session}.txt")})
    return fork_server.Popen(
        [sys.executable, *entry, *words],
        cwd=world.project(session),
        env=env,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.mark.never_rerun
def test_a_send_that_is_interrupted_while_its_touch_waits_for_a_lock_has_filed(three: World) -> None:
    registry = three.client("b").registry
    registry.update(lambda document: document["agents"]["a-vm"].update(last_seen=OLD) is None, 1)  # so it is touched
    with registry.lock.hold(1):
        process = started(three, "a", "send", "@b-vm", "x")
        assert process.stdout is not None
        assert process.stdout.readline() == "  filed -> @b-vm\n"
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=20)
    assert (process.returncode, out, err) == (0, "", "")


def test_a_send_that_is_interrupted_while_it_reads_its_text_has_sent_nothing(three: World) -> None:
    code = (
        "import os\nos.read = lambda fd, size, read=os.read: (fd == 0 and os.write(1, b'reads\\n'), read(fd, size))[1]"
    )
    process = started(three, "a", "send", "@b-vm", "-", code=code)
    assert process.stdout is not None
    assert process.stdout.readline() == "reads\n"
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out, err) == (1, "", f"FAILED -> @b-vm: {NOTHING}\n")
    assert three.inbox("b-vm").read_bytes() == b""


@pytest.mark.parametrize(("command", "said"), [("send", "  filed -> @b-vm\n"), ("poll", "No new messages.\n")])
def test_a_touch_that_hangs_is_noted_and_the_answer_stands(
    three: World, tmp_path: Path, command: str, said: str
) -> None:
    os.mkfifo(tmp_path / "hangs")
    config = tmp_path / "config.toml"
    config.write_text("[comm]\nmount_wait_s = 0.1\n")
    code = (
        "import os; from sotbus.cli import poll; from sotbus.client.session import outbox\n"
        f"outbox.touch = poll.touch = lambda *_: os.open({str(tmp_path / 'hangs')!r}, os.O_RDONLY)\n"
        "os.environ.update(SOT_INBOX_LOCK_WAIT_SECS='0', SOT_INBOX_READ_WAIT_SECS='0')"
    )
    words = ("send", "@b-vm", "x") if command == "send" else ("poll",)
    process = started(three, "a", "--config", str(config), *words, code=code)
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out) == (0, said)
    assert err.startswith("note: the file system of ")
    assert "did not answer within 1.1s; the results above are still valid\n" in err
    assert not err.count("FAILED")


def test_a_filing_that_hangs_is_unknown_and_the_rest_of_a_broadcast_was_not_sent(three: World, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "hangs")
    config = tmp_path / "config.toml"
    config.write_text("[comm]\nmount_wait_s = 0.1\n")
    code = (
        "import os; from sotbus.client.session.outbox import Outbox; send = Outbox.send\n"
        "def hang(self, to, text, **how):\n"
        f"    if to == 'b-vm': os.open({str(tmp_path / 'hangs')!r}, os.O_RDONLY)\n"
        "    return send(self, to, text, **how)\n"
        "Outbox.send = hang; os.environ.update(SOT_INBOX_LOCK_WAIT_SECS='0')"
    )
    process = started(three, "a", "--config", str(config), "send", "--broadcast", "x", code=code)
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out) == (1, "")
    assert err.startswith("FAILED -> @b-vm: the file system of ")
    assert "; the outcome is unknown, and nothing was sent to the remaining 1\n" in err
    assert [json.loads(line)["msg"] for line in three.inbox("c-vm").read_bytes().splitlines()] == []


def test_a_filing_that_hangs_says_how_to_retry_safely(three: World, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "hangs")
    config = tmp_path / "config.toml"
    config.write_text("[comm]\nmount_wait_s = 0.1\n")
    code = (
        "import os; from sotbus.client.session.outbox import Outbox; os.environ.update(SOT_INBOX_LOCK_WAIT_SECS='0')\n"
        f"Outbox.send = lambda *_, **how: os.open({str(tmp_path / 'hangs')!r}, os.O_RDONLY)"
    )
    _, err = started(three, "a", "--config", str(config), "send", "@b-vm", "x", code=code).communicate(timeout=20)
    assert "the outcome is unknown\nhint: " in err
    assert "pass --key KEY on the first attempt" in err


def test_a_hung_file_system_is_a_json_error_with_json(three, tmp_path):
    os.mkfifo(tmp_path / "hangs")
    config = tmp_path / "config.toml"
    config.write_text("[comm]\nmount_wait_s = 0.1\nlock_wait_s = 0.1\n")
    code = (
        "import os; from sotbus.client.session.client import Client\n"
        f"Client.entries = lambda _: os.open({str(tmp_path / 'hangs')!r}, os.O_RDONLY)"
    )
    process = started(three, "a", "--config", str(config), "list", "--json", code=code)
    out, _ = process.communicate(timeout=20)
    assert (process.returncode, json.loads(out)["error"]) == (1, "timeout")
