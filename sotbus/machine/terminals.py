"""Starting and stopping a program in a new tmux window, tmux session or terminal emulator."""

from __future__ import annotations

import marshal
import math
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import chain, count
from pathlib import Path

from sotbus.errors import SotbusError
from sotbus.machine import installation, launcher, system
from sotbus.machine.process_watch import send_signal
from sotbus.machine.processes import is_alive, start_ticks

END_S = 3.0
"""How long a program may take to exit after SIGHUP before it is killed, in seconds."""

OPEN_S = 20.0
"""How long a terminal may take to open, in seconds."""

REPORT_S = 1.0
"""How long a terminal may take to report the exit of its program, in seconds."""

POLL_S = 0.05
"""The pause between two checks of a condition, in seconds."""

IN_BACKGROUND = '("$@"; echo $? >"$0/status") </dev/null >"$0/output" 2>&1 &'
"""A shell script that runs a command detached, so that it does not count as part of the caller's session."""


def find_program(name: str, folder: str, environ: Mapping[str, str]) -> str:
    """Return the path of the program that a shell in ``folder`` would run for ``name``. *Errors*: SotbusError."""
    path = os.pathsep.join(os.path.join(folder, entry) for entry in os.get_exec_path(environ))
    found = shutil.which(os.path.join(folder, name) if "/" in name else name, path=path)
    if found is None:
        raise SotbusError(f"program {name} not found; nothing was started", hint="check PATH, or give the full path")
    return found


def attach_command(path: str, target: str) -> str:
    """Return the shell command that attaches to a session or pane of the tmux server whose socket is ``path``."""
    # The socket is named, because an interactive shell may have another $TMUX_TMPDIR than an ssh command.
    return shlex.join(["tmux", "-S", path, "attach", "-t", target])


def wait_until(condition: Callable[[], object], wait_s: float) -> bool:
    """Poll a condition for up to ``wait_s`` seconds, and return whether it became true."""
    deadline = time.monotonic() + wait_s
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)
    return True


class NewTerminal(ExitStack, ABC):
    """A newly opened terminal in which a program is started, used as a context manager.

    Its output is readable until the ``with`` block ends. The program keeps running after that.
    """

    pid = 0
    start = ""
    """The program's pid and its start time in clock ticks, both set by :meth:`open`."""

    tmux: tuple[str, ...] = ()
    """The arguments for :func:`attach_command`, once a terminal in tmux is open."""

    def open(self) -> None:
        """Open the terminal with a placeholder process, which waits until :meth:`run` gives it a program.

        *Errors*: SotbusError, OSError.
        """
        # TMPDIR may be too long for the path of a socket.
        self._scratch = Path(
            self.enter_context(
                tempfile.TemporaryDirectory(prefix="sotbus-spawn-", dir="/tmp", ignore_cleanup_errors=True)
            )
        )
        listener = self.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(str(self._scratch / "socket"))
        listener.listen()
        self._open([installation.python(), "-I", "-S", launcher.__file__, listener.getsockname()])

        def has_connected() -> bool:
            return bool(select.select([listener], [], [], 0)[0])

        wait_until(lambda: has_connected() or self.status(), OPEN_S)
        if not has_connected():
            raise SotbusError(
                f"the terminal did not open; nothing was started: {self.output() or 'no error output'}",
                hint="run this in tmux, or check [spawn] terminal in the config",
            )
        self._launcher = self.enter_context(listener.accept()[0])
        self.pid = int(self._launcher.recv(32) or 0)
        self.start = start_ticks(self.pid) or ""

    def run(self, program: str, command: Sequence[str], folder: str, environ: Mapping[str, str]) -> None:
        """Run a program in the terminal, replacing the placeholder process from :meth:`open`. *Errors*: OSError."""
        raw = os.fsencode
        variables = {raw(name): raw(value) for name, value in environ.items()}
        self._launcher.sendall(marshal.dumps((raw(folder), raw(program), list(map(raw, command)), variables)))

    def has_exited(self) -> bool:
        """Return whether the program has exited."""
        return not is_alive(self.pid, self.start)

    @abstractmethod
    def status(self) -> int | None:
        """Return the exit status that the terminal has reported, if any."""

    @abstractmethod
    def output(self) -> str:
        """Return the output so far."""

    @abstractmethod
    def _open(self, command: list[str]) -> None: ...


