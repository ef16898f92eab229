"""The keeper of an autostarted node. A test that needs a killed node to stay down must kill its keeper first."""

import os
import signal
from contextlib import suppress
from pathlib import Path

NAME = "sotbus-keeper"


def is_keeper(pid):
    with suppress(OSError):
        return NAME.encode() in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    return False


def kill_keeper(node):
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if stat.read_bytes().rpartition(b")")[2].split()[1:2] == [b"%d" % node] and is_keeper(stat.parent.name):
                os.kill(int(stat.parent.name), signal.SIGKILL)


def kill_both(node):
    """Return the shell command that kills a node and its keeper."""
    return f"kill -KILL $(pgrep -P {node} -f {NAME}) {node}"
