"""Harnesses of third parties, from ``sotbus setup`` to a parked conversation, through a real node."""

import json
import re
import shlex
import shutil
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.agents import Agent, U, V
from support.installed import install
from support.paths import ROOT, TESTS
from support.setup_home import setup_home
from support.world import until

from sotbus.wire.wording import READ_MAIL

MINIMAL = """\
from sotbus.api import hookimpl

class Tide:
    name, parkable = "tide", True

    def runs_in(self, argv):
        return bool(argv) and argv[0].endswith("/tide")

    def conversation(self, environ, hook_input):
        return hook_input.get("chat") or environ.get("TIDE_CHAT")

@hookimpl
def sotbus_harness():
    return Tide()
"""
"""It has only members of the released protocol."""


class Machine:
    """A home with a plugin installed and named in the config, and its agent's program on the PATH."""

    def __init__(self, home, packages, plugin, program):
        self.home, self.program, self.agents = home, program, []
        home.environ["PYTHONPATH"] = str(packages)
        (home.path / ".cache").mkdir()
        home.write(home.config, f'plugins = ["filesystem", "{plugin}"]\n[box]\nmachine_id = "{"a" * 32}"\n')
        home.write(f"bin/{program}", "#!/bin/sh\necho 1.0\n").chmod(0o755)
        self.printed = home.run("setup", "--yes")
        home.run("join", "--name", "person")

    def start(self):
        environ = {name: value for name, value in self.home.environ.items() if name != "SOT_COMM_SELF_FILE"}
        environ["PYTHONPATH"] += f":{TESTS}"
        world = SimpleNamespace(
            base=self.home.path, runtime=Path(environ["XDG_RUNTIME_DIR"]), environ=lambda _: environ
        )
        self.agents.append(Agent(world, self.program, "project"))
        return self.agents[-1]

    def hook_command(self, event):
        return json.loads((self.home.path / f".{self.program}/hooks.json").read_text())[event]

    def fire(self, agent, event, given):
        status, out, errors = agent.command("/bin/sh", "-c", self.hook_command(event), stdin=json.dumps(given))
        assert (status, errors) == (0, "")
        return out

    def watch(self, agent, given):
        """Start the installed watcher; return a function that gives its output and exit status so far."""
        result = self.home.write("woken", "")
        watcher = f"echo {shlex.quote(json.dumps(given))} | {self.hook_command('idle')}; echo status $?"
        agent.leave_command(self.home.path / "ended", result, "/bin/sh", "-c", watcher)
        return result.read_text

    def send(self, to, text, status=0):
        return self.home.run("send", to, text, status=status)


def sotbus(agent, *words, status=0, **environ):
    done = agent.command("/bin/sh", "-c", shlex.join([sys.executable, "-m", "sotbus", *words]), **environ)
    assert done[0] == status, done
    return done[1] + done[2]


def distribution(folder, source):
    """A folder with the module as the installed plugin ``tide``."""
    metadata = folder / "tide-1.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: tide\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[sotbus]\ntide = tide_plugin\n")
    (folder / "tide_plugin.py").write_text(source)
    return folder


@pytest.fixture
def machine(tmp_path):
    made = []
    with setup_home(tmp_path) as home:
        yield lambda *arguments: made.append(Machine(home, *arguments)) or made[-1]
        for agent in (agent for one in made for agent in one.agents):
            agent.end()


@pytest.mark.slow
def test_a_third_party_harness_is_installed_recognised_woken_and_parked(machine, tmp_path):
    shutil.copytree(TESTS / "stranger", tmp_path / "source", ignore=shutil.ignore_patterns("__pycache__"))
    install(tmp_path / "source", tmp_path / "packages")
    box = machine(tmp_path / "packages", "stranger", "skiff")
    assert re.search(r"skiff +plugin installed", box.printed)
    agent = box.start()
    first, second = ({"chat": {"id": one}, "workspace": str(agent.folder)} for one in ("chat-1", "chat-2"))
    box.fire(agent, "chat.open", first)
    box.fire(agent, "chat.open", second)

    for chat in ("chat-1", "chat-2"):
        sotbus(agent, "send", "person", f"from {chat}", SKIFF_CHAT=chat)
    senders = re.findall(r"\[(\S+) · (\S+)@\S+\] from chat-", box.home.run("poll"))
    assert [handle for handle, _ in senders] == ["project-vm", "project-vm-2"]
    (_, first_id), (_, second_id) = senders
    assert "does not identify its conversation" in sotbus(agent, "poll", status=1)

    woken = box.watch(agent, second)
    box.send(second_id, "wake up")
    until(lambda: woken() == "[sot-comm] you have mail: it is from person; call the tool mail_read\nstatus 2\n")
    assert "wake up" not in sotbus(agent, "poll", SKIFF_CHAT="chat-1")
    assert "continue_with" in box.fire(agent, "turn.done", second)
    assert "wake up" in sotbus(agent, "poll", SKIFF_CHAT="chat-2")

    box.fire(agent, "chat.close", first)
    assert box.send(first_id, "for later").lstrip().startswith("queued")
    agent.end()
    agent = box.start()
    box.fire(agent, "chat.open", first)
    assert "for later" in sotbus(agent, "poll", SKIFF_CHAT="chat-1")

    assert "Skiff:\n  version     1.0\n  hooks       installed" in box.home.run("hooks", "status", "skiff")
    box.home.run("setup", "--remove", "--yes")
    assert not list((box.home.path / ".skiff").iterdir())


def test_the_documented_example_works_and_commands_do_not_import_it(machine, tmp_path):
    section = (ROOT / "docs/plugins.md").read_text().partition("### sotbus_harness()")[2]
    source = re.search(r"```python\n(.*?)```", section, re.DOTALL)[1]
    box = machine(distribution(tmp_path / "packages", source), "tide", "tide")
    agent = box.start()
    given = {"session_id": U, "cwd": str(agent.folder)}
    assert "You are project-vm" in json.loads(box.fire(agent, "opened", given))["text"]
    woken = box.watch(agent, given)
    box.send(U, "wake up")
    until(lambda: woken().endswith(f"{READ_MAIL}\nstatus 2\n"))
    imports = sotbus(agent, "send", "@person", "hello", TIDE_CHAT=U, PYTHONPROFILEIMPORTTIME="1")
    assert "filed" in imports
    assert "tide_plugin" not in imports
    agent.end()
    assert box.send(U, "for later").lstrip().startswith("queued")


@pytest.mark.slow
def test_a_harness_with_only_the_released_members_is_asked_and_an_edit_takes_effect(machine, tmp_path):
    packages = distribution(tmp_path / "packages", MINIMAL)
    box = machine(packages, "tide", "tide")
    agent = box.start()
    agent.command(sys.executable, "-m", "sotbus", "hook", "start", "--harness", "tide", stdin=json.dumps({"chat": V}))
    assert V in sotbus(agent, "whoami", TIDE_CHAT=V)
    (packages / "tide_plugin.py").write_text(
        MINIMAL.replace("    def runs_in", "    one_process_each = False\n\n    def runs_in")
    )
    assert "does not identify its conversation" in sotbus(agent, "poll", status=1)
    agent.end()
    assert box.send(V, "for later").lstrip().startswith("queued")
