"""A scratch machine whose installation of sotbus can be replaced while its sessions and its node keep running."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from compat.installation import Installation
from compat.releases import WORKING_TREE
from support.world import WAIT_S, World

SHELL = """\
import json, subprocess, sys
for line in sys.stdin:
    request = json.loads(line)
    if request.pop("background", False):
        subprocess.Popen(**request, shell=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        continue
    done = subprocess.run(**request, shell=True, capture_output=True, text=True)
    print(json.dumps([done.returncode, done.stdout, done.stderr]), flush=True)
"""

SHOUTER = """\
import sotbus
with sotbus.sync.open_bus("shouter") as bus:
    bus.serve(lambda request: request.text.upper())
"""
"""A service."""

CONVERSATION_VARIABLES = {"claude": "CLAUDE_CODE_SESSION_ID", "codex": "CODEX_THREAD_ID"}


class Machine(ExitStack):
    """Leaving the context ends every process that was started on the machine."""

    def __init__(self, base, version, host="vm"):
        super().__init__()
        self.base, self.node = base, None
        self.runtime = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="sc-")))  # socket paths are short
        self.bin = self.runtime / "bin"
        self.config = base / ".config" / "sotbus" / "config.toml"
        self.config.parent.mkdir(parents=True)
        own = {"XDG_RUNTIME_DIR": str(self.runtime), "SOT_SELF_HOST": host, "PATH": f"{self.bin}:{os.defpath}"}
        self.environ = World(base).environ(own)
        self.installation = Installation(self.runtime, self.environ)
        self.install(version)

    def registry(self):
        return json.loads((self.base / "comm" / "registry.json").read_text())["agents"]

    def add_program(self, name, text):
        (self.bin / name).write_text(text)
        (self.bin / name).chmod(0o755)

    def install(self, version):
        self.version = version
        self.installation.replace(version)

    def stop_node(self):
        """Stop the node that :meth:`serve` has started, if there is one."""
        if self.node:
            self.node.terminate()
            assert self.node.wait(WAIT_S) == 0
            self.node = None

    def upgrade(self):
        """Stop the node, and install the working tree."""
        self.stop_node()
        self.install(WORKING_TREE)

    def state_file(self, name):
        """Return the path of a file in the node's state folder."""
        [path] = self.base.glob(f".local/state/**/{name}")
        return path

    def start(self, words, env=None, **options):
        """Start a session leader, as a terminal does."""
        env = self.environ | (env or {})
        process = subprocess.Popen(words, env=env, cwd=self.base, start_new_session=True, text=True, **options)
        self.enter_context(process)
        self.callback(kill, process)
        return process

    def serve(self, **options):
        path = self.runtime / "notify"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            notify.bind(str(path))
            notify.settimeout(WAIT_S)
            self.node = self.start(["sotbus", "serve"], {"NOTIFY_SOCKET": str(path)}, **options)
            while b"READY=1" not in notify.recv(4096):
                pass
        path.unlink()


def kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Session:
    """A process named ``program`` that runs commands, as a shell or a coding agent does.

    :param inside: another session whose process this one shares, as the conversations of Codex do.
    """

    def __init__(self, machine, folder, program="terminal", conversation="", inside=None, **env):
        self.machine, self.program, self.conversation = machine, program, conversation
        self.folder = machine.base / folder
        self.folder.mkdir(exist_ok=True)
        self.env = machine.environ | env | ({CONVERSATION_VARIABLES[program]: conversation} if conversation else {})
        link, script = machine.runtime / program, machine.runtime / "shell.py"
        if not script.exists():
            script.write_text(SHELL)
        if not link.exists():
            link.symlink_to(sys.executable)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = inside.process if inside else machine.start([link, script], **pipes)

    def begin(self, line, stdin="", env=None):
        """Start a shell command; :meth:`result` waits for it."""
        request = {"args": line, "input": stdin, "cwd": str(self.folder), "env": env or self.env, "timeout": WAIT_S}
        print(json.dumps(request), file=self.process.stdin, flush=True)

    def background(self, line):
        """Start a shell command as a child of the session's process, and let the session go on."""
        request = {"args": line, "cwd": str(self.folder), "env": self.env, "background": True}
        print(json.dumps(request), file=self.process.stdin, flush=True)

    def result(self):
        """The exit status, standard output and standard error."""
        return json.loads(self.process.stdout.readline())

    def output(self):
        status, out, errors = self.result()
        assert status == 0, out + errors
        return out

    def __call__(self, *words):
        """The output of a sotbus command, which must succeed."""
        self.begin(shlex.join(["sotbus", *words]))
        return self.output()

    def json(self, command, *words):
        return [json.loads(line) for line in self(command, "--json", *words).splitlines()]

    def python(self, code, *words):
        """The output of a program, which runs with the installed sotbus and must succeed."""
        self.begin(shlex.join(["python-with-sotbus", code, *words]))
        return self.output()

    def begin_hook(self, line, **fields):
        given = {"session_id": self.conversation, "cwd": str(self.folder), **fields}
        self.begin(line, json.dumps(given), self.machine.environ if self.program == "codex" else None)

    def hook(self, event, **fields):
        self.begin_hook(f"sotbus hook {event} --harness {self.program}", **fields)
        return self.output()


@contextmanager
def admin(machine):
    """A terminal. The node that setup or link starts is no child of the test, so it is stopped by the command."""
    session = Session(machine, "admin")
    try:
        yield session
    finally:
        session.begin("sotbus node stop")
        session.result()
