"""``sotbus.testing.private_bus``, beside a real node."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import psutil
import pytest
import trio
from support.agent_world import conversation
from support.setup_home import setup_home
from support.world import WAIT_S, until

import sotbus
from sotbus.errors import ConfigError, NeedsNode, Refused
from sotbus.machine.processes import is_alive, start_ticks
from sotbus.sync import open_bus
from sotbus.testing import private_bus

UNITTEST = """
import subprocess, sys, unittest
sys.modules["pytest"] = sys.modules["pytest_trio"] = None
import sotbus
from sotbus.testing import private_bus

class Test(unittest.IsolatedAsyncioTestCase):
    async def test_it(self):
        self.enterContext(private_bus())
        async with sotbus.aio.open_bus("stage") as stage, sotbus.aio.open_bus("client") as client:
            await client.send("stage", "one")
            sotbus.send("stage", "two")
            sotbus.send("human", "private")
            subprocess.run([sys.executable, "-m", "sotbus", "send", "--from", "ci", "stage", "three"], check=True)
            async with stage.poll() as messages:
                self.assertEqual([message.text for message in messages], ["one", "two", "three"])

unittest.main()
"""

KILLED = """
import os, sys
from sotbus.testing import private_bus

with private_bus() as bus:
    if not os.fork():
        sys.exit()  # a fork that leaves the block ends nothing
    os.wait()
    print(bus.root, flush=True)
    input()
"""

POOLS = """
import multiprocessing, os, sys
import psutil
import sotbus
from sotbus.sync import open_bus
from sotbus.testing import private_bus

context = multiprocessing.get_context("forkserver")

def send_from_new_pool(text):
    with context.Pool(1) as pool:
        pool.apply(sotbus.send, ("stage", text))

def unread(bus):
    with bus.poll() as messages:
        return [message.text for message in messages]

def count_servers():
    return sum("forkserver" in " ".join(child.cmdline()) for child in psutil.Process().children())

with open_bus("stage") as real:
    with context.Pool(1) as earlier:
        with private_bus(), open_bus("stage") as private:
            send_from_new_pool("inside")
            assert unread(private) == ["inside"]
            release = context.Event()
            survivor = context.Process(target=release.wait)
            survivor.start()
        send_from_new_pool("after")
        earlier.apply(sotbus.send, ("stage", "earlier"))
    assert unread(real) == ["after", "earlier"]

release.set()
survivor.join()
assert survivor.exitcode == 0
with private_bus():
    assert count_servers() == 0
"""


@pytest.mark.quick
def test_unchanged_code_uses_it_and_nothing_is_left():
    async def send(opener, name):
        async with opener(name) as bus:
            await bus.send("stage@rig", name)

    environ = dict(os.environ)
    children = set(psutil.Process().children())
    with private_bus(host="rig", settings="[limits]\nsender_per_min = 1") as private, open_bus("stage") as stage:
        trio.run(send, sotbus.open_bus, "trio")
        asyncio.run(send(sotbus.aio.open_bus, "asyncio"))
        sotbus.send("stage@rig", "script")
        with pytest.raises(Refused) as refused:
            sotbus.send("stage@rig", "too many")
        assert refused.value.code == "rate_limited"
        with stage.poll() as messages:
            assert [message.text for message in messages] == ["trio", "asyncio", "script"]
        assert all(map(os.path.exists, (private.comm_home, private.state, private.config, private.socket, private.log)))
    assert os.environ == environ
    assert set(psutil.Process().children()) <= children
    assert not os.path.exists(private.root)


def test_no_variable_leads_it_to_the_users_files_or_node(tmp_path):
    with setup_home(tmp_path) as home:
        home.run("setup", "--yes")
        status = json.loads(home.run("node", "--json"))
        home.kill(status["pid"])  # any use of this home would start it again
        long = tmp_path / ("t" * 150)
        long.mkdir()
        environ = home.environ | {
            "TMPDIR": str(long),
            "SOTBUS_CONFIG": str(home.config),
            "SOTBUS_SERVICE": "stage",
            "SOTBUS_JOB": "1a2b3c",
            "SOT_SOCKET": status["socket"],
            "SOT_RELAY_ENDPOINT": f"unix:{status['socket']}",
            "SOT_WORKSPACE_ID": "ws-1",
            "XDG_STATE_HOME": str(home.state.parent),
        }
        before = {path: path.lstat().st_mtime_ns for path in home.path.rglob("*")}
        subprocess.run([sys.executable, "-W", "error", "-c", UNITTEST], env=environ, check=True)
        assert {path: path.lstat().st_mtime_ns for path in home.path.rglob("*")} == before
        assert home.nodes() == []


@pytest.mark.slow_variants
@pytest.mark.parametrize("harness", ["codex", "claude"])
def test_it_works_inside_an_agents_session(desk, harness):
    session = getattr(desk, harness)(conversation(1))
    status, _, errors = session.agent.command(
        sys.executable, "-c", UNITTEST, **{session.variable: session.conversation}
    )
    assert status == 0, errors
    assert not desk.nodes.state()["filings"]


def test_overlapping_blocks_and_a_bus_that_outlives_its_own():
    environ = dict(os.environ)
    with ExitStack() as first, ExitStack() as rest:
        ended = first.enter_context(private_bus())
        late = rest.enter_context(open_bus("late"))
        rest.enter_context(private_bus())
        rest.enter_context(open_bus("laser"))
        first.close()
        with pytest.raises(NeedsNode):
            late.send("laser", "fire")
        assert sotbus.send("laser", "meant").outcome == "delivered"
    assert not os.path.exists(ended.root)
    assert os.environ == environ


@pytest.mark.slow
def test_new_workers_of_a_fork_server_use_the_current_bus_and_older_ones_go_on():
    with private_bus():  # the program's real bus
        subprocess.run([sys.executable, "-W", "error", "-c", POOLS], check=True, timeout=4 * WAIT_S)


@pytest.mark.never_rerun
def test_killed_tests_leave_no_node_and_no_folder():
    command = [sys.executable, "-c", KILLED]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, process_group=0) as tests:
        root = tests.stdout.readline().strip()
        [node] = psutil.Process(tests.pid).children()
        start = start_ticks(node.pid)
        assert os.path.exists(root)
        os.killpg(tests.pid, signal.SIGKILL)
        tests.wait(WAIT_S)
    until(lambda: not os.path.exists(root))  # first, since the node is a zombie for a moment while its thread execs
    until(lambda: not is_alive(node.pid, start))


@pytest.mark.parametrize(
    ("arguments", "error", "words"),
    [
        ({"host": "a/b"}, ConfigError, "slash"),
        ({"settings": "[limits]\nsender = 1"}, ConfigError, "sender"),
        ({"settings": 'node.state = "~/state"'}, ConfigError, "node.state"),
        ({"settings": 'plugins = ["absent"]'}, NeedsNode, "'absent' is not installed"),
    ],
)
def test_a_bad_argument_is_explained(arguments, error, words):
    environ = dict(os.environ)
    with pytest.raises(error, match=words), private_bus(**arguments):
        pass
    assert os.environ == environ
