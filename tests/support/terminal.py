"""An interactive shell on a pseudo-terminal, at which a test types as a person would."""

from __future__ import annotations

import os
import select
import shlex
import subprocess
import sys
from collections.abc import Sequence

from support.agents import OWN
from support.node_world import NodeWorld
from support.tmux import kill_sessions
from support.world import until

BASH = ("bash", "--norc", "--noediting")

LOGIN = "import os, sys; os.login_tty(0); os.execvp(sys.argv[1], sys.argv[1:])"
"""A program that runs a command as the leader of the terminal on its standard input."""


class Terminal:
    """A new terminal on a box, with ``sotbus`` on its PATH. ``screen`` has the output since the last typed line."""

    def __init__(self, world: NodeWorld, shell: Sequence[str] = BASH, **environ: str) -> None:
        program = world.base / "typed-bin/sotbus"
        program.parent.mkdir(exist_ok=True)
        program.write_text(f'#!/bin/sh\nexec {shlex.join(OWN)} "$@"\n')
        program.chmod(0o755)
        environ = world.environ({"PS1": "", "SHELL": "/bin/bash", "COLUMNS": "1000", **environ})
        environ["PATH"] = f"{program.parent}:{environ['PATH']}"
        self.screen = ""
        self._keyboard, device = os.openpty()
        command = [sys.executable, "-c", LOGIN, *shell]
        self._process = subprocess.Popen(command, stdin=device, env=environ, cwd=world.base)
        os.close(device)

    def begin(self, line: str) -> None:
        """Type a line, and do not wait for its end."""
        self.screen = ""
        os.write(self._keyboard, f"echo BEG''UN; {line}; echo END''ED\n".encode())

    def finish(self) -> str:
        """Wait for the end of the typed line, and return its output."""
        until(lambda: self.shows("ENDED"))
        return self.screen.replace("\r", "").partition("BEGUN\n")[2].rpartition("ENDED")[0]

    def type(self, line: str) -> str:
        self.begin(line)
        return self.finish()

    def shows(self, text: str) -> bool:
        while select.select([self._keyboard], [], [], 0)[0]:
            self.screen += os.read(self._keyboard, 1 << 16).decode(errors="replace")
        return text in self.screen

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        until(lambda: not kill_sessions({self._process.pid}))
        os.close(self._keyboard)