class TmuxWindow(NewTerminal):
    """A window of the tmux server that this process runs in."""

    hint = "check that $TMUX is current"

    def __init__(self, title: str, environ: Mapping[str, str] | None = None) -> None:
        super().__init__()
        self._title, self._environ = title, environ

    def _open(self, command: list[str]) -> None:
        self._pane = self._create(["-n", self._title, "--", *command])
        self._control("set-option", "-w", "remain-on-exit", "on")
        self.callback(self._release)

    def _create(self, window: list[str]) -> str:
        """Create the window with these arguments, and return its pane's ID."""
        pane, _, path = self._tmux("new-window", "-d", "-P", "-F", "#{pane_id} #{socket_path}", *window).partition(" ")
        self.tmux = (path, pane)
        return pane

    def _release(self) -> None:
        self._control("set-option", "-wu", "remain-on-exit")
        if self.has_exited():
            self._control("kill-pane")

    def status(self) -> int | None:
        if self.pid:
            self._control("run-shell", "true")  # tmux 3.3 can miss a pane's exit status until another child exits
        status, _, number = self._control("list-panes", "-F", "#{pane_dead_status},#{pane_dead_signal}").partition(",")
        if number.isdigit():
            return 128 + int(number)
        return int(status) if status.isdigit() else None

    def output(self) -> str:
        return self._control("capture-pane", "-p", "-J", "-S", "-").rsplit("Pane is dead", 1)[0].strip()

    def _control(self, command: str, *words: str) -> str:
        with suppress(SotbusError):  # the user may have closed the window
            return self._tmux(command, "-t", self._pane, *words)
        return ""

    def _tmux(self, *words: str, folder: str | None = None) -> str:
        try:
            done = subprocess.run(
                ["tmux", *words],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                errors="replace",
                cwd=folder,
                env=self._environ,
                timeout=OPEN_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise SotbusError(f"tmux cannot be run: {error}; nothing was started") from error
        if done.returncode != 0:
            raise SotbusError(f"tmux could not start the session: {done.stderr.strip()}", hint=self.hint)
        return done.stdout.strip()


class TmuxSession(TmuxWindow):
    """A detached session of the user's default tmux server, which is started if necessary. It needs no terminal.

    :param environ: the environment of a new server, which all its later windows inherit.
    """

    hint = "check that 'tmux new-session -d' works, or set [spawn] terminal in the config"

    def __init__(self, title: str, folder: str, environ: Mapping[str, str]) -> None:
        super().__init__(title, environ)
        self._folder = folder

    def _create(self, window: list[str]) -> str:
        taken: list[str] = []
        with suppress(SotbusError):  # no server runs yet
            taken = self._tmux("list-sessions", "-F", "#{session_name}").splitlines()
        base = f"sotbus-{self._title}".replace(".", "_")  # as tmux would
        name = next(name for name in chain([base], (f"{base}-{number}" for number in count(2))) if name not in taken)
        session = ("new-session", "-d", "-s", name, "-P", "-F", "#{pane_id} #{socket_path}")
        keep = (";", "set-option", "destroy-unattached", "off")  # whatever the user's tmux.conf says
        pane, _, path = self._tmux(*session, *window, *keep, folder=self._folder).partition(" ")
        if not pane.startswith("%"):  # tmux exits with status 0 if it cannot create its socket
            raise SotbusError("tmux could not start its server; nothing was started", hint=self.hint)
        self.tmux = (path, name)
        return pane


class TerminalProgram(NewTerminal):
    """A terminal emulator that accepts ``-e COMMAND``.

    The contents of its window cannot be read. So :meth:`status` and :meth:`output` return the exit status and output of
    the emulator process, not those of the command inside it.
    """

    def __init__(self, path: str, folder: str, environ: Mapping[str, str]) -> None:
        super().__init__()
        self._path, self._folder, self._environ = path, folder, environ

    def _open(self, command: list[str]) -> None:
        (self._scratch / "status").touch()
        (self._scratch / "output").touch()
        words = ["/bin/sh", "-c", IN_BACKGROUND, str(self._scratch), *system.NEW_SESSION, self._path, "-e", *command]
        subprocess.run(words, cwd=self._folder, env=self._environ, start_new_session=True, check=False)

    def status(self) -> int | None:
        text = (self._scratch / "status").read_text()
        return int(text) if text else None

    def output(self) -> str:
        return (self._scratch / "output").read_text(errors="replace").strip()


def end(pid: int, start: str) -> None:
    """Stop a program with SIGHUP, as a closing terminal does, then with SIGKILL if needed, and wait until it exits.

    A process that has reused the pid, and so has another start tick, is left alone. *Errors*: OSError.
    """
    if not is_alive(pid, start):
        return
    for number, wait_s in ((signal.SIGHUP, END_S), (signal.SIGKILL, math.inf)):
        send_signal(pid, start, number)
        if wait_until(lambda: not is_alive(pid, start), wait_s):
            return
