"""Processes as /proc shows them, and the session that follows from them: key, gate, and whose handle is taken.

Most tests lay out a /proc of their own, so that they say the same wherever the suite runs (under an agent harness too).
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.world import MACHINE, World, entries, files

from sotbus.client.session import join
from sotbus.client.session.client import Client
from sotbus.client.session.session import Session, find_project
from sotbus.comm import Box
from sotbus.errors import GateRefused, NotJoined, SlotTaken
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.registry import Registry
from sotbus.folder.settings import Settings
from sotbus.machine import processes
from sotbus.plugin.defaults import harnesses

FIRST_NAMESPACE = "pid:[4026531836]"
OTHER_NAMESPACE = "pid:[4026532000]"
LEADER = 500
CLAUDE_CLI = "/x/node_modules/@anthropic-ai/claude-code/cli.js"
CODEX_CLI = "/x/node_modules/@openai/codex/bin/codex.js"
SESSION_ID = "6f9619ff-8b86-4d01-b42d-00cf4fc964ff"
THREAD = {"CODEX_THREAD_ID": "019f0b7e-5f1c-7bb2-8000-0123456789ab"}


class Proc:
    """A /proc folder: processes by pid, and this process among them with a parent that the test chooses."""

    def __init__(self, base: Path) -> None:
        self.root = base / "proc"
        self.add(1, 0, "init")
        self.add(LEADER, 1, "bash", start=5000)
        self.below(LEADER)

    def add(
        self,
        pid: int,
        parent: int,
        *argv: str,
        start: int = 0,
        comm: str = "x",
        namespace: str = "",
        tty: int = 0,
        session: int = 0,
    ) -> int:
        folder = self.root / str(pid)
        (folder / "ns").mkdir(parents=True, exist_ok=True)
        fields = ["S", str(parent), "0", str(session), str(tty), *["0"] * 14, str(start or pid * 10), *["0"] * 30]
        (folder / "stat").write_text(f"{pid} ({comm}) {' '.join(fields)}\n")
        (folder / "cmdline").write_bytes(b"".join(os.fsencode(word) + b"\0" for word in argv))
        link = folder / "ns" / "pid"
        link.unlink(missing_ok=True)
        link.symlink_to(namespace or FIRST_NAMESPACE)
        return pid

    def below(self, parent: int, namespace: str = "", tty: int = 0) -> None:
        """Make this process the child of ``parent``."""
        self.add(os.getpid(), parent, "python", "sotbus", namespace=namespace, tty=tty)

    def chain(self, *commands: list[str], above: int = LEADER, first: int = 1000) -> int:
        """Processes from the outermost command to the innermost, each the child of the one before; this one last."""
        for number, argv in enumerate(commands):
            above = self.add(first + number, above, *argv)
        self.below(above)
        return above

    def end(self, pid: int) -> None:
        (self.root / str(pid) / "stat").unlink()

    def ancestry(self) -> processes.Ancestry:
        return processes.ancestry(os.getpid(), str(self.root), harnesses=harnesses)


@pytest.fixture
def proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Proc:
    """A /proc in which this process runs below a shell that leads its session."""
    monkeypatch.setattr(os, "getsid", lambda _: LEADER)
    return Proc(tmp_path)


def client_in(
    world: World, proc: Proc, environ: Mapping[str, str] | None = None, *, project: str = "proj", pin: str = ""
) -> Client:
    """A client of the session that this process is in, as ``proc`` shows it now."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    box = Box("vm", "vm", MACHINE, boot, str(world.mountinfo), str(proc.root))
    pinned = {"SOT_COMM_SELF_FILE": str(world.home / "self" / pin)} if pin else {}
    client = Client(
        world.folder,
        box,
        {**pinned, **(environ or {})},
        Settings(),
        notify=world.notes.append,
        registry=Registry(world.folder, box, settle_s=0.05),
    )
    client._project = find_project(str(world.project(project)))
    assert isinstance(client.session, Session)
    return client


# --- which program is a harness


