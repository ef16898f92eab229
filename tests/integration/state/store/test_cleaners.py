"""A node beside the real ``systemd-tmpfiles --clean``, which gets only the test's own folders."""

import json
import signal
import stat
import subprocess

import pytest
from support.agents import U
from support.subagents import Parent
from support.tools import require_tool
from support.world import until

from sotbus.state.store.cleaners import mark_state


@pytest.fixture
def clean(tmp_path):
    """Give a function that removes all that it may below a folder, whatever its age."""
    tmpfiles = require_tool("systemd-tmpfiles", "systemd")

    def run(folder):
        config = tmp_path / "tmpfiles.conf"
        config.write_text(f'e "{folder}" - - - 0\n')
        bystander = folder / "bystander"
        bystander.touch()
        subprocess.run([tmpfiles, "--clean", config], check=True)
        assert not bystander.exists()

    return run


def files_in(folder):
    return {path for path in folder.rglob("*") if not path.is_dir()}


@pytest.fixture
def state(nodes):
    return nodes.base / "state" / "sotbus"


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "killed"])
def test_mail_cursors_jobs_and_databases_are_kept(nodes, clean, state, is_stopped):
    node = nodes.serve()
    agent = Parent(nodes, "one", U)
    try:
        nodes.command("send", "--from", "cron", "human", "read")
        assert "read" in nodes.command("human").stdout
        nodes.command("send", "--from", "cron", "human", "unread")
        assert agent.run("run", "--", "echo", "the log")[0] == 0
        until(lambda: "succeeded" in agent.run("log")[1])
        if is_stopped:
            node.end(signal.SIGKILL)
        assert "succeeded" in agent.run("poll")[1]  # the reader writes its cursor by itself
    finally:
        agent.end()
    before = files_in(state)
    assert {"node.db-wal", "human.cursor", f"{U}.cursor", "1.log"} <= {path.name for path in before}
    clean(state.parent)
    assert before - files_in(state) == set()
    assert (state / "mail" / "turn").is_dir(), "a container may have mounted it"

    if is_stopped:
        nodes.serve()
    assert [json.loads(line)["text"] for line in nodes.command("human", "--json").stdout.splitlines()] == ["unread"]


def test_the_node_marks_existing_files_but_not_what_a_link_leads_to(nodes, clean, state):
    log, outside = state / "jobs" / "7.log", nodes.base / "outside"
    state.mkdir(0o700, parents=True)
    log.parent.mkdir(0o700)
    for file in (log, outside):
        file.touch(0o600)
    (state / "link").symlink_to(outside)
    assert nodes.serve().end() == 0
    clean(state.parent)
    assert log.exists()
    assert stat.S_IMODE(outside.stat().st_mode) == 0o600


def test_a_comm_folder_in_the_state_folder_keeps_its_modes(tmp_path):
    registry, database = tmp_path / "comm" / "registry.json", tmp_path / "node.db"
    registry.parent.mkdir(0o700)
    for file in (registry, database):
        file.touch(0o600)
    mark_state(str(tmp_path), str(registry.parent))
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (registry.parent, registry, database)]
    assert modes == [0o700, 0o600, 0o1600]


def test_the_sockets_and_lock_files_are_kept_even_after_they_were_recreated(nodes, clean):
    parent = nodes.runtime / "run"  # apart from the test's log
    parent.mkdir(0o700)
    runtime = parent / "sotbus"
    node = nodes.serve(env={"XDG_RUNTIME_DIR": str(parent), "TEST_LOOK_S": "0.05"})

    def assert_kept():
        recreations = len(node.events("listens again"))
        before = {path: path.lstat().st_ctime_ns for path in files_in(runtime)}
        clean(parent)
        assert {path: path.lstat().st_ctime_ns for path in files_in(runtime)} == before
        assert len(node.events("listens again")) == recreations

    assert_kept()
    runtime.rename(nodes.runtime / "removed")
    until(lambda: len(node.events("listens again")) == 2)
    assert_kept()
