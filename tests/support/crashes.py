"""The crashes in the logs of a test's nodes. A node survives them, so without this check the test could pass.

A test that causes one on purpose is marked ``@pytest.mark.crashes(PATTERN, ...)``. Parts of a node that run in the
test's own process need no check: outside of a supervised task, their exceptions reach the test.
"""

import json
import re
from contextlib import suppress
from pathlib import Path

TRACEBACK = "Traceback (most recent call last)"

SHORTAGE = re.compile("StoreError|NoThread|No space left|quota exceeded|Too many open files")
"""The errors with which a task may end for lack of disk space, threads or file descriptors."""

BUNDLED_PLUGINS = {path.name for path in Path(__file__).parents[2].glob("plugins/*")}

_read_to = {}
_found = []


def find_crashes(log):
    """Return the lines of a node's log, given as text, that report an exception which no code expected."""
    found = [line for line in log.splitlines() if _is_crash(line)]
    if TRACEBACK in log:
        found.append(log[log.index(TRACEBACK) :][:5000])
    return found


def _is_crash(line):
    if '"level":"error"' not in line:
        return False
    try:
        event = json.loads(line)
    except ValueError:  # a kill or a full disk has cut it
        return False
    if event["event"] == "plugin failed":  # a foreseen error, such as a port in use, has a hint
        return event.get("plugin") in BUNDLED_PLUGINS and "where" in event and "hint" not in event
    if event["event"] in ("task ended", "step failed") and SHORTAGE.search(line):
        return False
    return "error_type" in event


def watch(path):
    """Check a node's log after each test, until :func:`finish`."""
    _read_to.setdefault(path, 0)


def finish(path):
    """Read the rest of a node's log, which may then be removed."""
    if path in _read_to:
        _read(path)
        del _read_to[path]


def read_home(home):
    """Read the logs of the nodes that were started in the background for this home folder."""
    for path in Path(home).glob(".local/state/sotbus/**/node.log"):
        watch(path)
        finish(path)


def take_unexpected(patterns):
    """Return the crashes since the last call, except those that match one of the regular expressions."""
    for path in _read_to:
        _read(path)
    found = [crash for crash in _found if not any(re.search(pattern, crash) for pattern in patterns)]
    _found.clear()
    return found


def _read(path):
    with suppress(OSError):
        if path.is_file():
            lines = path.read_bytes()[_read_to[path] :].rpartition(b"\n")[0]
            _read_to[path] += len(lines)
            _found.extend(find_crashes(lines.decode(errors="replace")))