@pytest.mark.parametrize(
    ("argv", "harness"),
    [
        (["claude"], "claude"),
        (["/usr/local/bin/claude", "--resume"], "claude"),
        (["claude bg-spare", "--bg-spare", "/tmp/x.claim.sock"], "claude"),
        (["/x/node_modules/@anthropic-ai/claude-code/bin/claude.exe", "--session-id", SESSION_ID], "claude"),
        (["/home/ann/.local/share/claude/versions/2.1.358", "--session-id", SESSION_ID], "claude"),
        (["claude bg-pty-host", "--bg-pty-host", "/tmp/x.pty.sock"], ""),
        (["/x/claude/versions/cleanup"], ""),
        (["codex", "exec", "do it"], "codex"),
        (["opencode"], "opencode"),
        (["hermes"], "hermes"),
        (["pi"], "pi"),
        (["antigravity"], ""),
        (["agy"], "antigravity"),
        (["/x/bin/opencode.exe", "serve", "--service"], "opencode"),
        (["node", CLAUDE_CLI], "claude"),
        (["/usr/bin/node", "--no-warnings", "--max-old-space-size=4096", CLAUDE_CLI, "-p", "hello"], "claude"),
        (["node", CODEX_CLI], "codex"),
        (["node", "/usr/local/bin/codex"], "codex"),
        (["python3.11", "/x/bin/hermes"], "hermes"),
        (["python3", "-W", "error", "-m", "hermes"], "hermes"),
        (["node", "--require", "/x/hook.js", CLAUDE_CLI], "claude"),
        (["bun", "run", "/x/node_modules/opencode-ai/bin/run.mjs"], "opencode"),
        ([], ""),
        (["bash"], ""),
        (["bash", "claude"], ""),
        (["vim", CLAUDE_CLI], ""),
        (["claude-monitor"], ""),
        (["node"], ""),
        (["node", "-e", "claude", "claude"], ""),
        (["python3", "-c", "claude"], ""),
        (["python3", "train.py", "claude"], ""),
        (["node", "/home/u/codex/server.js"], ""),
        (["node", "/x/node_modules/claude-code-tools/index.js"], ""),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else str(value),
)
def test_a_command_line_is_a_harness_by_its_own_name_or_by_the_script_an_interpreter_runs(
    argv: list[str], harness: str
) -> None:
    assert harnesses.harness_name(argv) == harnesses.recognise_harness(argv) == harness


ENTRY_POINT = """\
import sys
if sys.argv[1:2] == ['--run-module']:
    runpy.run_module(module, run_name='__main__')
from hermes_cli.main import main
sys.exit(main())
"""
RUN_MODULE = "import runpy; import hermes_bootstrap; runpy.run_module('hermes_cli.main', run_name='__main__')"

DOUBLE_QUOTES = '; print("")'  # repr() then escapes the single quotes


@pytest.mark.parametrize(
    ("code", "harness"),
    [
        (ENTRY_POINT, "hermes"),
        (ENTRY_POINT.replace("hermes_cli.main", "acp_adapter.entry"), "hermes"),
        (RUN_MODULE, "hermes"),
        (f"sys.argv = ['-c']; exec({ENTRY_POINT!r})", "hermes"),
        (f"sys.argv = ['-c']; exec({RUN_MODULE + DOUBLE_QUOTES!r})", "hermes"),
        ("import runpy; runpy.run_path('/x/venv/bin/hermes', run_name='__main__')", "hermes"),
        (ENTRY_POINT.replace("hermes_cli.main", "my_hermes_cli.main"), ""),
        (RUN_MODULE.replace("hermes_cli.main", "hermes_cli.venv_sync"), ""),
        ("import hermes_bootstrap, hermes_cli.main", ""),
        ("from hermes_cli.main import main", ""),
        ("from hermes_cli.main import parser; from tool import main; main()", ""),
        ("import subprocess; subprocess.run(['hermes'])", ""),
        ("from math import pi; print(pi)", ""),
    ],
)
def test_inline_python_is_the_program_that_it_launches(code, harness):
    assert harnesses.recognise_harness(["/x/bin/python3", "-I", "-c", code, "chat", "-q", RUN_MODULE]) == harness


# --- stat, start ticks, life


def test_the_fields_of_a_process_are_those_after_the_last_parenthesis_of_its_name(proc: Proc) -> None:
    proc.add(700, 42, "x", start=777, comm="a) S 9 (b")
    process = processes.read_process(700, str(proc.root), harnesses=harnesses)
    assert process is not None
    assert (process.parent, process.start) == (42, "777")


def test_start_ticks_tell_a_process_that_is_gone_from_one_that_cannot_be_read(proc: Proc) -> None:
    assert processes.start_ticks(700, str(proc.root)) is None
    (proc.root / "700" / "stat").mkdir(parents=True)
    with pytest.raises(OSError):
        processes.start_ticks(700, str(proc.root))
    proc.add(701, 1, "x")
    (proc.root / "701" / "stat").write_text("701 (x) S 1 2\n")
    with pytest.raises(OSError, match="no start time"):
        processes.start_ticks(701, str(proc.root))


@pytest.mark.parametrize(
    ("pid", "start", "alive"),
    [
        (LEADER, 5000, True),
        (LEADER, "5000", True),
        (LEADER, 5001, False),
        (LEADER, None, False),
        (499, 5000, False),
        (str(LEADER), 5000, False),
        (True, 10, False),
        (0, 0, False),
        (-1, 5000, False),
        (None, None, False),
    ],
)
def test_a_recorded_process_is_alive_only_with_its_pid_and_its_start(
    proc: Proc, pid: object, start: object, alive: bool
) -> None:
    assert processes.is_alive(pid, start, str(proc.root)) is alive


# --- ancestors


def test_ancestors_are_listed_nearest_first_without_the_process_itself(proc: Proc) -> None:
    proc.chain(["claude"], ["bash"])
    found = proc.ancestry()
    assert [one.pid for one in found.chain] == [1001, 1000, LEADER, 1]
    assert (found.readable, found.complete) == (True, True)


def test_in_a_pid_namespace_of_its_own_the_ancestors_are_readable_and_not_complete(proc: Proc) -> None:
    proc.below(LEADER, OTHER_NAMESPACE)
    found = proc.ancestry()
    assert (found.readable, found.complete) == (True, False)


@pytest.mark.parametrize(("count", "readable"), [(64, True), (65, False)])
def test_more_than_64_ancestors_are_not_readable(proc: Proc, count: int, readable: bool) -> None:
    top = proc.add(2000, 0, "bash")
    proc.chain(*[["bash"]] * (count - 1), above=top, first=5_000_000)  # none is the pid of this process
    found = proc.ancestry()
    assert (found.readable, found.complete) == (readable, readable)
    assert len(found.chain) == 64


@pytest.mark.parametrize("broken", ["gone", "unreadable", "garbled"])
def test_an_ancestor_that_cannot_be_read_makes_the_ancestors_unreadable(proc: Proc, broken: str) -> None:
    proc.chain(["bash"], ["bash"])
    proc.end(1000)
    if broken == "unreadable":
        (proc.root / "1000" / "stat").mkdir()
    elif broken == "garbled":
        (proc.root / "1000" / "stat").write_text("1000 (x) S x y\n")
    found = proc.ancestry()
    assert (found.readable, found.complete) == (False, False)
    assert [one.pid for one in found.chain] == [1001]


@pytest.mark.parametrize(
    ("commands", "layers"),
    [
        ([], []),
        ([["bash"]], []),
        ([["claude"]], [1000]),
        ([["claude"], ["bash"], ["sh"]], [1000]),
        ([["node", CLAUDE_CLI], ["claude"]], [1001]),
        ([["node", CODEX_CLI], ["codex"], ["bash"]], [1001]),
        ([["claude"], ["codex"]], [1001, 1000]),
        ([["claude"], ["claude"]], [1001, 1000]),
        ([["codex"], ["node", CODEX_CLI], ["codex"]], [1002, 1000]),
        ([["node", CODEX_CLI], ["codex"], ["node", CODEX_CLI], ["codex"]], [1003, 1001]),
        ([["claude"], ["bash"], ["claude"]], [1002, 1000]),
        ([["node", CODEX_CLI], ["codex"], ["bash"], ["node", CODEX_CLI], ["codex"]], [1004, 1001]),
        ([["claude"], ["bash"], ["node", CODEX_CLI], ["codex"], ["bash"]], [1003, 1000]),
    ],
    ids=lambda value: "/".join(word[-1].rsplit("/", 1)[-1] if isinstance(word, list) else str(word) for word in value),
)
def test_a_harness_and_the_native_child_of_its_wrapper_are_one_layer(
    proc: Proc, commands: list[list[str]], layers: list[int]
) -> None:
    proc.chain(*commands)
    assert [one.pid for one in proc.ancestry().layers()] == layers


BACKGROUND = (["/x/claude.exe", "daemon", "run"], ["claude bg-pty-host"], ["claude bg-spare"], ["bash"])


def test_a_background_session_and_its_daemon_are_one_layer(proc):
    proc.chain(*BACKGROUND, ["claude", "-p"])
    assert [one.pid for one in proc.ancestry().layers()] == [1004, 1002]


def test_a_background_session_ignores_the_pin_that_its_daemon_inherited(world, proc):
    proc.chain(*BACKGROUND)
    (proc.root / "1000/environ").write_text(f"SOT_COMM_SELF_FILE={world.home}/self/first.txt\0")
    assert key_of(client_in(world, proc, pin="first.txt")) == "vm__sotbus-claude-1002-10020"
    assert key_of(client_in(world, proc, pin="own.txt")) == "own.txt"


# --- the key of a session


def key_of(client: Client) -> str:
    """The own self file's name, without the part that tells one session's projects apart."""
    return re.sub(r"(?<=sotbus-)(.+)-[0-9a-f]{8}\.txt$", r"\1", Path(client.session.own_path).name)


@pytest.mark.spec("S74")
def test_the_key_is_the_pin_then_the_row_then_the_harness_then_the_pane_then_the_leader(
    world: World, proc: Proc
) -> None:
    environ = {"SOT_WORKSPACE_ID": "ws-1", "TMUX": "/tmp/s,400,0", "TMUX_PANE": "%7"}
    proc.add(400, 1, "tmux", start=4000)
    proc.add(LEADER, 400, "bash", start=5000)
    proc.chain(["claude"], ["bash"])
    assert key_of(client_in(world, proc, environ, pin="mine.txt")) == "mine.txt"
    assert key_of(client_in(world, proc, environ)) == "vm__ws-1.txt"
    del environ["SOT_WORKSPACE_ID"]
    assert key_of(client_in(world, proc, environ)) == "vm__sotbus-claude-1000-10000"
    proc.below(LEADER)
    assert key_of(client_in(world, proc, environ)) == "vm__sotbus-tmux-400-4000-7"
    assert key_of(client_in(world, proc)) == f"vm__sotbus-leader-{LEADER}-5000"


@pytest.mark.spec("S75")
def test_indistinguishable_sessions_use_the_shared_self_file(
    world: World, proc: Proc, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "getsid", lambda _: 0)
    proc.below(0)
    session = client_in(world, proc).session
    assert Path(session.own_path).name == "vm__nopane.txt"
    assert session.shared_path in (None, session.own_path)
    assert session.process[0] == 0
    assert not session.guarded


def test_a_shell_from_outside_of_the_pid_namespace_is_a_session(
    world: World, proc: Proc, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "getsid", lambda _: 0)
    proc.add(600, 0, "sh", start=6000)
    proc.chain(["make"], above=600)
    session = client_in(world, proc).session
    assert (session.process[:2], "sotbus-leader-600-6000" in session.own_path) == ((600, 6000), True)
    proc.add(1, 0, "init", session=1)  # what its parent left behind is no part of the session of init
    proc.add(600, 1, "sh", start=6000)
    assert client_in(world, proc).session.process[:2] == (600, 6000)


@pytest.mark.parametrize(
    "environ",
    [
        {"TMUX": "/tmp/s", "TMUX_PANE": "%7"},
        {"TMUX": "/tmp/s,x,0", "TMUX_PANE": "%7"},
        {"TMUX": "/tmp/s,499,0", "TMUX_PANE": "%7"},
        {"TMUX": "/tmp/s,399,0", "TMUX_PANE": "%7"},
        {"TMUX": "/tmp/s,400,0", "TMUX_PANE": ""},
        {"TMUX": "/tmp/s,400,0", "TMUX_PANE": "7"},
        {"TMUX": "/tmp/s,400,0", "TMUX_PANE": "%../x"},
        {"TMUX_PANE": "%7"},
    ],
    ids=str,
)
def test_a_tmux_environment_that_names_no_server_above_and_no_pane_is_not_a_key(
    world: World, proc: Proc, environ: dict[str, str]
) -> None:
    proc.add(399, 1, "tmux")
    proc.add(400, 1, "tmux")
    proc.add(LEADER, 400, "bash", start=5000)
    assert key_of(client_in(world, proc, environ)) == f"vm__sotbus-leader-{LEADER}-5000"


@pytest.mark.parametrize(("inner", "key"), [(0, "tmux-400-4000-7"), (1, "tmux-400-4000-7"), (2, "leader-500-5000")])
def test_a_terminal_opened_inside_a_pane_is_not_the_pane(world: World, proc: Proc, inner: int, key: str) -> None:
    proc.add(400, 1, "tmux", start=4000)
    proc.add(399, 400, "bash", tty=1)
    proc.add(LEADER, 399, "bash", start=5000, tty=inner)
    proc.below(LEADER, tty=inner)
    assert key_of(client_in(world, proc, {"TMUX": "/tmp/s,400,0", "TMUX_PANE": "%7"})) == f"vm__sotbus-{key}"


def test_an_inherited_claude_session_id_is_never_a_key(world: World, proc: Proc) -> None:
    environ = {"CLAUDE_CODE_SESSION_ID": "a/b c"}
    assert key_of(client_in(world, proc, environ)) == f"vm__sotbus-leader-{LEADER}-5000"
    proc.below(LEADER, OTHER_NAMESPACE)
    assert key_of(client_in(world, proc, environ)).startswith("vm__sotbus-job-4026532000-")
    proc.add(1000, LEADER, "claude")
    proc.below(1000, OTHER_NAMESPACE)
    assert key_of(client_in(world, proc, environ)) == "vm__sotbus-claude-1000-10000-ns4026532000"


def test_the_harness_is_recorded_and_lends_its_conversation_id_only_when_it_is_claude(world: World, proc: Proc) -> None:
    environ = {"CLAUDE_CODE_SESSION_ID": SESSION_ID}
    proc.chain(["claude"])
    claude = join.join(client_in(world, proc, environ)).handle
    proc.chain(["claude"], ["bash"], ["hermes"])
    inner = join.join(client_in(world, proc, environ)).handle
    found = entries(world)
    assert (claude, inner) == ("proj-vm", "proj-vm-2")
    assert [found[name]["harness"] for name in (claude, inner)] == ["claude", "hermes"]
    assert [found[name]["pid"] for name in (claude, inner)] == [1000, 1002]
    assert [found[name]["start"] for name in (claude, inner)] == [10000, 10020]
    assert found[claude]["instance"] == SESSION_ID
    assert found[inner]["instance"] != SESSION_ID


def test_a_session_keeps_its_instance_when_it_joins_again_and_a_new_session_gets_another(
    world: World, proc: Proc
) -> None:
    proc.chain(["hermes"])
    join.join(client_in(world, proc))
    first = entries(world)["proj-vm"]["instance"]
    join.join(client_in(world, proc))
    assert entries(world)["proj-vm"]["instance"] == first
    proc.end(1000)
    proc.chain(["hermes"], first=1500)
    assert join.join(client_in(world, proc)).handle == "proj-vm"
    assert entries(world)["proj-vm"]["instance"] != first


# --- two sessions of one folder


@pytest.mark.spec("S82")
def test_of_two_harnesses_in_one_folder_the_second_takes_a_number_and_each_keeps_its_own(
    world: World, proc: Proc
) -> None:
    handles: list[str] = []
    proc.add(1000, LEADER, "claude")
    proc.add(1500, LEADER, "claude")
    proc.add(1600, LEADER, "codex")
    for parent in (1000, 1500, 1600, 1000, 1500, 1600):
        proc.below(parent)
        handles.append(join.join(client_in(world, proc, THREAD)).handle)
    assert handles == ["proj-vm", "proj-vm-2", "proj-vm-3"] * 2
    for parent, handle in ((1000, "proj-vm"), (1500, "proj-vm-2"), (1600, "proj-vm-3")):
        proc.below(parent)
        assert client_in(world, proc, THREAD).identity().handle == handle


def test_the_second_of_two_sessions_is_told_which_handle_was_left_to_the_first(world: World, proc: Proc) -> None:
    proc.add(1000, LEADER, "claude")
    proc.below(1000)
    assert join.join(client_in(world, proc)).beside == ""
    proc.below(LEADER)
    assert join.join(client_in(world, proc)).beside == "proj-vm"


def test_a_number_that_another_project_holds_is_skipped(world: World, proc: Proc) -> None:
    proc.add(1000, LEADER, "claude")
    proc.below(1000)
    join.join(client_in(world, proc))
    proc.below(LEADER)
    join.join(client_in(world, proc, project="other"), name="proj-vm-2")
    assert join.join(client_in(world, proc)).handle == "proj-vm-3"


def test_the_handle_of_a_session_that_ended_is_free_again(world: World, proc: Proc) -> None:
    proc.add(1000, LEADER, "claude")
    proc.add(1500, LEADER, "claude")
    for parent in (1000, 1500):
        proc.below(parent)
        join.join(client_in(world, proc))
    proc.end(1000)
    proc.below(LEADER)
    assert join.join(client_in(world, proc)).handle == "proj-vm"


def test_a_reused_pid_does_not_hold_a_handle(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc))
    proc.add(1000, LEADER, "claude", start=10001)
    proc.below(LEADER)
    assert join.join(client_in(world, proc)).handle == "proj-vm"


