"""The waker that types, in a real tmux: one line into a free prompt, and never a key anywhere else.

The witness is the program in the pane, which logs every key that it gets.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from sotbus_tmux import waker as timing
from sotbus_tmux.pane import Pane, plain
from sotbus_tmux.waker import LINE, TmuxWaker
from support.paths import SUPPORT
from support.tmux import end_server
from support.tools import require_tool
from support.world import WAIT_S, until

from sotbus.errors import SotbusError
from sotbus.protocols import WakeOutcome

pytestmark = pytest.mark.quick

PROGRAM = SUPPORT / "prompt_program.py"


class Tmux:
    """A server of its own."""

    def __init__(self, folder: Path) -> None:
        self.socket = str(folder / "tmux")
        self._folder = folder
        self._count = 0

    def run(self, *words: str) -> str:
        environ = {**os.environ, "LC_ALL": "C.UTF-8", "TERM": "xterm-256color"}
        command = ["tmux", "-S", self.socket, "-f", "/dev/null", *words]
        done = subprocess.run(command, env=environ, capture_output=True, text=True, check=True)
        return done.stdout.strip()

    def pane(self, *how: str, width: int = 80) -> PaneProgram:
        """A pane with the stand-in. :param how: ``draft``, ``changing``, ``suggest`` or ``slow``."""
        self._count += 1
        log = self._folder / f"keys-{self._count}"
        log.touch()
        words = [sys.executable, str(PROGRAM), str(log), *how]
        size, form = ("-x", str(width), "-y", "24"), "#{pane_id} #{pane_pid}"
        found = self.run("new-session", "-d", *size, "-P", "-F", form, *words)
        name, pid = found.split()
        until(lambda: "❯" in self.run("capture-pane", "-p", "-t", name))
        return PaneProgram(self, name, pid, log)


class PaneProgram:
    """A pane, and the keys that its program got."""

    def __init__(self, tmux: Tmux, name: str, pid: str, log: Path) -> None:
        self.tmux, self.name, self.pid, self._log = tmux, name, pid, log

    @property
    def keys(self) -> str:
        return self._log.read_bytes().decode()

    async def wake(self, **more: str) -> WakeOutcome:
        """One call of a waker that knows of none before."""
        waker = TmuxWaker()
        facts = waker.facts({"TMUX": f"{self.tmux.socket},1,0", "TMUX_PANE": self.name})
        return await waker.wake({**facts, "harness": "claude", "pid": self.pid, "owed": "", **more}, 1)


@pytest.fixture
def tmux(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tmux]:
    require_tool("tmux", "tmux")
    monkeypatch.setattr(timing, "STILL_S", 0.3)
    monkeypatch.setattr(timing, "SHOWN_S", WAIT_S)
    made = Tmux(tmp_path)
    yield made
    end_server(made.socket)


@pytest.mark.never_rerun
@pytest.mark.spec("S99")
@pytest.mark.parametrize("how", [(), ("suggest",)])
async def test_the_line_and_an_enter_go_into_a_free_prompt_once(tmux: Tmux, how: tuple[str, ...]) -> None:
    pane = tmux.pane(*how)
    assert await pane.wake() is WakeOutcome.OWED
    assert await pane.wake() is WakeOutcome.OWED, "the node was killed before it noted that the line is typed"
    assert pane.keys == LINE
    assert await pane.wake(owed="1") is WakeOutcome.WOKEN
    until(lambda: pane.keys.endswith("\r"))
    until(lambda: "❯" in (screen := tmux.run("capture-pane", "-p", "-t", pane.name)) and LINE not in screen)
    with pytest.raises(SotbusError, match="is no longer in the prompt"):  # it was killed before it noted the Enter
        await pane.wake(owed="1")
    assert pane.keys == f"{LINE}\r"


@pytest.mark.spec("S99")
@pytest.mark.parametrize(
    ("how", "why"), [("draft", "the prompt contains a draft"), ("changing", "the screen is still changing")]
)
async def test_nothing_is_typed_into_a_draft_or_a_screen_that_changes(
    tmux: Tmux, how: str, why: str, monkeypatch
) -> None:
    monkeypatch.setattr(timing, "STILL_S", WAIT_S)
    pane = tmux.pane(how)
    with pytest.raises(SotbusError, match=why):
        await pane.wake()
    assert pane.keys == ""


@pytest.mark.spec("S101")
async def test_nothing_is_typed_into_codex(tmux: Tmux) -> None:
    pane = tmux.pane()
    with pytest.raises(SotbusError, match="the screen shows no prompt"):
        await pane.wake(harness="codex")
    assert pane.keys == ""


async def test_nothing_is_typed_in_copy_mode_into_a_shell_or_into_another_sessions_pane(tmux: Tmux) -> None:
    pane = tmux.pane()
    assert await pane.wake(pid=str(os.getpid())) is WakeOutcome.REFUSED
    assert await pane.wake(tmux_pane="%99") is WakeOutcome.REFUSED
    assert await pane.wake(tmux_socket="/nowhere") is WakeOutcome.REFUSED
    tmux.run("copy-mode", "-t", pane.name)
    assert await pane.wake() is WakeOutcome.REFUSED
    assert pane.keys == ""
    name, pid = tmux.run("new-session", "-d", "-P", "-F", "#{pane_id} #{pane_pid}", "sh").split()
    with pytest.raises(SotbusError, match="the screen shows no prompt"):
        await PaneProgram(tmux, name, pid, Path(os.devnull)).wake()
    assert LINE not in tmux.run("capture-pane", "-p", "-t", name)


async def test_a_prompt_that_is_too_narrow_is_left_alone(tmux: Tmux) -> None:
    pane = tmux.pane(width=len(LINE) + 3)
    with pytest.raises(SotbusError, match="too narrow"):
        await pane.wake()
    assert pane.keys == ""


@pytest.mark.parametrize(
    ("words", "keys"),
    [(("send-keys", "-l", "mine"), "mine"), (("resize-window", "-x", "60"), ""), (("kill-pane",), "")],
    ids=["a draft is begun", "the pane is resized", "the session ends"],
)
async def test_a_change_during_the_wakers_wait_prevents_typing(
    tmux: Tmux, words: tuple[str, ...], keys: str, monkeypatch
) -> None:
    tmux.pane()  # which keeps the server alive
    pane = tmux.pane()
    view = Pane.view

    async def view_then_change(self):
        monkeypatch.setattr(Pane, "view", view)
        seen = await view(self)
        tmux.run(words[0], "-t", pane.name, *words[1:])
        return seen

    monkeypatch.setattr(Pane, "view", view_then_change)
    monkeypatch.setattr(timing, "STILL_S", WAIT_S)
    with pytest.raises(SotbusError, match="the screen is still changing"):
        await pane.wake()
    assert pane.keys == keys


async def test_a_draft_of_several_rows_is_no_prompt(tmux: Tmux) -> None:
    pane = tmux.pane()
    tmux.run("send-keys", "-t", pane.name, "-l", "x" * 100)
    until(lambda: "x" * 20 in tmux.run("capture-pane", "-p", "-t", pane.name))
    with pytest.raises(SotbusError, match="the screen shows no prompt"):
        await pane.wake()
    assert pane.keys == "x" * 100


@pytest.mark.never_rerun
async def test_keys_are_not_sent_once_the_cursor_has_moved(tmux: Tmux) -> None:
    pane = tmux.pane()
    own = Pane(tmux.socket, pane.name)
    seen = await own.view()
    assert seen is not None
    tmux.run("send-keys", "-t", pane.name, "-l", "x")
    until(lambda: pane.keys == "x" and "❯\xa0x" in tmux.run("capture-pane", "-p", "-t", pane.name))
    assert not await own.send(seen, "Enter")
    assert pane.keys == "x"


async def test_a_pending_enter_is_sent_only_if_the_prompt_holds_exactly_the_line(
    tmux: Tmux, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timing, "SHOWN_S", 0.5)
    slow = tmux.pane("slow")
    assert await slow.wake() is WakeOutcome.OWED
    os.kill(int(slow.pid), signal.SIGUSR1)
    until(lambda: LINE in tmux.run("capture-pane", "-p", "-t", slow.name))
    assert await slow.wake(owed="1") is WakeOutcome.WOKEN
    until(lambda: slow.keys == f"{LINE}\r")
    other = tmux.pane("draft")
    with pytest.raises(SotbusError, match="the prompt contains a draft"):
        await other.wake(owed="1")
    assert other.keys == ""


def test_dim_cells_are_found_whatever_else_a_line_has() -> None:
    lines, dim = plain("\x1b[31mred\x1b[0m \x1b[2mdim\x1b[38;5;2m too\x1b[22m not\n\x1b[38;2;2;2;2mno\x1b[1;2mx\n")
    assert lines == ["red dim too not", "nox"]
    assert dim == {(0, column) for column in range(4, 11)} | {(1, 2)}


@given(st.text(alphabet="\x1b[]0123456789;m ab\n❯─\xa0", max_size=200))
def test_any_captured_text_is_read(text: str) -> None:
    lines, dim = plain(text)
    assert all(row < len(lines) and column < len(lines[row]) for row, column in dim)
