"""The machine of one scenario: a new home folder, ``sotbus setup``, and a user who has joined as ``person``."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import sysconfig
import venv
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from harness.agents import unique
from harness.programs import bin_folders
from harness.terminal import BOUND_S, Terminal, wait_until
from support.keeper import kill_keeper
from support.scripts import SOTBUS_MAIN


class Box:
    def __init__(self, home, model):
        self.home, self.model = home, model
        self.terminals, self.others = [], []
        self.claimed = {}
        """The agents that have joined, by ID."""
        self.hooks_reviewed = False
        self.node_name = None
        self.state = home.path / ".local/state/sotbus"
        path = os.pathsep.join((str(Path(sys.executable).parent), str(home.programs / ".bin"), os.environ["PATH"]))
        self.environ = home.environ(os.environ) | {"PATH": path}
        self.person = {"SOT_COMM_SELF_FILE": str(home.path / "person")}

    def another(self, host):
        """A second box with its own home, host name and node. It is not set up yet."""
        runtime = self.home.path / f"{host}-runtime"
        runtime.mkdir(mode=0o700)
        other = Box(replace(self.home, path=self.home.path / host), self.model)
        other.environ |= {"SOT_SELF_HOST": host, "XDG_RUNTIME_DIR": str(runtime)}
        self.others.append(other)
        return other

    def hide_default_agents(self):
        """Take Claude Code and Codex off the PATH."""
        folders = self.environ["PATH"].split(os.pathsep)
        folders.remove(str(self.home.programs / ".bin"))
        self.environ["PATH"] = os.pathsep.join(folders)

    def set_up(self, extended=(), own_command=False, kinds=()):
        assert os.geteuid() != 0
        self.home.make()
        self.home.link_codex_daemon()
        for kind in kinds:
            kind.configure(self.home)
        for kind in extended:
            kind.prepare(self.home)
            first, *rest = self.environ["PATH"].split(os.pathsep)
            path = (first, *map(str, bin_folders(self.home.programs.parent, kind.NAME)), *rest)
            self.environ |= {**kind.ENVIRON, "PATH": os.pathsep.join(path)}
        if own_command:
            self._install_own_command()
        # Codex runs commands in a login shell.
        (self.home.path / ".profile").write_text(f"PATH={shlex.quote(self.environ['PATH'])}\n")
        self.run("sotbus", "setup", "--yes")
        self.node_name = self.json("node")["node"]
        self.sotbus("join", "--name", "person")

    def _install_own_command(self):
        """A virtual environment whose packages are the developer's, so that setup installs its script's path."""
        folder = self.home.path / "venv"
        venv.create(folder, symlinks=True)
        (packages,) = folder.glob("lib/*/site-packages")
        (packages / "outer.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
        self._command = folder / "bin/sotbus"
        self._command.write_text(f"#!{folder}/bin/python\n{SOTBUS_MAIN}")
        self._command.chmod(0o755)
        self.environ["PATH"] = f"{folder}/bin{os.pathsep}{self.environ['PATH']}"

    def replace_command(self, script):
        """Replace the ``sotbus`` that the hooks run by a shell script; None deletes it."""
        self._command.unlink(missing_ok=True)
        if script:
            self._command.write_text(f"#!/bin/sh\n{script}\n")
            self._command.chmod(0o755)

    def run(self, *command, status=0, environ=None):
        """Run a command in the project folder and check its exit status, unless `status` is None."""
        done = subprocess.run(
            command,
            env=self.environ | (environ or {}),
            cwd=self.home.project,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=BOUND_S,
        )
        if "--json" not in command or done.returncode:  # JSON queries are polled, and would flood the transcript
            print(f"$ {shlex.join(map(str, command))}\n{done.stdout}{done.stderr}", end="")
        assert status in (None, done.returncode), f"exit status {done.returncode}"
        return done

    def sotbus(self, *arguments, status=0):
        """Run sotbus as ``person`` and return its output."""
        return self.run("sotbus", *arguments, status=status, environ=self.person).stdout

    def json(self, command, *arguments):
        return json.loads(self.sotbus(command, "--json", *arguments))

    def send(self, target, outcome=("delivered", "filed"), start="mail"):
        """Send a unique text, check the outcome, and return the text."""
        text = unique(start)
        assert self.sotbus("send", target, text).lstrip().startswith(outcome)
        return text

    def send_plain(self, handle):
        """Send a unique text as plain mail, and return the text."""
        text = unique("mail")
        assert "filed" in self.sotbus("comm", "send", f"@{handle}", text)
        return text

    def diagnosis(self, name):
        """One check of ``sotbus doctor``."""
        checks = json.loads(self.sotbus("doctor", "--json", status=None))
        return next(check for check in checks if check["name"] == name)

    def wakes(self):
        return sum(self.json("node")["woken"].values())

    def live_handles(self):
        return {entry["handle"] for entry in self.json("list") if entry["live"]} - {"person"}

    def recipient(self, conversation):
        listed = map(json.loads, self.sotbus("recipients", "--json").splitlines())
        return next((entry for entry in listed if entry["address"].startswith(f"{conversation}@")), {})

    def overview(self, agent):
        """An agent's row in ``sotbus top``."""
        return next(row for row in self.json("top")["sessions"] if row["id"] == agent.id)

    def handle_of(self, conversation):
        """The handle of a live conversation, or None."""
        entry = self.recipient(conversation)
        return entry["label"] if entry.get("live") and entry["label"] in self.live_handles() else None

    def terminal(self, *command, environ=None, in_tmux=False):
        """Run a program in a new terminal. Unless `in_tmux` is set, it sees a terminal without a pane."""
        prefix = () if in_tmux else ("env", "-u", "TMUX", "-u", "TMUX_PANE")
        socket = self.home.path / f"tmux-{len(self.terminals)}"
        print(f"{socket.name}$ {shlex.join(command)}")
        self.terminals.append(Terminal(socket, (*prefix, *command), self.home.project, self.environ | (environ or {})))
        return self.terminals[-1]

    def launch(self, kind, *arguments, **options):
        """Start an agent and wait for its prompt."""
        agent = kind(self, self.terminal(kind.PROGRAM, *arguments, **options))
        agent.expect_ready()
        return agent

    def start(self, kind, *arguments, **options):
        """Start an agent and wait until it has joined."""
        agent = self.launch(kind, *arguments, **options)
        agent.expect_joined()
        return agent

    @property
    def config(self):
        (path,) = (path for path in (self.home.path / ".config/sotbus").glob("*.toml") if "." not in path.stem)
        return path

    def reconfigure(self, text):
        self.config.write_text(f"{text}\n[node]\nautostart = true\n")
        self.sotbus("node", "restart")

    def kill_node(self):
        pid = self.json("node")["pid"]
        kill_keeper(pid)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not os.path.exists(f"/proc/{pid}"), "the node exits")

    def expect_autostart(self):
        """Wait for a second start in the log. Asking with a command could itself start the node."""
        log = self.state / "node.log"
        wait_until(lambda: log.read_text().count('"event":"started"') == 2, "a hook starts the node")

    @contextmanager
    def node_down(self):
        """Stop the node, which also suspends autostart. Start it again afterwards."""
        self.sotbus("node", "stop")
        yield
        self.sotbus("node", status=1)
        self.sotbus("node", "restart")

    def dump(self):
        """Print the screens and logs, to diagnose a failure."""
        for terminal in self.terminals:
            print(f"--- {terminal}", re.sub(r"\s*\n", "\n", terminal.screen()), sep="\n")
        for path in (*self.home.path.glob(".sot-comm/state/*.log"), *self.state.glob("*.log")):
            print(f"--- {path}", *path.read_text().splitlines()[-20:], sep="\n")
        for command in ("node", "recipients"):
            self.sotbus(command, status=None)
        for other in self.others:
            if other.node_name:
                other.dump()