def test_a_handle_of_another_host_or_without_a_process_can_be_taken(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    client = client_in(world, proc)
    join.join(client)
    entry = entries(world)["proj-vm"]
    proc.below(LEADER)
    for change in ({"host": "elsewhere"}, {"pid": None}, {"start": None}):
        document = {"protocol_version": 1, "agents": {"proj-vm": {**entry, **change}}}
        (world.home / "registry.json").write_text(json.dumps(document))
        assert join.join(client_in(world, proc)).handle == "proj-vm"


@pytest.mark.parametrize(("last_seen", "handle"), [("", "proj-vm-2"), ("2026-05-28T20:26:40Z", "proj-vm")])
def test_a_holder_in_another_pid_namespace_is_judged_by_its_stamp(
    world: World, proc: Proc, last_seen: str, handle: str
) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc))
    entry = entries(world)["proj-vm"]
    entry["last_seen"] = last_seen or entry["last_seen"]
    document = {"protocol_version": 1, "agents": {"proj-vm": entry}}
    (world.home / "registry.json").write_text(json.dumps(document))
    proc.end(1000)
    proc.below(LEADER, OTHER_NAMESPACE)
    assert join.join(client_in(world, proc)).handle == handle


def test_the_name_of_a_live_session_is_refused_with_nothing_written_unless_repinned(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc), name="alice")
    before = files(world.home)
    proc.below(LEADER)
    with pytest.raises(SlotTaken, match="@alice is held by another live session") as caught:
        join.join(client_in(world, proc), name="alice")
    assert caught.value.exit_status == 3
    assert "--repin" in caught.value.hint
    assert files(world.home) == before
    assert join.join(client_in(world, proc), name="alice", repin=True).handle == "alice"
    assert entries(world)["alice"]["pid"] == LEADER


