"""A running node beside the real ``systemd-tmpfiles --clean``, which gets only the test's own folders."""

import subprocess

import pytest
from support.node_world import nodes
from support.tools import require_tool
from support.world import until

__all__ = ["nodes"]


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


def test_the_state_folder_is_kept_while_the_node_runs(nodes, clean):
    state = nodes.base / "state" / "sotbus"
    node = nodes.serve()
    old_mail = state / "mail" / "service" / "stage.jsonl"
    old_mail.parent.mkdir(parents=True, exist_ok=True)
    old_mail.touch()
    clean(state.parent)
    assert {old_mail, state / "node.db", state / "node.db.lock"} <= set(state.rglob("*"))

    assert node.end() == 0
    clean(state.parent)
    assert not old_mail.exists()


def test_the_runtime_folder_is_kept_even_after_it_was_recreated(nodes, clean):
    parent = nodes.runtime / "run"  # apart from the test's log
    parent.mkdir(0o700)
    runtime = parent / "sotbus"
    node = nodes.serve(env={"XDG_RUNTIME_DIR": str(parent), "TEST_LOOK_S": "0.05"})

    def is_kept():
        file = runtime / "old"  # the node would recreate its own files
        file.touch()
        clean(parent)
        return file.exists()

    assert is_kept()
    runtime.rename(nodes.runtime / "removed")
    until(lambda: node.events("listens again") and (runtime / "sotbus.sock").exists())
    assert is_kept()
