"""A reader who types a page's transcripts into terminals and a simulated Claude Code, on boxes with scratch homes."""

import fcntl
import getpass
import json
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import tempfile
import termios
import uuid
from contextlib import ExitStack
from pathlib import Path

from sotbus.machine import system
from support.agent_program import install_program
from support.doc_examples import check_output, transcript
from support.home_processes import kill_processes_with_home
from support.paths import SUPPORT
from support.scripts import python_script
from support.tools import require_tool
from support.world import WAIT_S

SOTBUS = """\
import os, sys
from sotbus.cli.main import main
from sotbus.machine import runtime_folder
os.environ["SOT_COMM_TEST_HOST"] = {host!r}
runtime_folder.RUN_USER = runtime_folder.TMP = {run!r}
sys.exit(main())
"""
"""The ``sotbus`` of a box. Even with no environment, it finds the box's node and never that of the person who tests."""

END = "--- exit status "


def as_alice(output):
    """Give output the user name and the home folder that the pages show."""
    output = re.sub(r"/tmp/box-\w+/home", "/home/alice", output)
    return re.sub(rf"\b{re.escape(getpass.getuser())}\.(?=\w)", "alice.", output)


class PageBox(ExitStack):
    """A box on which sotbus and Claude Code are installed. Its ``PATH`` has no systemd, Slurm or real agent."""

    def __init__(self, host):
        super().__init__()
        base = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="box-", dir="/tmp")))  # a short path
        self.home, runtime = base / "home", base / str(os.geteuid())
        self.bin = self.home / ".local/bin"
        runtime.mkdir(0o700)
        self.program("sotbus", python_script(SOTBUS.format(host=host, run=str(base))))
        self.program("python", f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"\n')
        install_program(self.bin, "claude")
        for name in ("sh", "sleep"):
            self.add_tool(name, "coreutils")
        system.allow_node(True, home=str(self.home))
        self.environ = {
            "HOME": str(self.home),
            "PATH": str(self.bin),
            "XDG_RUNTIME_DIR": str(runtime),
            "SOT_COMM_TEST_HOST": host,
            "PYTHONPATH": str(SUPPORT / "patient_site"),
        }
        self.callback(self._kill_processes)

    def add_tool(self, name, package):
        (self.bin / name).symlink_to(require_tool(name, package))

    def write(self, name, text):
        path = self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def program(self, name, text):
        self.write(f".local/bin/{name}", text).chmod(0o755)

    def _kill_processes(self):
        """Kill every process with this home: the node, and any job or hook that still runs."""
        kill_processes_with_home(self.home)


class PageTerminal:
    """An interactive shell in a terminal of its own, which ends with its box."""

    OPTIONS = ("-i",)

    def __init__(self, box, folder=".", program="sh", **environ):
        self.box, self.is_busy = box, False
        (box.home / folder).mkdir(exist_ok=True)
        terminal = os.openpty()
        for fd in terminal:
            box.callback(os.close, fd)
        self._input = os.ttyname(terminal[1])
        self._process = subprocess.Popen(
            [program, *self.OPTIONS],
            executable="/bin/sh",
            cwd=box.home / folder,
            env=box.environ | {"PS1": "", "PS2": ""} | environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(terminal[1], termios.TIOCSCTTY, 0),
        )
        box.enter_context(self._process)
        box.callback(os.killpg, self._process.pid, signal.SIGKILL)

    def start(self, line):
        self._process.stdin.write(f"{{ {line}\n}} <{self._input} 2>&1; echo {END}$?\n".encode())
        self._process.stdin.flush()
        self.is_busy = True

    def finish(self, status=0):
        """Wait for the command that was started, and return its output."""
        text = b""
        while END.encode() not in text or not text.endswith(b"\n"):
            assert select.select([self._process.stdout], [], [], 2 * WAIT_S)[0], text
            text += (more := os.read(self._process.stdout.fileno(), 65536))
            assert more, text
        output, _, ended = text.decode().rpartition(END)
        assert int(ended) == status, output
        self.is_busy = False
        return as_alice(output)

    def run(self, line, status=0):
        self.start(line)
        return self.finish(status)

    def later_output(self):
        return self.finish()


class PageAgent(PageTerminal):
    """A shell that sotbus takes for Claude Code, and that runs its hooks."""

    OPTIONS = ()

    def __init__(self, box, folder):
        self._conversation = str(uuid.uuid4())
        super().__init__(box, folder, "claude", CLAUDE_CODE_SESSION_ID=self._conversation)
        self._hook("start")

    def _hook(self, event, status=0):
        given = shlex.quote(json.dumps({"session_id": self._conversation}))
        return self.run(f"echo {given} | sotbus hook {event} --harness claude", status)

    def later_output(self):
        """Stay idle until the node wakes this agent, and return the wake's text."""
        return self._hook("wait", status=2)


class Reader:
    """The terminals and agents of a page, each opened when the page first uses it.

    :param shells: for each prompt on the page, a function that opens its shell.
    :param rewrite: adapts a command to the test, for example to answer its question.
    """

    def __init__(self, rewrite=lambda command: command, **shells):
        self._rewrite, self._openers, self._shells = rewrite, shells, {}
        self._last_id = ""

    def open(self, who):
        """Return the shell of a prompt."""
        if who not in self._shells:
            self._shells[who] = self._openers[who]()
        return self._shells[who]

    def follow(self, text):
        """Run the commands of the ``console`` blocks in a text, and check that they print what it shows."""
        steps = list(transcript(text))
        assert steps
        for step in steps:
            shell = self.open(step.who)
            command = re.sub(r"\b01\w+\.\.\.", self._last_id, self._rewrite(step.command))
            if command.startswith("sotbus ask "):  # its output is a later step
                shell.start(command)
                continue
            printed = shell.run(command) if command else shell.later_output()
            check_output(step, printed)
            self._last_id = [self._last_id, *re.findall(r", id (\w{26})\]", printed)][-1]
        assert not any(shell.is_busy for shell in self._shells.values())