def test_a_session_whose_handle_was_repinned_neither_acts_as_it_nor_removes_it(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc), name="alice")
    proc.below(LEADER)
    join.join(client_in(world, proc), name="alice", repin=True)
    entry = entries(world)["alice"]
    proc.below(1000)
    with pytest.raises(NotJoined):
        client_in(world, proc).identity()
    with suppress(NotJoined):
        join.leave(client_in(world, proc))
    assert entries(world) == {"alice": entry}


def test_a_session_that_joined_with_another_pid_keeps_its_handle_when_it_joins_again(world: World, proc: Proc) -> None:
    proc.add(900, 1, "editor")
    assert join.join(client_in(world, proc), pid=900).handle == "proj-vm"
    assert entries(world)["proj-vm"]["pid"] == 900
    assert join.join(client_in(world, proc)).handle == "proj-vm"


def test_one_pin_is_one_session_whichever_process_joins_with_it(world: World, proc: Proc) -> None:
    assert join.join(client_in(world, proc, pin="vm__ws-1.txt")).handle == "proj-vm"
    proc.chain(["claude"])
    assert join.join(client_in(world, proc, pin="vm__ws-1.txt")).handle == "proj-vm"


def test_a_pin_does_not_take_back_a_handle_that_a_live_session_has_taken_since(world: World, proc: Proc) -> None:
    proc.chain(["claude"], first=1000)
    assert join.join(client_in(world, proc, pin="one.txt")).handle == "proj-vm"
    proc.end(1000)
    proc.chain(["claude"], first=1500)
    assert join.join(client_in(world, proc, pin="two.txt")).handle == "proj-vm"
    proc.chain(["claude"], first=1600)
    assert join.join(client_in(world, proc, pin="one.txt")).handle == "proj-vm-2"


