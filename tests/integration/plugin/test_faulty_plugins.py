"""A real node with a third-party plugin that misbehaves: what the sender, the log and ``doctor`` say."""

import json
import signal
from contextlib import closing
from pathlib import Path

import pytest
from support import faulty_plugin
from support.distributions import lay_out
from support.node_world import NodeWorld
from support.world import until

from sotbus.config import peers_edit
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files

SOURCE = Path(faulty_plugin.__file__).read_text()


class Box(NodeWorld):
    """A box with the plugins ``audit`` and ``sock``, and a hub that never connects."""

    def __init__(self, base):
        super().__init__(base)
        self.site, self.ways = base / "site", self.runtime / "ways"
        self.ways.mkdir()
        lay_out(self.site, "faulty", "[sotbus]\nsock = faulty:link\naudit = faulty:local\n", faulty=SOURCE)
        (self.config / "sotbus").mkdir(parents=True)
        (self.config / "sotbus/vm.toml").write_text('plugins = ["audit", "filesystem", "sock"]\n')
        hub = Peer("u", "far", "", role="hub", via="sock", allow=("send",), view=False)
        peers_edit.put(shared_files, str(self.config / "sotbus/vm.peers.toml"), hub)
        self.join("a", "b")

    def environ(self, extra=None):
        return super().environ({"PYTHONPATH": str(self.site), "FAULTY": str(self.ways)} | dict(extra or {}))

    def let(self, method, way):
        (self.ways / "new").write_text(way)
        (self.ways / "new").rename(self.ways / method)

    def at(self, text):
        [number] = [number for number, line in enumerate(SOURCE.splitlines(), 1) if text in line]
        return f"{self.site}/faulty.py:{number}"

    def file(self, to):
        with self.wire() as wire:
            return wire.greet().ask("comm.file", {"from": "a", "to": to, "text": "hello"})

    def check(self, name="plugin-faults"):
        return next(check for check in json.loads(self.command("doctor", "--json").stdout) if check["name"] == name)

    def current(self):
        return {fault["method"]: fault["where"] for fault in self.state()["plugin_faults"] if fault["current"]}


@pytest.fixture
def box(tmp_path):
    with closing(Box(tmp_path)) as made:
        yield made


def test_faults_are_named_by_the_sender_the_log_and_doctor_until_they_stop(box):
    node, raises = box.serve(), box.at("# raises here")
    assert ("ok" in box.file("b"), "ok" in box.file("elsewhere"), box.state()["plugin_faults"]) == (True, False, [])
    for method, way in (("reaches", "raise"), ("statistics", "raise")):
        box.let(method, way)
    for _ in range(3):
        assert raises in box.file("elsewhere")["error"]
        assert box.file("b")["ok"]
    expected = {"reaches": raises, "statistics": raises}
    assert box.current() == expected
    found = box.check()
    assert found["status"] == "fault"
    assert all(words in found["text"] for words in ("'sock'", "bug in reaches", *expected.values()))
    until(lambda: len(node.events("plugin failed")) >= 2)
    assert sorted((event["plugin"], event["method"], event["where"]) for event in node.events("plugin failed")) == [
        ("sock", "reaches", raises),
        ("sock", "statistics", raises),
    ]
    for method in expected:
        box.let(method, "")
    assert ("ok" in box.file("b"), "ok" in box.file("elsewhere"), box.current()) == (True, False, {})
    found = box.check()
    assert (found["status"], bool(found["remedy"])) == ("ok", True)


@pytest.mark.slow
def test_serve_check_and_doctor_name_hooks_that_return_the_wrong_thing(box):
    box.let("sotbus_delivery", "wrong")
    box.let("sotbus_wake", "wrong")
    checked = box.command("serve", "--check")
    assert checked.returncode == 1
    assert "FAULT: plugin 'sock'" in checked.stdout
    assert "WARNING: plugin 'audit'" in checked.stdout
    assert "LinkDelivery(transport)" in box.check("node")["text"]
    assert "sotbus_wake returned" in box.check()["text"]
    assert box.begin().wait() == 1


@pytest.mark.slow
@pytest.mark.parametrize("hook", ["sotbus_pairing", "sotbus_settings"])
def test_a_broken_hook_is_blamed_instead_of_the_file_that_it_describes(box, hook):
    box.let(hook, "wrong")
    if hook == "sotbus_settings":
        (box.config / "sotbus/config.toml").write_text("[plugin.sock]\nport = 1\n")
    checked = box.command("serve", "--check")
    assert checked.returncode == 1
    assert f"{hook} returned" in checked.stdout
    assert "has no settings" not in checked.stdout + box.command("doctor").stdout


@pytest.mark.slow
def test_a_plugin_that_gives_its_peers_no_link_is_named_while_it_has_any(box):
    box.let("sotbus_delivery", "none")
    words = "its link to u.far is missing: sotbus_delivery returned None"
    assert words in box.command("serve", "--check").stdout
    assert words in box.check()["text"]
    node = box.serve()
    assert until(lambda: node.events("plugin failed"))[0]["plugin"] == "sock"
    assert words in box.check()["text"]
    (box.config / "sotbus/vm.peers.toml").write_text("")
    node.tell(signal.SIGHUP)
    until(lambda: not box.current())


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_the_sender_is_told_of_a_delivery_that_hangs_and_the_node_goes_on(box):
    (box.config / "sotbus/vm.peers.toml").unlink()  # without peers, a send has less time
    box.serve()
    box.let("deliver", "thread")
    sent = box.command("send", "--from", "ci", "b", "hello")
    assert sent.returncode == 1
    assert "plugin 'audit'" in sent.stdout
    assert "deliver timed out" in sent.stdout
    assert box.current() == {"deliver": box.at("async def deliver")}
    box.let("deliver", "")
    assert box.file("b")["ok"]
