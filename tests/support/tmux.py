"""End a test's tmux server together with everything that runs in its panes."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress

import psutil

from support.world import until


def end_server(socket):
    """Return when the server and the processes of its panes are dead, so that their files can be removed.

    ``tmux kill-server`` is not enough: it returns before the panes get SIGHUP, and they can ignore that signal.
    """
    command = ["tmux", "-S", str(socket), "display-message", "-p", "#{pid}"]
    pid = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    if not pid:
        return  # it was never started, or has exited with its last pane
    with suppress(psutil.NoSuchProcess):
        server = psutil.Process(int(pid))
        server.suspend()  # no new pane from here on
        leaders = {server.pid, *(pane.pid for pane in server.children())}
        until(lambda: not kill_sessions(leaders))


def kill_sessions(leaders):
    """Kill these processes and the members of their sessions (setsid(2)); return how many were still running."""
    running = 0
    for pid in psutil.pids():
        with suppress(psutil.NoSuchProcess, ProcessLookupError):
            if leaders & {pid, os.getsid(pid)} and (process := psutil.Process(pid)).status() != psutil.STATUS_ZOMBIE:
                running += 1
                process.kill()
    return running