def test_a_session_that_works_in_two_projects_has_a_handle_in_each_and_keeps_both(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    for project in ("proj", "other", "proj", "other"):
        assert join.join(client_in(world, proc, project=project)).handle == f"{project}-vm"
    for project in ("proj", "other"):
        assert client_in(world, proc, project=project).identity().handle == f"{project}-vm"


# --- the shared file of sessions outside a row


def put_nopane(world: World, handle: str, project: str = "proj") -> None:
    """The shared file and the entry of another client, which records no process."""
    root = world.project(project)
    world.folder.ensure()
    entry = {"host": "vm", "root": str(root), "status": "idle"}
    (world.home / "registry.json").write_text(json.dumps({"protocol_version": 1, "agents": {handle: entry}}))
    (world.home / "self" / "vm__nopane.txt").write_text(f"{handle}\nrepo={project}\nroot={root}\n")


@pytest.mark.spec("S75")
def test_the_shared_file_holds_the_last_joined_session_for_other_clients(world: World, proc: Proc) -> None:
    proc.add(1000, LEADER, "claude")
    for parent, handle in ((1000, "proj-vm"), (LEADER, "proj-vm-2"), (1000, "proj-vm")):
        proc.below(parent)
        join.join(client_in(world, proc))
        shared = (world.home / "self" / "vm__nopane.txt").read_text()
        assert shared == f"{handle}\nrepo=proj\nroot={world.project('proj')}\n"


@pytest.mark.spec("S75")
def test_a_pin_or_a_row_never_writes_the_shared_file(world: World, proc: Proc) -> None:
    join.join(client_in(world, proc, pin="mine.txt"), name="pinned")
    join.join(client_in(world, proc, {"SOT_WORKSPACE_ID": "ws-1"}), name="row")
    assert sorted(path.name for path in (world.home / "self").iterdir()) == ["mine.txt", "vm__ws-1.txt"]


@pytest.mark.spec("S75", "S77")
def test_a_shared_file_that_another_client_wrote_names_this_session_in_its_root_only(world: World, proc: Proc) -> None:
    put_nopane(world, "foreign")
    assert client_in(world, proc).identity().handle == "foreign"
    with pytest.raises(NotJoined):
        client_in(world, proc, project="other").identity()


def test_the_shared_file_is_not_taken_while_another_live_session_holds_its_handle(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc))
    proc.below(LEADER)
    with pytest.raises(NotJoined):
        client_in(world, proc).identity()
    proc.end(1000)
    assert client_in(world, proc).identity().handle == "proj-vm"


