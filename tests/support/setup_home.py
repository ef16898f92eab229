"""A scratch home for ``sotbus setup``, with real nodes and stand-ins for the agents."""

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from sotbus.client.session.client import Client
from sotbus.comm import Box
from sotbus.machine import system
from sotbus.plugin.assembly import assemble
from support import fork_server, patience
from support.config_files import load_config
from support.home_processes import kill_processes_with_home, processes_with_home
from support.keeper import is_keeper, kill_keeper
from support.system import pidfd_open
from support.world import WAIT_S

UNIT = f".config/systemd/user/sotbus-{os.uname().nodename}.service"

SYSTEMCTL = """\
#!/bin/sh
echo "$*" >> "$HOME/systemctl"
case $2 in
show) echo "/etc/systemd/user $UNITS" ;;
restart) "$COMMAND" -m sotbus serve > /dev/null 2>&1 & ;;
esac
"""


class SetupHome:
    def __init__(self, path, runtime):
        self.path = path
        self.python = sys.executable
        self.bin = path / "bin"
        self.config = path / ".config/sotbus/vm.toml"
        self.record = path / ".config/sotbus/vm.setup.json"
        self.state = path / ".local/state/sotbus"
        self.environ = {
            "HOME": str(path),
            "PATH": str(self.bin),
            "XDG_CONFIG_HOME": str(path / ".config"),
            "XDG_RUNTIME_DIR": runtime,
            "SOT_COMM_HOME": str(path / "comm"),
            "SOT_SELF_HOST": "vm",
            "SOT_COMM_SELF_FILE": str(path / "self"),
            **patience.inherited(),
        }

    def run(self, *words, status=0, stdin=subprocess.DEVNULL, **environ):
        """The command's output and errors."""
        done = fork_server.run(
            [self.python, "-m", "sotbus", *words],
            env=self.environ | environ,
            cwd=self.path,
            stdin=stdin,
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert status in (None, done.returncode), done
        return done.stdout + done.stderr

    def write(self, name, text):
        path = self.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def client(self, config=None, **more):
        environ = self.environ | more
        return assemble(Box.here(environ), environ, load_config(Path(config or self.config)), print, Client)

    def check(self, name):
        """One result of a doctor run that finds a fault."""
        return next(one for one in json.loads(self.run("doctor", "--json", status=1)) if one["name"] == name)

    def nodes(self):
        """The processes with this home, except keepers; between commands these are its nodes."""
        return [pid for pid in self.processes() if not is_keeper(pid)]

    def keepers(self):
        """The shells that start a killed node again."""
        return [pid for pid in self.processes() if is_keeper(pid)]

    def processes(self):
        return list(processes_with_home(self.path))

    def kill(self, pid, with_keeper=True):
        """Kill a node, and wait for its last thread. It leaves ``nodes`` earlier, while its sockets are still open."""
        if with_keeper:
            kill_keeper(pid)
        with open(pidfd_open(pid), "rb") as exited:
            os.kill(pid, signal.SIGKILL)
            assert select.select([exited], [], [], WAIT_S)[0]


@contextmanager
def setup_home(tmp_path, name="a 'b\" $(c) %h é"):
    path = tmp_path / name
    path.mkdir(parents=True)
    system.allow_node(True, home=str(path))
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as runtime:  # socket paths must be short
        home = SetupHome(path, runtime)
        try:
            yield home
        finally:
            kill_processes_with_home(path)
