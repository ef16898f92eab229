"""Idle sessions are woken for their mail: once a batch, by whoever can, and never while they work."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest
import trio
from sotbus_codex.waker import LINE as CODEX_LINE
from sotbus_codex.waker import CodexWaker
from support.agents import Bench, U, V
from support.bus.bus import enter
from support.conversations import poll, send
from support.subagents import Parent
from support.world import until

from sotbus.core.wake import command_waker
from sotbus.core.wake.command_waker import CommandWaker
from sotbus.machine.processes import is_alive, start_ticks
from sotbus.protocols import WakeOutcome
from sotbus.sync import open_bus

LINE = (
    "[sot-comm] you have mail: it is from {}; run sotbus poll "
    "(in a sandbox or without a shell, use the sotbus tool 'inbox')\n"
)


class Watcher:
    """A hook of a session that waits in the background, as its harness starts it."""

    def __init__(self, session: Parent, folder: Path) -> None:
        self._ended = folder / f"watcher-{time.time_ns()}"
        self._errors = self._ended.with_suffix(".err")
        given = {"session_id": session.conversation}
        session.leave_watcher(self._ended, self._errors, given, CLAUDE_CODE_SESSION_ID=session.conversation)

    @property
    def has_ended(self) -> bool:
        return self._ended.exists() and self._ended.read_text() != ""

    def end(self) -> tuple[int, str]:
        """Its status and what it has printed, once it has ended."""
        until(lambda: self.has_ended)
        return int(self._ended.read_text()), self._errors.read_text()


def waits(bench: Bench, count: int = 1) -> None:
    """Wait until so many watchers do."""
    until(lambda: bench.nodes.state()["watchers"] == count)


def full_pass(one: Parent, two: Parent, folder: Path) -> None:
    """Wake ``one`` twice. By then the node has also considered ``two``, since each pass covers every session."""
    for _ in range(2):
        watcher = Watcher(one, folder)
        send(two, U)
        assert watcher.end() == (2, LINE.format("two"))


def wakes_of_two(bench: Bench) -> int:
    return sum(event["address"] == V for event in bench.node.events("woken"))


@pytest.mark.promise("wakes")
@pytest.mark.never_rerun
def test_a_session_is_woken_by_its_watcher_once_for_a_batch(
    bench: Bench, one: Parent, two: Parent, tmp_path: Path
) -> None:
    watcher = Watcher(two, tmp_path)
    waits(bench)
    send(one, V, "first")
    assert watcher.end() == (2, LINE.format("one"))
    again = Watcher(two, tmp_path)
    waits(bench)
    full_pass(one, two, tmp_path)
    assert not again.has_ended
    send(one, V, "second")
    assert again.end() == (2, LINE.format("one"))
    assert "second" in poll(two)
    until(lambda: wakes_of_two(bench) == 2)
    assert "\nwoken     4 hook\n" in bench.nodes.command("node").stdout


@pytest.mark.promise("wakes")
def test_broadcast_quiet_and_read_mail_wake_nobody(bench: Bench, one: Parent, two: Parent, tmp_path: Path) -> None:
    send(one, V, "read before")
    poll(two)
    watcher = Watcher(two, tmp_path)
    waits(bench)
    send(one, V, "quiet", "--quiet")
    assert one.run("send", "--broadcast", "to everybody")[0] == 0
    mailbox = bench.nodes.inbox("two")
    broadcast = mailbox.read_text().splitlines(keepends=True)[-1]
    assert '"to":""' in broadcast
    with mailbox.open("a") as file:
        file.write(broadcast * 10_000)
    full_pass(one, two, tmp_path)
    assert not watcher.has_ended
    assert one.run("send", "@two", "now")[0] == 0
    status, line = watcher.end()
    assert (status, line.startswith("[sot-comm] you have mail")) == (2, True)


@pytest.mark.promise("wakes")
@pytest.mark.never_rerun
def test_a_busy_session_is_woken_once_it_is_idle(bench: Bench, one: Parent, two: Parent, tmp_path: Path) -> None:
    assert two.run("status", "working", "on it", CLAUDE_CODE_SESSION_ID=V)[0] == 0
    watcher = Watcher(two, tmp_path)
    waits(bench)
    send(one, V)
    until(lambda: V in bench.nodes.state()["not_woken"])
    assert not watcher.has_ended
    assert two.run("status", "idle", CLAUDE_CODE_SESSION_ID=V)[0] == 0
    assert watcher.end() == (2, LINE.format("one"))


@pytest.mark.slow
def test_each_session_has_one_watcher_that_outlives_the_node_but_not_the_session(
    bench: Bench, one: Parent, two: Parent, tmp_path: Path
) -> None:
    first, second = Watcher(two, tmp_path), Watcher(two, tmp_path)
    waits(bench)
    until(lambda: first.has_ended or second.has_ended)
    replaced, left = (first, second) if first.has_ended else (second, first)
    assert replaced.end() == (0, "")
    assert bench.node.end() == 0
    bench.node = bench.nodes.serve()
    waits(bench)
    assert not left.has_ended
    send(one, V)
    assert left.end() == (2, LINE.format("one"))
    Watcher(two, tmp_path)
    waits(bench)
    two.end()
    waits(bench, 0)


@pytest.mark.promise("wakes")
@pytest.mark.never_rerun
def test_a_node_that_restarts_wakes_nobody_twice(bench: Bench, one: Parent, two: Parent, tmp_path: Path) -> None:
    watcher = Watcher(two, tmp_path)
    waits(bench)
    send(one, V)
    assert watcher.end()[0] == 2
    until(lambda: wakes_of_two(bench))
    bench.node.end()
    bench.node = bench.nodes.serve()
    again = Watcher(two, tmp_path)
    waits(bench)
    full_pass(one, two, tmp_path)
    assert not again.has_ended
    assert wakes_of_two(bench) == 0


@pytest.mark.parametrize("environ", [{"CLAUDE_CODE_SESSION_ATTENDED": "0"}, {"CLAUDE_CODE_ENTRYPOINT": "sdk-cli"}])
def test_a_non_interactive_run_has_no_watcher(bench: Bench, two: Parent, environ: dict[str, str]) -> None:
    assert two.hook("wait", "claude", {"session_id": V}, **environ) == ""
    bench.node.end()
    assert two.hook("wait", "claude", {"session_id": V}, **environ) == ""


CODEX = """\
#!/bin/sh
echo "$@" >>"$0.log"
"""


def program(path: Path, text: str) -> Path:
    path.write_text(text)
    path.chmod(0o755)
    return path


async def test_codex_takes_a_message_for_its_own_conversations(tmp_path: Path) -> None:
    codex = program(tmp_path / "codex", CODEX)
    waker = CodexWaker(str(codex))
    own = {"harness": "codex", "conversation": U, "handle": "a"}
    assert await waker.wake(own, 1) is WakeOutcome.WOKEN
    assert (tmp_path / "codex.log").read_text() == f"queue --thread {U} --message {CODEX_LINE}\n"
    assert await waker.wake({**own, "harness": "claude"}, 1) is WakeOutcome.REFUSED
    program(codex, "#!/bin/sh\nexit 1\n")
    assert await waker.wake(own, 1) is WakeOutcome.REFUSED
    assert await CodexWaker(str(tmp_path / "none")).wake(own, 1) is WakeOutcome.REFUSED


async def test_a_wake_program_gets_the_recipient_but_not_the_message(tmp_path: Path, mock_clock, nursery) -> None:
    said: list[str] = []
    recipient = {"handle": "a", "address": U}
    path = program(tmp_path / "notify", '#!/bin/sh\necho "$SOTBUS_WAKE_HANDLE $SOTBUS_WAKE_UNREAD" >"$0.log"\n')
    waker = CommandWaker(str(path), said.append)
    assert await waker.wake(recipient, 3) is WakeOutcome.WOKEN
    assert (tmp_path / "notify.log").read_text() == "a 3\n"
    program(path, "#!/bin/sh\necho no; exit 7\n")
    assert await waker.wake(recipient, 3) is WakeOutcome.REFUSED
    assert said == [f"{path} exited with status 7: no"]
    program(path, '#!/bin/sh\nsleep 1000 & echo $! >"$0.new"; mv "$0.new" "$0.pid"; wait\n')

    async def time_out() -> None:
        await trio.to_thread.run_sync(until, (tmp_path / "notify.pid").exists)
        mock_clock.jump(command_waker.COMMAND_TIMEOUT_S)

    nursery.start_soon(time_out)
    assert await waker.wake(recipient, 3) is WakeOutcome.REFUSED
    left = int((tmp_path / "notify.pid").read_text())
    until(lambda: not is_alive(left, start_ticks(left)))
    program(path, "#!/bin/sh\n")
    for _ in range(100):
        outcome = await waker.wake(recipient, 3)
        if outcome is WakeOutcome.HELD:
            break
    assert outcome is WakeOutcome.HELD


async def test_a_name_that_is_invalid_in_the_environment_starts_no_program() -> None:
    reported: list[str] = []
    assert await CommandWaker("/bin/true", reported.append).wake({"conversation": "a\0b"}, 1) is WakeOutcome.REFUSED
    assert reported == ["cannot run /bin/true: embedded null byte"]


@pytest.mark.slow
def test_the_wake_command_runs_for_a_program_that_leaves_its_mail_unread(nodes, tmp_path, monkeypatch):
    command, woken = tmp_path / "wake", tmp_path / "wake.handles"
    command.write_text('#!/bin/sh\necho "$SOTBUS_WAKE_HANDLE" >> "$0.handles"\n')
    command.chmod(0o755)
    woken.touch()
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text(f'[wake]\ncommand = "{command}"\n')
    nodes.serve()
    enter(nodes, monkeypatch)
    with open_bus("sender") as sender, open_bus("sleeper"):
        sender.send("sleeper", "through the node")
        until(lambda: woken.read_text() == "sleeper\n")
        sender.send("@sleeper", "plain")
        until(lambda: woken.read_text() == "sleeper\n" * 2)
        rows = json.loads(nodes.command("top", "--json").stdout)["sessions"]
    assert [row["unread"] for row in rows if row.get("handle") == "sleeper"] == [2]