@pytest.mark.spec("S26")
def test_the_shared_file_is_not_taken_while_its_holder_is_unknown(world: World, proc: Proc) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc))
    (world.home / "registry.json").write_text("broken")
    proc.below(LEADER)
    with pytest.raises(NotJoined):
        client_in(world, proc).identity()


def test_a_session_that_takes_up_a_dead_sessions_handle_with_a_poll_is_its_only_holder(
    world: World, proc: Proc
) -> None:
    proc.chain(["claude"])
    join.join(client_in(world, proc))
    proc.end(1000)
    proc.add(1500, LEADER, "opencode")
    proc.below(LEADER)
    assert client_in(world, proc).identity(adopt=True).handle == "proj-vm"
    assert entries(world)["proj-vm"]["pid"] == LEADER
    proc.below(1500)
    with pytest.raises(NotJoined):
        client_in(world, proc).identity(adopt=True)


def test_a_shared_file_never_names_a_pin_or_a_row(world: World, proc: Proc) -> None:
    put_nopane(world, "foreign")
    for client in (client_in(world, proc, pin="mine.txt"), client_in(world, proc, {"SOT_WORKSPACE_ID": "ws-1"})):
        with pytest.raises(NotJoined):
            client.identity()


def test_a_leave_removes_the_shared_file_only_where_it_names_the_handle_that_leaves(world: World, proc: Proc) -> None:
    proc.add(1000, LEADER, "claude")
    for parent in (1000, LEADER):
        proc.below(parent)
        join.join(client_in(world, proc))
    shared = world.home / "self" / "vm__nopane.txt"
    proc.below(1000)
    assert join.leave(client_in(world, proc)) == ("proj-vm", "removed")
    assert shared.read_text().startswith("proj-vm-2\n")
    proc.below(LEADER)
    assert join.leave(client_in(world, proc)) == ("proj-vm-2", "removed")
    assert list((world.home / "self").iterdir()) == []


