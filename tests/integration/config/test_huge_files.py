"""A huge file in the place of one that is read whole never exhausts a command's memory."""

import subprocess
import sys

import pytest
from support.http_node import free_port
from support.world import ENTRY

NATS = """\
plugins = ["nats"]
[plugin.nats]
servers = ["tls://127.0.0.1:1"]
ca_file = "{0}/huge.pem"
cert_file = "{0}/huge.pem"
key_file = "{0}/huge.pem"
"""
HTTP = '[http]\nlisten = "127.0.0.1:{port}"\ntoken_file = "{0}/token"\n'


def make_huge(path):
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    path.touch(0o600)
    with path.open("r+b") as file:
        file.truncate(2 << 30)


def limited(nodes, *words):
    command = ["sh", "-c", 'ulimit -v 1000000; exec "$@"', "sh", sys.executable, str(ENTRY), *words]
    done = subprocess.run(command, env=nodes.environ(), cwd=nodes.base, capture_output=True, text=True, check=False)
    assert "Traceback" not in done.stderr
    assert "MemoryError" not in done.stdout + done.stderr
    return done


@pytest.mark.slow
@pytest.mark.parametrize(
    ("leaf", "config", "words"),
    [
        ("config.toml", "", ("list",)),
        ("config.toml", "", ("config", "check")),
        ("config.toml", "", ("doctor",)),
        ("vm.peers.toml", "", ("keys", "show")),
        ("vm.peers.toml", "", ("doctor",)),
        ("vm.key", "", ("keys", "show")),
        ("huge.pem", NATS, ("serve", "--check")),
        ("token", HTTP, ("serve", "--check")),
    ],
)
def test_a_huge_file_is_refused_by_name_and_size(nodes, leaf, config, words):
    folder = nodes.config / "sotbus"
    assert nodes.command("keys", "new").returncode == 0
    (folder / "config.toml").write_text(config.format(folder, port=free_port()))
    make_huge(folder / leaf)
    done = limited(nodes, *words)
    assert done.returncode == 1
    lines = (done.stdout + done.stderr).splitlines()
    assert any(str(folder / leaf) in line and ("64 MiB" in line or "4096 bytes" in line) for line in lines), lines


@pytest.mark.quick
def test_a_huge_registry_is_refused_and_kept(nodes):
    nodes.join("a-vm")
    make_huge(registry := nodes.home / "registry.json")
    done = limited(nodes, "list")
    assert (done.returncode, str(registry) in done.stderr, "64 MiB" in done.stderr) == (1, True, True)
    assert registry.stat().st_size == 2 << 30


def test_huge_caches_and_records_are_ignored(nodes):
    (nodes.base / ".cache").mkdir()
    (nodes.config / "sotbus").mkdir(parents=True)
    (nodes.config / "sotbus/config.toml").write_text("extra_plugins = ['tmux']\n[comm]\nlock_wait_s = 5\n")
    nodes.serve()
    assert nodes.command("join", "--name", "a-vm").returncode == 0
    assert nodes.command("send", "@a-vm", "still here").returncode == 0
    derived = [*nodes.base.glob(".cache/sotbus/*"), *nodes.home.glob("state/state-folder.*")]
    derived += nodes.home.glob("state/sessions/vm/current/*.json")
    assert len(derived) >= 3
    for path in derived:
        make_huge(path)
    assert "still here" in limited(nodes, "poll").stdout
