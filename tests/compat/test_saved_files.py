"""The small files that a release has saved mean the same to the working tree."""

import json
import shutil
from unittest.mock import Mock

import pytest
from compat import surface
from compat.machine import Machine, Session, admin
from compat.releases import WORKING_TREE
from support.tools import require_module
from support.world import until
from support.zmq_ends import reserved

from sotbus.comm.folder import Folder
from sotbus.node.sessions.moves import Moves

pytestmark = pytest.mark.since("b5dc04f")

CONVERSATION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"

ON_A_MAC = """\
from sotbus.machine import macos
macos.machine_id = lambda: "0A1B2C3D-0000-4000-8000-00000000CAFE"
"""


def test_a_new_node_uses_the_supplement_and_the_saved_variables(machine, push_server):
    require_module("apprise", "apprise")
    machine.environ = {name: value for name, value in machine.environ.items() if not name.lower().endswith("_proxy")}
    machine.config.write_text('plugins = ["filesystem", "apprise"]\n')
    urls = machine.config.with_name("notify.urls")
    urls.touch(0o600)
    with reserved() as unused, admin(machine) as session:
        urls.write_text(f"{unused.replace('tcp', 'json')}/topic\n")  # so a notification arrives only through the proxy
        session.begin(f"http_proxy=http://{push_server.address} sotbus setup --yes --no-systemd")
        session.output()
        session("node", "stop")
        [supplement] = machine.config.parent.glob("*.supplement.toml")
        assert "inbox" in supplement.read_text()
        assert push_server.address in machine.config.with_name("vm.setup.env").read_text()

        machine.upgrade("new node")

        session("send", "--from", "ci", "human", "the build is red")
        session("notify")
        assert push_server.posts
        assert "the build is red" in session("human")


@pytest.mark.parametrize("finder", ["old node", "new node"])
def test_a_new_node_reports_the_work_that_an_old_one_lost(release, machine, finder):
    machine.config.write_text('[human]\ninbox = "human"\n')
    machine.serve()
    session = Session(machine, "admin")
    session("track", "--name", "train", "--to", "human", f"pid:{session.process.pid}")
    session("send", "--from", "ci", "human", "the build is red")
    machine.upgrade("no node", release)
    [database] = machine.base.glob(".local/state/**/node.db")
    shutil.rmtree(database.parent)
    if finder == "old node":
        machine.serve()
        assert database.with_name("lost-work.json").exists()

    machine.upgrade("new node")

    stalls = until(lambda: session.json("node")[0]["stalls"])
    assert "1 unfinished job (train), unread mail for human" in json.dumps(stalls)


def test_the_mark_of_a_moved_conversation_is_read(release, tmp_path):
    with Machine(tmp_path / "one", release, "one") as first, Machine(tmp_path / "two", release, "two") as second:
        second.environ["SOT_COMM_HOME"] = first.environ["SOT_COMM_HOME"]
        before = Session(first, "api", "claude", CONVERSATION)
        before.hook("start", source="startup")
        before.hook("end", reason="other")
        second.serve()
        after = Session(second, "api", "claude", CONVERSATION)
        after.hook("start", source="resume")
        until((first.base / "comm/state/sotbus-moved" / CONVERSATION).exists)
        node = after.json("node")[0]["node"]

    client = Mock(folder=Folder(first.environ["SOT_COMM_HOME"]))
    moves = Moves(client, instances=Mock(running=list), successors=Mock(), node="ann.one")
    moves.update()
    assert moves.nodes == {CONVERSATION: node}


def test_a_mac_keeps_its_saved_host_name(machine):
    session = Session(machine, "admin")
    surface.python(session, f"{ON_A_MAC}macos.keep_host_name('Anns-Mac.local')")
    machine.install(WORKING_TREE)
    assert surface.python(session, f"{ON_A_MAC}print(macos.kept_host_name())").strip() == "Anns-Mac.local"