# --- the agent gate


GATED = [
    pytest.param({"pin": "vm__ws-1.txt"}, id="pin"),
    pytest.param({"environ": {"SOT_WORKSPACE_ID": "ws-1"}}, id="row"),
]


@pytest.mark.parametrize("where", GATED)
def test_one_harness_may_act_with_the_pin_or_row_it_was_given(world: World, proc: Proc, where: dict[str, Any]) -> None:
    proc.chain(["claude"], ["bash"])
    join.join(client_in(world, proc, **where))
    proc.chain(["claude"], ["sh"], ["make"])
    assert client_in(world, proc, **where).identity().handle == "proj-vm"


@pytest.mark.parametrize("where", GATED)
def test_a_harness_below_the_one_that_joined_is_refused_its_pin_or_row(
    world: World, proc: Proc, where: dict[str, Any]
) -> None:
    proc.chain(["claude"], ["bash"])
    join.join(client_in(world, proc, **where))
    before = files(world.home)
    proc.chain(["claude"], ["bash"], ["codex"], ["bash"])
    nested = client_in(world, proc, **where)
    for act in (nested.identity, lambda: join.join(nested), lambda: join.join(nested, name="x")):
        with pytest.raises(GateRefused, match=r"another agent \(codex, pid 1002\).*nothing was written") as caught:
            act()
        assert caught.value.exit_status == 1
        assert "SOT_COMM_SELF_FILE" in caught.value.hint
    assert files(world.home) == before


@pytest.mark.parametrize("where", GATED)
def test_a_harness_below_another_that_never_joined_is_refused_too(
    world: World, proc: Proc, where: dict[str, Any]
) -> None:
    proc.chain(["claude"], ["bash"], ["codex"])
    with pytest.raises(GateRefused):
        join.join(client_in(world, proc, **where))
    assert not world.home.exists()


def test_the_gate_counts_from_the_process_that_joined_and_not_from_the_top(world: World, proc: Proc) -> None:
    proc.chain(["bash"])
    join.join(client_in(world, proc, pin="vm__ws-1.txt"), pid=1000)
    proc.add(900, 1, "claude")
    proc.add(1000, 900, "bash")
    proc.add(1001, 1000, "codex")
    proc.below(1001)
    assert client_in(world, proc, pin="vm__ws-1.txt").identity().handle == "proj-vm"


@pytest.mark.parametrize("where", GATED)
def test_a_pin_or_row_is_refused_where_an_ancestor_cannot_be_read(
    world: World, proc: Proc, where: dict[str, Any]
) -> None:
    join.join(client_in(world, proc, **where))
    proc.chain(["bash"], ["bash"])
    proc.end(1000)
    with pytest.raises(GateRefused, match="cannot read all of"):
        client_in(world, proc, **where).identity()


def test_without_a_pin_or_a_row_a_nested_harness_is_a_session_of_its_own(world: World, proc: Proc) -> None:
    proc.chain(["claude"], ["bash"])
    join.join(client_in(world, proc))
    proc.chain(["claude"], ["bash"], ["codex"])
    with pytest.raises(NotJoined) as caught:
        client_in(world, proc, THREAD).identity()
    assert type(caught.value) is NotJoined
    assert join.join(client_in(world, proc, THREAD)).handle == "proj-vm-2"


# --- the conversations of one harness process

ONE, TWO = {"CODEX_THREAD_ID": "thread-a"}, {"CODEX_THREAD_ID": "thread-b"}


@pytest.mark.parametrize(
    ("environ", "key"),
    [
        (ONE, "thread-thread-a"),
        ({"CODEX_SESSION_ID": "s-1"}, "thread-s-1"),
        ({**ONE, "CODEX_SESSION_ID": "s-1"}, "thread-s-1"),
        ({"CODEX_THREAD_ID": "../a b"}, f"thread-{hashlib.sha256(b'../a b').hexdigest()[:32]}"),
        ({"CODEX_THREAD_ID": "x" * 65}, f"thread-{hashlib.sha256(b'x' * 65).hexdigest()[:32]}"),
    ],
    ids=["thread", "session", "both", "unsafe", "long"],
)
def test_a_conversation_of_codex_is_its_key_whatever_process_runs_it(
    world: World, proc: Proc, environ: dict[str, str], key: str
) -> None:
    for pid in (1000, 1500):
        proc.chain(["codex", "app-server"], first=pid)
        assert key_of(client_in(world, proc, environ)) == f"vm__sotbus-codex-{key}"


