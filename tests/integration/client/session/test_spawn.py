"""Spawned sessions, tested with a real tmux and the real commands."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from sotbus_codex.spawn import WAIT_FOR_TOOLS
from support.agents import Agent, U
from support.tmux import end_server
from support.tools import require_tool
from support.world import ENTRY, World, entries, files, until

from sotbus.api import harness_named
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox
from sotbus.client.session.session import find_project
from sotbus.client.session.spawn import Spawn, Spawned
from sotbus.errors import RegistryLockFailed, SlotTaken
from sotbus.folder.mailbox import reader
from sotbus.machine import terminals
from sotbus.machine.launcher import TERMINAL_VARIABLES
from sotbus.machine.processes import is_alive, start_ticks

SOTBUS = shlex.join([sys.executable, str(ENTRY)])
CHILD = ["sh", "-c", f"env >env; {SOTBUS} join >joined 2>&1; {SOTBUS} poll >polled 2>&1; echo >ready; exec sleep 600"]
"""A session that joins, reads its mail and stays."""


class Spawner:
    """The session ``boss`` in a window of a tmux server of its own."""

    def __init__(self, world: World) -> None:
        self.world, self.api = world, world.project("api")
        self.socket = str(world.base / "tmux")
        self.tmux("new-session", "-d", "-s", "one", "-n", "boss", "sleep 600")
        assert self("join", "--name", "boss").returncode == 0

    def tmux(self, *words: str) -> str:
        command = ["tmux", "-S", self.socket, "-f", "/dev/null", *words]
        environ = self.world.environ({"LC_ALL": "C.UTF-8"})
        return subprocess.run(command, env=environ, capture_output=True, text=True, check=True).stdout

    def __call__(self, *words: str, **environ: str) -> subprocess.CompletedProcess[str]:
        inside = {"TMUX": f"{self.socket},1,0", "SOT_COMM_EXPERTISE": "bossing", **environ}
        return self.world.sotbus("boss", *words, env=inside)


@pytest.fixture
def boss(world: World) -> Iterator[Spawner]:
    require_tool("tmux", "tmux")
    made = Spawner(world)
    yield made
    end_server(made.socket)


@pytest.fixture
def served_boss(nodes):
    require_tool("tmux", "tmux")
    nodes.serve()
    made = Spawner(nodes)
    yield made
    end_server(made.socket)


@pytest.mark.quick
def test_a_spawned_session_has_its_handle_and_task_before_it_runs_and_ends_with_its_window(boss: Spawner) -> None:
    done = boss("spawn", str(boss.api), "--name", "helper", "--task", "review it", "--", *CHILD)
    assert (done.returncode, done.stdout) == (0, f"Started @helper in {boss.api}.\n"), done.stderr
    until((boss.api / "ready").exists)
    assert "Joined sot-comm as @helper " in (boss.api / "joined").read_text()
    assert "review it" in (boss.api / "polled").read_text()
    entry = entries(boss.world)["helper"]
    assert (entry["status"], entry["root"], entry["expertise"]) == ("idle", str(boss.api), [])
    assert "nonce" not in entry
    assert "helper" in boss.tmux("list-windows", "-F", "#{window_name}")
    environ = (boss.api / "env").read_text()
    assert f"SOT_COMM_HOME={boss.world.home}\n" in environ
    assert "pin-boss" not in environ
    done = boss("despawn", "@helper")
    assert (done.returncode, done.stdout) == (0, "Stopped @helper.\n"), done.stderr
    until(lambda: "helper" not in boss.tmux("list-windows", "-F", "#{window_name}"))
    assert list(entries(boss.world)) == ["boss"]
    assert not list((boss.world.home / "self").glob("spawn-*"))
    assert "review it" in boss.world.inbox("helper").read_text()
    assert boss("despawn", "helper").returncode == 1


@pytest.mark.slow
def test_a_second_session_in_a_folder_gets_another_handle_and_a_taken_name_is_refused(boss: Spawner) -> None:
    assert boss("spawn", str(boss.api), "--", "sleep", "600").stdout.startswith("Started @api-vm in")
    assert boss("spawn", str(boss.api), "--", "sleep", "600").stdout.startswith("Started @api-vm-2 in")
    assert "filed" in boss("send", "@api-vm-2", "before it has joined").stdout
    done = boss("spawn", str(boss.api), "--name", "api-vm", "--", "sleep", "600")
    assert done.returncode == 3
    assert "another session" in done.stderr
    assert boss.world.run("join", cwd=boss.api, session="newcomer").stdout.startswith("Joined sot-comm as @api-vm-3 ")
    assert len(boss.tmux("list-windows").splitlines()) == 3


def test_a_session_whose_window_was_closed_gives_its_handle_back(boss: Spawner) -> None:
    assert boss("spawn", str(boss.api), "--name", "helper", "--", "sleep", "600").returncode == 0
    boss.tmux("kill-window", "-t", "helper")
    assert boss("despawn", "helper").returncode == 0
    assert list(entries(boss.world)) == ["boss"]


@pytest.mark.never_rerun
def test_a_spawn_joins_under_the_handle_of_a_killed_agent(served_boss):
    boss, killed = served_boss, Agent(served_boss.world, "claude", "other")
    killed.join("helper", CLAUDE_CODE_SESSION_ID=U)
    killed.end()
    done = boss("spawn", str(boss.api), "--name", "helper", "--task", "go on", "--", *CHILD)
    assert done.returncode == 0, done.stderr
    until((boss.api / "ready").exists)
    assert "Joined sot-comm as @helper " in (boss.api / "joined").read_text()
    assert "go on" in (boss.api / "polled").read_text()


def test_a_task_that_the_node_refuses_is_not_filed_and_starts_nothing(nodes, request):
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text("[limits]\nsender_per_min = 1\n")
    boss = request.getfixturevalue("served_boss")
    assert boss("send", "human", "uses up the rate").returncode == 0
    done = boss("spawn", str(boss.api), "--name", "helper", "--task", "go on", "--", *CHILD)
    assert (done.returncode, list(entries(nodes))) == (75, ["boss"]), done.stderr
    assert not any(b"go on" in inbox.read_bytes() for inbox in Path(nodes.folder.root).glob("inbox/*.jsonl"))


def test_only_one_of_two_concurrent_spawns_gets_a_name(boss: Spawner) -> None:
    words = ("spawn", str(boss.api), "--name", "helper", "--", "sleep", "600")
    with ThreadPoolExecutor(2) as threads:
        done = list(threads.map(lambda _: boss(*words), range(2)))
    assert sorted(one.returncode for one in done) == [0, 3]
    assert len(boss.tmux("list-windows").splitlines()) == 2


@pytest.mark.parametrize(
    ("words", "environ", "reason"),
    [
        (["--", "no-such-program"], {}, "program no-such-program not found"),
        (["--", "sleep", "1"], {"TMUX": "/nowhere/tmux,1,0"}, "tmux could not start the session"),
        (["--", "sleep", "1"], {"TMUX": "", "PATH": "/nowhere"}, "no terminal is available"),
        (
            ["--task", "x", "--", "sh", "-c", "echo bad flag >&2; exit 7"],
            {},
            "| bad flag\nFAILED: sh exited immediately",
        ),
        (["--task", "x", "--", "true"], {}, "true exited immediately"),
        (["--task", "", "--", "sleep", "1"], {}, "empty"),
        (["--name", "a b", "--", "sleep", "1"], {}, "a b"),
    ],
)
def test_a_failed_spawn_leaves_nothing_behind(
    boss: Spawner, words: list[str], environ: dict[str, str], reason: str
) -> None:
    done = boss("spawn", str(boss.api), *words, **environ)
    assert done.returncode == 1, done.stdout
    assert reason in done.stderr
    assert list(entries(boss.world)) == ["boss"]
    assert not list((boss.world.home / "self").glob("spawn-*"))
    assert len(boss.tmux("list-windows").splitlines()) == 1
    assert unread(boss.world, "api-vm") == []


def test_outside_tmux_a_session_starts_detached_and_can_be_stopped(world):
    require_tool("tmux", "tmux")
    api, socket = world.project("api"), world.base / f"tmux-{os.getuid()}" / "default"
    (world.base / ".tmux.conf").write_text("set -g destroy-unattached on\n")

    def outside(*words):
        return world.sotbus("boss", *words, env={"TMUX_TMPDIR": str(world.base)})

    def tmux(*words):
        return subprocess.run(["tmux", "-S", socket, *words], capture_output=True, text=True, check=False).stdout

    try:
        done = outside("spawn", str(api), "--name", "a.b", "--task", "review it", "--", *CHILD)
        assert (done.returncode, done.stdout) == (0, f"Started @a.b in {api}.\n"), done.stderr
        assert done.stderr.endswith(f"tmux -S {socket} attach -t sotbus-a_b\n")
        until((api / "ready").exists)
        assert "review it" in (api / "polled").read_text()
        assert "SOT_COMM_SELF_FILE" not in tmux("show-environment", "-g")

        assert outside("spawn", str(api), "--name", "a_b", "--", "sleep", "600").stderr.endswith("sotbus-a_b-2\n")
        failed = outside("spawn", str(api), "--", "sh", "-c", "echo bad flag; exit 7")
        assert (failed.returncode, "| bad flag" in failed.stderr, "attach" in failed.stderr) == (1, True, False)
        assert outside("despawn", "a.b").returncode == 0
        until(lambda: tmux("list-sessions", "-F", "#{session_name}") == "sotbus-a_b-2\n")
    finally:
        end_server(socket)


def unread(world, handle):
    return [json.loads(line)["msg"] for line in reader.look_at(world.client("boss"), handle, print).lines]


def test_folder_arguments_and_environment_arrive_unchanged(boss):
    folder = boss.world.project("x#(touch ran) #{pid};")
    arguments = ["a;", "new-window", ";", "\\;", "#{pid}", "", "--", "$HOME ~", "a\nb", "\udcff", "x" * 50_000]
    command = ["sh", "-c", "echo $$ >pid; read line", *arguments]
    own = {"SECRET": "a b;\n\udcff", "odd.name": "", "LC_ALL": "C.UTF-8", "CLAUDE_CONFIG_DIR": "/config"}
    identity = {"CLAUDECODE": "1", "CODEX_SESSION_ID": "boss", "TMUX_PANE": "%0"}
    boss.tmux("set-environment", "-g", "ONLY_IN_TMUX", "1")
    done = boss("spawn", str(folder), "--name", "helper", "--", *command, **own, **identity)
    assert done.returncode == 0, done.stderr
    process = Path("/proc", until(lambda: (folder / "pid").exists() and (folder / "pid").read_text().strip()))
    assert os.fsdecode((process / "cmdline").read_bytes()).split("\0")[:-1] == command
    environ = dict(one.split("=", 1) for one in os.fsdecode((process / "environ").read_bytes()).split("\0")[:-1])
    different = {name for name, _ in environ.items() ^ boss.world.environ(own).items()}
    assert {name for name in different if not TERMINAL_VARIABLES.fullmatch(name.encode())} == {
        "PWD",
        "SOT_COMM_SELF_FILE",
    }
    assert environ["TMUX_PANE"] == "%1"
    assert not int((process / "status").read_text().split("SigIgn:")[1].split()[0], 16) & 1 << signal.SIGPIPE - 1
    assert "SECRET" not in boss.tmux("list-panes", "-a", "-F", "#{pane_start_command}")
    assert not list(boss.world.base.rglob("ran"))


def test_a_terminal_that_has_not_joined_can_give_a_task(boss):
    boss("leave")
    assert boss("spawn", str(boss.api), "--task", "review it", "--", *CHILD).returncode == 0
    until((boss.api / "ready").exists)
    assert "[sotbus-spawn:boss] review it" in (boss.api / "polled").read_text()
    assert list(entries(boss.world)) == ["api-vm"]


@pytest.mark.slow_variants
@pytest.mark.parametrize("has_joined", [True, False])
def test_the_reply_to_a_task_reaches_the_spawner_or_else_the_person(served_boss, has_joined):
    boss = served_boss
    if not has_joined:
        boss("leave")
        boss("release")
    answer = f"""{SOTBUS} reply $({SOTBUS} poll | sed -E 's/.*, id (\\w+)].*/\\1/') finished"""
    child = ["sh", "-c", f"{SOTBUS} join; {answer} >replied 2>&1; echo >ready; exec sleep 600"]
    assert boss("spawn", str(boss.api), "--task", "review it", "--", *child).stderr == ""
    until((boss.api / "ready").exists)
    assert (boss.api / "replied").read_text().startswith("delivered")
    assert boss("poll" if has_joined else "human").stdout.endswith(" finished\n")


def test_a_task_with_an_id_is_withdrawn_if_the_program_fails(served_boss):
    assert served_boss("spawn", str(served_boss.api), "--name", "helper", "--task", "x", "--", "false").returncode == 1
    assert ", id " in served_boss("log", "helper").stdout
    assert unread(served_boss.world, "helper") == []


@pytest.mark.parametrize(("status", "expected"), [(0, (0, True)), (3, (1, False))])
def test_an_exit_right_after_the_join_is_judged_by_its_status(boss, status, expected):
    agent = boss.api / "claude"  # spawn waits for an agent's join, however slow the machine is
    agent.write_text(f"{SOTBUS} join; exit {status}\n")
    agent.chmod(0o755)
    done = boss("spawn", str(boss.api), "--", "./claude")
    assert (done.returncode, "api-vm" in entries(boss.world)) == expected


def test_a_program_that_exits_later_without_joining_leaves_no_task_for_the_next_spawn(boss):
    words = ("spawn", str(boss.api), "--name", "helper", "--task")
    assert boss(*words, "old", "--", "sleep", "600").returncode == 0
    first = Spawned(boss.world.client("boss"), "helper")
    terminals.end(first.pid, first.start)
    assert boss(*words, "new", "--", "sleep", "600").returncode == 0
    assert unread(boss.world, "helper") == ["new"]
    boss("despawn", "helper")
    assert unread(boss.world, "helper") == []


def test_a_spawn_in_another_pid_namespace_keeps_its_handle(world):
    client, project = world.client("boss"), find_project(str(world.project("api")))
    first = Spawn(client, project)
    first.announce("helper")
    first.record(os.getpid(), "1")  # no process here has this PID and start tick
    client.session.pidns = "pid:[1]"
    with pytest.raises(SlotTaken):
        Spawn(client, project).announce("helper")
    second = Spawn(world.client("boss"), project)
    second.announce("helper")
    assert second.handle == "helper"


@pytest.mark.parametrize("earlier", [[], ["first", "second"]])
def test_withdrawing_a_task_keeps_other_mail_unread(world, earlier):
    client = world.client("boss")
    join.join(client)
    spawn = Spawn(client, find_project(str(world.project("api"))))
    spawn.announce("helper")
    for text in earlier:
        Outbox(client).send("helper", text)
    spawn.give_task("the task")
    Outbox(client).send("helper", "later")
    spawn.undo()
    assert unread(world, "helper") == [*earlier, "later"]


@pytest.mark.parametrize(
    ("agent", "given", "has_node", "expected"),
    [
        ("codex", "", True, "WAIT --no-daemon -- PROMPT"),
        ("codex", "-m exec --no-daemon", True, "WAIT -m exec --no-daemon -- PROMPT"),
        ("codex", "--search hello", True, "WAIT --no-daemon --search hello"),
        ("codex", "resume ID", True, "WAIT --no-daemon resume ID -- PROMPT"),
        ("codex", "resume --last", True, "WAIT --no-daemon resume --last -- PROMPT"),
        ("codex", "resume", True, "WAIT --no-daemon resume"),
        ("codex", "exec hello", True, "exec hello"),
        ("claude", "--add-dir a", True, "--add-dir a"),
        ("claude", "--add-dir a", False, "--add-dir a -- PROMPT"),
        ("claude", "hello", False, "hello"),
    ],
)
def test_an_agent_gets_a_prompt_only_if_its_task_needs_one(agent, given, has_node, expected):
    arguments = harness_named(agent).spawn_arguments
    words = arguments(given.split(), has_task=True, has_node=has_node)
    assert (
        " ".join("PROMPT" if "with a task" in one else one for one in words).replace(WAIT_FOR_TOOLS, "WAIT") == expected
    )
    assert "with a task" not in " ".join(arguments(given.split(), has_task=False, has_node=has_node))


@pytest.mark.parametrize(
    ("script", "reason"), [("echo no display >&2; exit 1", "no display"), ('shift; exec "$@"', "| bad flag")]
)
def test_a_failure_in_a_terminal_program_is_reported(world, script, reason):
    terminal, config = world.base / "terminal", world.base / "config.toml"
    terminal.write_text(f"#!/bin/sh\n{script}\n")
    terminal.chmod(0o755)
    config.write_text(f'[spawn]\nterminal = "{terminal}"\n')
    done = world.sotbus("boss", "spawn", ".", "--", "echo", "bad flag", env={"SOTBUS_CONFIG": str(config)})
    assert (done.returncode, entries(world)) == (1, {})
    assert reason in done.stderr


def test_the_configured_terminal_program_is_used_without_tmux(world: World) -> None:
    terminal, config, api = world.base / "terminal", world.base / "config.toml", world.project("api")
    terminal.write_text('#!/bin/sh\n[ "$1" = -e ] && shift && exec "$@"\n')
    terminal.chmod(0o755)
    config.write_text(f'[spawn]\nterminal = "{terminal}"\n')
    environ = {"SOTBUS_CONFIG": str(config)}
    done = world.sotbus("boss", "spawn", str(api), "--", *CHILD, env=environ)
    assert done.returncode == 0, done.stderr
    until((api / "ready").exists)
    process = entries(world)["api-vm"]
    assert world.sotbus("boss", "despawn", "api-vm", env=environ).returncode == 0
    assert not is_alive(process["pid"], process["start"])
    assert not entries(world)


@pytest.mark.never_rerun
@pytest.mark.spec("S13")
def test_a_spawner_that_is_killed_leaves_a_handle_that_is_free_after_ten_minutes(world: World) -> None:
    now = 1_780_000_000.0
    client = world.client("boss", now=now)
    spawn = Spawn(client, find_project(str(world.project("api"))))
    assert spawn.announce(None) == "api-vm"  # killed here
    entry = entries(world)["api-vm"]
    assert (entry["status"], entry["workspace_id"]) == ("spawning", "")
    assert entry["nonce"]
    with pytest.raises(SlotTaken):
        Spawn(client, find_project(str(world.project("api")))).announce("api-vm")
    join.join(world.client("other", now=now + 599))
    assert "api-vm" in entries(world)
    join.join(world.client("other", now=now + 601))
    assert list(entries(world)) == ["other-vm"]


@pytest.mark.never_rerun
@pytest.mark.spec("S44")
def test_a_spawn_that_cannot_take_the_registry_lock_writes_nothing(world: World) -> None:
    client = world.client("boss")
    client.ensure()
    before = files(world.home)
    client.settings.lock_wait_s = 0
    spawn = Spawn(client, find_project(str(world.project("api"))))
    with world.client("other").registry.lock.hold(1), pytest.raises(RegistryLockFailed, match=r"registry lock .* held"):
        spawn.announce(None)
    spawn.undo()
    assert files(world.home) == before


def test_undo_leaves_the_entry_and_the_task_of_a_later_spawn(world: World) -> None:
    client = world.client("boss")
    project = find_project(str(world.project("api")))
    first, later = Spawn(client, project), Spawn(client, project)
    first.announce("a")
    join.leave(client, "a")
    later.announce("a")
    later.give_task("the task")
    first.undo()
    assert (list(entries(world)), unread(world, "a")) == (["a"], ["the task"])
    assert not Path(first.self_file).exists()


@pytest.mark.never_rerun
def test_a_program_that_ignores_sighup_is_killed_but_a_reused_pid_is_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(terminals, "END_S", 0.1)
    program = subprocess.Popen(["sh", "-c", "trap '' HUP; echo ready; exec sleep 600"], stdout=subprocess.PIPE)
    assert program.stdout is not None
    with program, program.stdout:
        program.stdout.readline()
        start = start_ticks(program.pid)
        terminals.end(program.pid, "1")
        assert is_alive(program.pid, start)
        terminals.end(program.pid, str(start))
        assert program.wait() == -9


@pytest.mark.slow
def test_an_asker_learns_that_a_spawned_agent_is_still_starting(served_boss: Spawner) -> None:
    boss = served_boss
    assert boss("spawn", str(boss.api), "--name", "new", "--", "bash", "-c", "exec -a claude cat").returncode == 0
    socket, pane = entries(boss.world)["new"]["spawned"]["tmux"]
    assert (socket, boss.tmux("display-message", "-p", "-t", pane, "#{window_name}")) == (boss.socket, "new\n")
    assert boss("send", "--expect", "1s", "new", "ready?").returncode == 0
    assert "It is starting" in boss("poll", "--wait", "30").stdout
    sender = Agent(boss.world, "pi", "sender")
    try:
        sender.join("sender")
        until(lambda: "is starting" in sender.run("send", "new", "and now?")[2])
    finally:
        sender.end()
