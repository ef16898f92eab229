"""Which plugin's code makes each append, and under whose lock: in commands and in the node, on each kind of mount."""

import json

import pytest
from support.distributions import lay_out
from support.paths import ROOT
from support.world import EXT4, NFS4_MOUNT

pytestmark = pytest.mark.never_rerun

WITNESS = """
import json, os, sys
from sotbus.api import Inbox, hookimpl

returned = []
write = Inbox.write

def note_results(caller_class):
    call = caller_class.__call__
    def noted(self, **arguments):
        result = call(self, **arguments)
        returned.extend(result if isinstance(result, list) else [result])
        return result
    caller_class.__call__ = noted

def note_write(inbox, fd, length, data, *rest):
    frame = sys._getframe()
    while not frame.f_globals["__name__"].startswith("sotbus_"):
        frame = frame.f_back
    manager = getattr(inbox.manager, "inner", None)
    seen = {
        "text": json.loads(data)["msg"],
        "code": frame.f_globals["__name__"] if frame.f_locals["self"] in returned else "not from pluggy",
        "lock": inbox.manager.plugin.split("'")[1] if manager and manager in returned else inbox.manager.identity,
    }
    with open(os.environ["WITNESS"], "a") as file:
        print(json.dumps(seen), file=file)
    write(inbox, fd, length, data, *rest)

@hookimpl
def sotbus_file_systems():
    return []

from sotbus.plugin.manager import Plugins
probe = Plugins.load(["filesystem"], print)
for kind in {type(probe._caller(hook, "filesystem")) for hook in ("sotbus_delivery", "sotbus_lock_manager")}:
    note_results(kind)
Inbox.write = note_write
"""

POINTS = "[sotbus]\narchive = archive\n[sotbus.lock_managers]\nwitness = witness\n"
ARCHIVE = (ROOT / "examples/plugin/sotbus_flag/archive.py").read_text()

DISK, FENCED = "sotbus_filesystem.delivery", "sotbus_nfs.delivery"
FALLBACK = "none@0123456789abcdef0123456789abcdef"


def prepare(nodes, mount, config):
    """Put the comm folder on a mount, and return the environment with the witness."""
    nodes.mountinfo.write_text(f"{EXT4}22 21 0:50 / {nodes.home} rw - {mount}\n")
    lay_out(nodes.base / "site", "audit", POINTS, witness=WITNESS, archive=ARCHIVE)
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text(f'extra_plugins = ["witness"]\n{config}\n')
    environ = {"PYTHONPATH": str(nodes.base / "site"), "WITNESS": str(nodes.base / "witness")}
    for name in ("a", "b"):
        assert nodes.sotbus(name, "join", "--name", name, env=environ).returncode == 0
    return environ


def send(nodes, environ, *words):
    done = nodes.sotbus("a", *words, env=environ)
    assert done.returncode == 0, done.stdout + done.stderr


def witnessed(nodes):
    rows = map(json.loads, (nodes.base / "witness").read_text().splitlines())
    return {row["text"]: (row["code"], row["lock"]) for row in rows}


@pytest.mark.parametrize(
    ("mount", "config", "code", "lock"),
    [
        pytest.param("ext4 /dev/vdb rw", "", DISK, "filesystem", id="disk", marks=pytest.mark.quick),
        pytest.param(NFS4_MOUNT, "", FENCED, "nfs", id="nfs"),
        pytest.param("tmpfs tmpfs rw", "", DISK, FALLBACK, id="unspecified"),
        pytest.param("gpfs home rw", 'comm.shared_locks = "gpfs home"', FENCED, "shared gpfs home", id="declared"),
        pytest.param("ext4 /dev/vdb rw", "plugins = []", DISK, FALLBACK, id="no plugins"),
    ],
)
def test_a_plugins_delivery_makes_each_append(nodes, mount, config, code, lock):
    environ = prepare(nodes, mount, config)
    send(nodes, environ, "comm", "send", "@b", "without a node")
    nodes.serve(env=environ)
    send(nodes, environ, "comm", "send", "@b", "beside the node")
    send(nodes, environ, "send", "b", "through the node")
    send(nodes, environ, "send", "human", "to the state folder")
    assert witnessed(nodes) == {
        "without a node": (code, lock),
        "beside the node": (code, lock),
        "through the node": (code, lock),
        "to the state folder": (DISK, "local state folder"),
    }


@pytest.mark.parametrize(
    ("mount", "config", "code"),
    [
        ("ext4 /dev/vdb rw", "", DISK),
        (NFS4_MOUNT, "", FENCED),
        ("gpfs home rw", 'comm.shared_locks = "gpfs home"', FENCED),
    ],
    ids=["disk", "nfs", "declared"],
)
def test_a_wrapper_sees_mail_with_and_without_a_node_and_the_mounts_plugin_appends(nodes, mount, config, code):
    environ = prepare(nodes, mount, f'plugins = ["archive", "filesystem", "nfs"]\n{config}')
    send(nodes, environ, "comm", "send", "@b", "without a node")
    nodes.serve(env=environ)
    send(nodes, environ, "send", "b", "through the node")
    archived = [json.loads(line)[2] for line in (nodes.home / "archive.jsonl").read_text().splitlines()]
    assert archived == [line["msg"] for line in nodes.lines("b")] == ["without a node", "through the node"]
    assert {seen[0] for seen in witnessed(nodes).values()} == {code}


BROKEN = """
from sotbus.api import hookimpl

@hookimpl
def sotbus_lock_manager():
    raise KeyError("a bug")

sotbus_delivery = hookimpl(lambda: 1 / 0)
"""


def test_a_command_names_each_failing_hook_once_and_files_its_message(nodes):
    lay_out(nodes.base / "site", "broken", "[sotbus]\nbroken = broken\n", broken=BROKEN)
    environ = prepare(nodes, "ext4 /dev/vdb rw", 'plugins = ["broken", "filesystem"]')
    done = nodes.sotbus("a", "comm", "send", "@b", "hello", env=environ)
    assert (done.stderr.count("KeyError"), done.stderr.count("ZeroDivisionError")) == (1, 1)
    assert [line["msg"] for line in nodes.lines("b")] == ["hello"]
