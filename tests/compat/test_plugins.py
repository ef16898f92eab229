"""Third-party plugins written for a release."""

import signal

import pytest
from compat.machine import Machine, Session
from compat.releases import WORKING_TREE
from support.distributions import lay_out
from support.doc_examples import write_files
from support.installed import install, run
from support.world import MACHINE, until

MINIMAL = """\
import pytest, trio
from sotbus.api import LinkDelivery, NotSentError, Screen, hookimpl
from sotbus.testing import FakeHarness, HarnessContract, HarnessExamples

class Pigeons:
    def reaches(self, node): return node == "bob.box"
    async def request(self, node, request, deadline_s): raise NotSentError("no pigeon")
    async def serve(self, inbound): await trio.sleep_forever()

class Tide:
    name, parkable = "tide", False
    def runs_in(self, argv): return argv == ["tide"]
    def is_free_prompt(self, screen): return FakeHarness().is_free_prompt(screen)

@hookimpl
def sotbus_delivery(box): return LinkDelivery(Pigeons())

@hookimpl
def sotbus_harness(): return Tide()

class TestTide(HarnessContract):
    @pytest.fixture
    def harness(self): return Tide()
    @pytest.fixture
    def examples(self): return HarnessExamples([["tide"]], [], [Screen(["> "], 0, 2, 80)], [Screen(["> x"], 0, 3, 80)])
"""
"""A transport and a harness with only the members of the first release."""


@pytest.fixture(scope="module")
def stranger(release, tmp_path_factory):
    target = tmp_path_factory.mktemp("plugin")
    install(release.source / "tests" / "stranger", target)
    return target


def test_the_third_party_plugin_passes_its_own_tests(release, stranger):
    done = run(stranger, "-m", "pytest", "-q", cwd=release.source / "tests" / "stranger")
    assert done.returncode == 0, done.stdout


def test_the_plugin_of_its_tutorial_passes_its_own_tests(release, tmp_path):
    source, target = tmp_path / "source", tmp_path / "installed"
    assert "tests/test_contract.py" in write_files((release.source / "docs/write-a-plugin.md").read_text(), source)
    install(source, target)
    done = run(target, "-m", "pytest", "-q", cwd=source)
    assert done.returncode == 0, done.stdout


def test_commands_and_the_node_keep_using_its_lock_manager(machine, stranger):
    machine.environ["PYTHONPATH"] = str(stranger)
    machine.config.write_text('plugins = ["filesystem", "stranger"]\n')
    (machine.base / "mountinfo").write_text("21 1 0:2 / / rw - tmpfs tmpfs rw\n")
    api, web = Session(machine, "api"), Session(machine, "web")
    api("join")
    web("join")
    machine.upgrade("no node")
    web("send", "@api-vm", "directly")
    machine.serve()
    web("send", "--id", "once", "@api-vm", "through the node")
    assert [message["msg"] for message in api.json("poll")] == ["directly", "through the node"]
    assert (machine.base / "comm/inbox-lock-manager").read_text().startswith(f"ofd@{MACHINE}")


def test_a_plugin_without_the_later_members_loads_reloads_and_passes_the_contract(tmp_path):
    target, log = tmp_path / "plugin", tmp_path / "log"
    lay_out(target, "minimal", "[sotbus]\nminimal = minimal\n", minimal=MINIMAL)
    with Machine(tmp_path, WORKING_TREE) as machine, log.open("w") as file:
        machine.environ["PYTHONPATH"] = str(target)
        machine.config.write_text('plugins = ["filesystem", "minimal"]\n')
        machine.serve(stderr=file)
        api = Session(machine, "api")
        api("recipients")
        api("keys", "trust", "bob.box", "0" * 39 + "1", "--address", "tcp://127.0.0.1:1")
        machine.node.send_signal(signal.SIGHUP)
        until(lambda: "reloaded" in log.read_text())
        assert [link["node"] for link in api.json("node")[0]["links"]] == ["bob.box"]
        assert "AttributeError" not in log.read_text()
    done = run(target, "-m", "pytest", "-q", "minimal.py", cwd=target)
    assert done.returncode == 0, done.stdout
