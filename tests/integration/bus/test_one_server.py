"""A mailbox has one server among real processes, and a service is ``up`` only while it serves."""

import json
import subprocess
import sys
from contextlib import ExitStack, suppress

import psutil
import pytest
from support.federation import Federation
from support.world import WAIT_S, until

pytestmark = [pytest.mark.slow, pytest.mark.never_rerun]

NOTEBOOK = """
import asyncio, os, sys, time
from sotbus.aio import open_bus
from sotbus.errors import SotbusError

async def main():
    bus = await open_bus(*sys.argv[1:])
    while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
        answer = "done"
        if command == "serve":
            task = asyncio.create_task(bus.serve(lambda request: str(os.getpid())))
        elif command == "fork" and (answer := os.fork()) == 0:
            time.sleep(600)
        elif command in ("cancel", "wait"):
            if command == "cancel":
                task.cancel()
            [error] = await asyncio.gather(task, return_exceptions=True)
            answer = f"{getattr(error, 'code', '')}: {error}"
        print(answer, flush=True)

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("servers"), stack)
        desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
        federation.link(desk, rig, same_user=True)
        federation.start()
        yield desk, rig


class Notebook:
    """A process with an open bus, which takes the commands ``serve``, ``cancel``, ``wait`` and ``fork``."""

    def __init__(self, process):
        self.process = process
        self.pid = str(process.pid)

    def run(self, command):
        print(command, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()


@pytest.fixture
def notebook(sites, tmp_path):
    _, rig = sites
    script = tmp_path / "notebook.py"
    script.write_text(NOTEBOOK)
    with ExitStack() as stack:

        def start(*name, launcher=(), **environ):
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            command = [*launcher, sys.executable, script, *name]
            process = subprocess.Popen(command, env=rig.environ() | environ, cwd=rig.base, **pipes)
            stack.enter_context(process)
            stack.callback(process.kill)
            started = Notebook(process)
            assert started.run("nothing") == "done"
            return started

        yield start


def ask(site, name):
    return site.command("ask", "--body", "--wait", f"{WAIT_S:g}s", f"{name}@rig", "pid").stdout.strip()


@pytest.mark.parametrize("shared", ["terminal", "registered"])
def test_another_process_is_refused_until_the_server_is_killed(sites, notebook, tmp_path, shared):
    _, rig = sites
    if shared == "terminal":
        environ = {"SOT_COMM_SELF_FILE": str(tmp_path / "self.txt")}
        join = [*rig.node_program, "join", "--name", shared]
        subprocess.run(join, env=rig.environ() | environ, cwd=rig.base, check=True, capture_output=True)
        first, second = notebook(**environ), notebook(**environ)
    else:
        register = [*rig.node_program, "service", "register", shared]
        subprocess.run(register, env=rig.environ(), cwd=rig.base, check=True, capture_output=True)
        first, second = notebook("one", SOTBUS_SERVICE=shared), notebook("two", SOTBUS_SERVICE=shared)
    first.run("serve")
    assert ask(rig, shared) == first.pid
    second.run("serve")
    refusal = second.run("wait")
    assert refusal.startswith(f"conflict: {shared} is already being served by pid {first.pid} on rig (")
    assert "notebook.py" in refusal
    assert ask(rig, shared) == first.pid

    child = psutil.Process(int(first.run("fork")))
    try:
        first.process.kill()
        until(lambda: psutil.Process(first.process.pid).status() == psutil.STATUS_ZOMBIE)
        second.run("serve")
        assert ask(rig, shared) == second.pid
    finally:
        with suppress(psutil.NoSuchProcess):
            child.kill()


def states(site, name):
    """Return the states that ``recipients`` and ``top`` show."""
    rows = map(json.loads, site.command("recipients", "--json", "--name", name).stdout.splitlines())
    sessions = json.loads(site.command("top", "--json").stdout)["sessions"]
    in_top = [row["state"] for row in sessions if name in (row.get("handle"), row.get("label"))]
    return [row["state"] for row in rows if row["kind"] != "instance"] + in_top


@pytest.mark.parametrize("name", ["marked", "guard"])
def test_every_box_shows_a_service_as_down_while_its_program_does_not_serve(sites, notebook, name):
    _, rig = sites

    def check(state):
        for site in sites:
            until(lambda site=site: states(site, name) == [state, state])
            sent = site.command("send", "--from", "cron", f"{name}@rig", "pid")
            assert (sent.returncode, "is down" in sent.stderr) == (0, state == "down")
        assert [name, state] in map(str.split, rig.command("service").stdout.splitlines())

    if name == "guard":
        program = notebook("program", launcher=[*rig.node_program, "service", "run", name, "--"])
    else:
        program = notebook(name)
    program.run("serve")
    check("up")
    program.run("cancel")
    check("down")
    program.run("serve")
    check("up")
    if name == "marked":
        program.process.kill()
        program.process.wait()
        notebook(name)
        check("down")
