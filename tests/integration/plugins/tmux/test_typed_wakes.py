"""A node that types into real tmux panes. The witness is the program in each, which logs every key that it gets."""

from __future__ import annotations

import shlex
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator

import pytest
from support.node_world import NodeWorld
from support.paths import SUPPORT
from support.tmux import end_server
from support.tools import require_tool
from support.world import ENTRY, until

PROGRAM = SUPPORT / "prompt_program.py"
WOKEN = "[sot-comm] you have mail: run comm-poll.sh\r"
CONFIG = 'plugins = ["tmux"]\n\n[wake]\nhook = false\n'


class Panes:
    """A tmux server whose panes are sessions of Claude Code, by their handles, and a node that may type into them."""

    def __init__(self, nodes: NodeWorld) -> None:
        self._nodes = nodes
        self._socket = str(nodes.base / "tmux")
        self._claude = nodes.base / "claude"
        self._claude.symlink_to(sys.executable)
        config = nodes.base / "config.toml"
        config.write_text(CONFIG)
        self._config = {"SOTBUS_CONFIG": str(config)}
        self._node = nodes.serve(env=self._config)
        assert nodes.command("join", "--name", "sender").returncode == 0

    def tmux(self, *words: str) -> str:
        command = ["tmux", "-S", self._socket, "-f", "/dev/null", *words]
        environ = self._nodes.environ({"LC_ALL": "C.UTF-8", "TERM": "xterm-256color"})
        return subprocess.run(command, env=environ, capture_output=True, text=True, check=True).stdout.strip()

    def add(self, handle: str, *how: str, turn: str = "true") -> None:
        """A session. :param how: as of the program. :param turn: the shell command that its agent runs in a turn."""
        (self._nodes.base / f"{handle}.keys").touch()
        join = shlex.join([sys.executable, str(ENTRY), "join", "--name", handle])
        own = (f"JOIN={join}", f"CLAUDE_CODE_SESSION_ID={uuid.uuid4()}", f"TURN=sh -c {shlex.quote(turn)}")
        program = (str(self._claude), str(PROGRAM), str(self._nodes.base / f"{handle}.keys"), *how)
        self.tmux(
            "new-session",
            "-d",
            "-s",
            handle,
            "-x",
            "80",
            "-y",
            "24",
            "-c",
            str(self._nodes.base),
            "env",
            *own,
            *program,
        )
        until(lambda: "❯" in self.shown(handle) or "$" in self.shown(handle))

    def shown(self, handle: str) -> str:
        return self.tmux("capture-pane", "-p", "-t", handle)

    def keys(self, handle: str) -> str:
        """All that was typed there."""
        return (self._nodes.base / f"{handle}.keys").read_bytes().decode()

    def until_submitted(self, handle: str, lines: int) -> None:
        """Wait until so many lines may have been typed there, and an Enter after the last one."""
        until(lambda: len(typed := self.keys(handle)) >= len(WOKEN) * lines and typed.endswith("\r"))

    def mail(self, handle: str) -> str:
        """What its turns have read."""
        path = self._nodes.base / f"{handle}.mail"
        return path.read_text() if path.exists() else ""

    def send(self, handle: str) -> None:
        done = self._nodes.command("send", f"@{handle}", "hello")
        assert done.returncode == 0, done.stderr

    def why_not(self) -> set[str]:
        """Why sessions with mail are not woken now."""
        return set(self._nodes.state()["not_woken"].values())

    def kill_node(self) -> None:
        """End it as a crash would, and start the next one."""
        self._node.process.kill()
        self._node.process.wait()
        self._node = self._nodes.serve(env=self._config)

    def close(self) -> None:
        end_server(self._socket)


@pytest.fixture
def panes(nodes: NodeWorld) -> Iterator[Panes]:
    require_tool("tmux", "tmux")
    made = Panes(nodes)
    yield made
    made.close()


@pytest.mark.quick
@pytest.mark.never_rerun
@pytest.mark.spec("S99")
def test_of_five_panes_only_the_one_with_a_free_prompt_is_typed_into_and_once(panes: Panes) -> None:
    hows = {"free": "", "draft": "draft", "changing": "changing", "copying": "", "shell": "shell"}
    for handle, how in hows.items():
        panes.add(handle, how)
    panes.tmux("copy-mode", "-t", "copying")
    for handle in hows:
        panes.send(handle)
    until(lambda: panes.keys("free") == WOKEN)
    prompts = {"the prompt contains a draft", "the screen is still changing", "the screen shows no prompt"}
    until(lambda: panes.why_not() == {*prompts, "no waker can reach it"})
    assert panes.keys("copying") == ""
    panes.tmux("send-keys", "-t", "copying", "-X", "cancel")
    until(lambda: panes.keys("copying") == WOKEN)
    assert {handle: keys for handle in hows if (keys := panes.keys(handle))} == {"free": WOKEN, "copying": WOKEN}


@pytest.mark.slow
def test_two_sessions_write_to_each_other_and_wake_each_other(panes: Panes) -> None:
    sotbus = shlex.join([sys.executable, str(ENTRY)])
    for one, other in (("left", "right"), ("right", "left")):
        panes.add(one, turn=f"{sotbus} poll >>{one}.mail && {sotbus} send @{other} from {one}")
    panes.send("left")
    until(lambda: "from right" in panes.mail("left"))
    assert "hello" in panes.mail("left")
    assert "from left" in panes.mail("right")


@pytest.mark.faults
@pytest.mark.slow
def test_a_node_that_is_killed_at_any_step_types_one_line_and_one_enter_for_each_batch(panes: Panes) -> None:
    panes.add("one")
    for batch in range(12):
        panes.send("one")
        time.sleep(0.3 * batch)  # from the first look to after the Enter
        panes.kill_node()
        panes.until_submitted("one", batch + 1)
        assert panes.keys("one") == WOKEN * (batch + 1)
