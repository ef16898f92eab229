"""The keeper of an autostarted node. A test that needs a killed node to stay down must kill its keeper first."""

from contextlib import suppress

import psutil

NAME = "sotbus-keeper"


def is_keeper(pid):
    return NAME in _arguments(pid)


def is_keeper_of(pid, home):
    return is_keeper(pid) and any(word.startswith(f"{home}/") for word in _arguments(pid))


def _arguments(pid):
    with suppress(psutil.Error):
        return psutil.Process(int(pid)).cmdline()
    return []


def kill_keeper(node):
    with suppress(psutil.NoSuchProcess):
        for child in psutil.Process(node).children():
            if is_keeper(child.pid):
                child.kill()


def kill_both(node):
    """Return the shell command that kills a node and its keeper."""
    return f"kill -KILL $(pgrep -P {node} -f {NAME}) {node}"