def test_an_inherited_conversation_does_not_take_the_last_handle_of_the_box(world: World, proc: Proc) -> None:
    join.join(client_in(world, proc))
    (shared,) = (world.home / "self").glob("*nopane.txt")
    before = shared.read_text()
    proc.below(LEADER, OTHER_NAMESPACE)
    heir = client_in(world, proc, {**ONE, "CLAUDE_CODE_SESSION_ID": "c"})
    assert (heir.session.conversation, heir.session.shared_path) == ("", None)
    assert join.join(heir).handle == "proj-vm-2"
    assert shared.read_text() == before


def test_a_call_of_codex_that_names_no_conversation_is_refused_and_writes_nothing(world: World, proc: Proc) -> None:
    proc.chain(["codex"])
    nameless = client_in(world, proc)
    for act in (nameless.identity, partial(join.join, nameless), partial(join.leave, nameless)):
        with pytest.raises(
            GateRefused, match=r"\(pid 1000\).*CODEX_SESSION_ID is not set; nothing was written"
        ) as caught:
            act()
        assert "SOT_COMM_SELF_FILE" in caught.value.hint
    assert not world.home.exists()
    assert join.join(client_in(world, proc, pin="mine.txt")).handle == "proj-vm"
    assert "pid" not in entries(world)["proj-vm"]


def test_a_conversation_is_live_while_its_harness_lives(world: World, proc: Proc) -> None:
    proc.chain(["codex"])
    join.join(client_in(world, proc, ONE))
    entry = entries(world)["proj-vm"]
    assert (entry["shared_pid"], entry["shared_start"], entry["conversation"]) == (1000, 10000, "thread-a")
    assert {"pid", "start"}.isdisjoint(entry)
    other = client_in(world, proc, TWO).session
    assert other.taken_by_another(Entry(entry))
    assert other.taken_by_another(Entry({**entry, "last_seen": "2020-01-01T00:00:00Z"}))
    proc.end(1000)
    assert not other.taken_by_another(Entry(entry))


def test_a_conversations_handle_cannot_be_adopted_through_the_shared_file(world: World, proc: Proc) -> None:
    proc.chain(["codex"])
    join.join(client_in(world, proc, ONE))
    document = json.loads((world.home / "registry.json").read_text())
    document["agents"]["proj-vm"]["last_seen"] = "2020-01-01T00:00:00Z"
    (world.home / "registry.json").write_text(json.dumps(document))
    before = files(world.home)
    others = [client_in(world, proc, TWO)]
    proc.below(LEADER)
    others.append(client_in(world, proc))
    for other in others:
        with pytest.raises(NotJoined):
            other.identity(adopt=True)
    assert files(world.home) == before
    proc.below(1000)
    assert client_in(world, proc, ONE).identity().handle == "proj-vm"


@pytest.mark.parametrize("name", ["SOT_COMM_SELF_FILE", "SOT_WORKSPACE_ID"])
def test_a_daemons_environment_does_not_identify_its_conversations(world: World, proc: Proc, name: str) -> None:
    daemon = proc.chain(["codex", "app-server"])
    given = {name: f"{world.base}/first"}
    (proc.root / str(daemon) / "environ").write_bytes(f"A=b\0{name}={given[name]}\0".encode())
    assert join.join(client_in(world, proc, {**given, **ONE})).handle == "proj-vm"
    assert join.join(client_in(world, proc, {**given, **TWO})).handle == "proj-vm-2"
    assert client_in(world, proc, {**given, **ONE}).identity().handle == "proj-vm"
    of_the_call = client_in(world, proc, {name: f"{world.base}/own", **TWO})
    assert key_of(of_the_call) != key_of(client_in(world, proc, {**given, **TWO}))
    assert join.join(of_the_call).handle == "proj-vm-3"


@pytest.mark.parametrize("where", GATED)
def test_a_pin_or_row_that_all_conversations_inherit_is_kept_by_the_one_that_joined(
    world: World, proc: Proc, where: dict[str, Any]
) -> None:
    def client(thread: dict[str, str]) -> Client:
        return client_in(world, proc, {**where.get("environ", {}), **thread}, pin=where.get("pin", ""))

    proc.chain(["codex"])
    join.join(client(ONE))
    before = files(world.home)
    for act in (client(TWO).identity, partial(join.join, client(TWO))):
        with pytest.raises(GateRefused, match=r"another conversation of codex .*\(thread-a\)"):
            act()
    assert files(world.home) == before
    assert client(ONE).identity().handle == "proj-vm"
    assert join.join(client(TWO), repin=True).handle == "proj-vm"
    with pytest.raises(GateRefused):
        client(ONE).identity()


def test_containers_with_equal_pids_and_start_times_have_different_sessions(world: World, proc: Proc) -> None:
    proc.add(1000, LEADER, "claude")
    keys = set()
    for namespace in (OTHER_NAMESPACE, "pid:[4026532001]"):
        proc.below(1000, namespace)
        session = client_in(world, proc, {}).session
        keys |= {session.key, session.own_path}
    assert len(keys) == 4
