"""The record of a run, to which the askers, the handlers and the player append.

All share one file, so the order of its lines is the order of the events. ``at`` is on the machine's monotonic clock.

=========  =========================================================================================================
kind       fields, besides ``at`` and ``who``
=========  =========================================================================================================
asking     question, attempt, wait_s, key; written just before the call
ended      question, attempt, and an outcome: reply (text, error), timeout, cancelled, killed, or failed (is_certain
           if the error says that nothing was sent). A command that was not interrupted adds its status.
receipt    question, attempt, state; is_final once all faults are over
began      question, run, pid; the handler's first line
returned   question, run, pid, text, error; its last line
released   question; the player lets the handler of a long request return
reported   question; the service's owner has a message about it, once all faults are over
ready      pid; a program has opened its bus
fault      name; written just before it strikes
gone       pid; a fault has ended this process
struck     the fault has its full effect from now on
repairing  it has had that until now
healed     name; written once the target works again
exited     pid, status, since; a process that was started at that time has ended by itself
stuck      what; the player has given up waiting for it
=========  =========================================================================================================
"""

import json
import os
import threading
import time
import zlib
from collections import defaultdict

from nights.journal import Entry

SHOWN = 120
"""Number of characters of a text that the journal keeps."""


class Journal:
    def __init__(self, path):
        self.path = path
        self._entries = []
        self._index = defaultdict(list)
        self._read_to = 0
        self._lock = threading.Lock()

    def note(self, kind, who, **fields):
        line = json.dumps({"at": time.monotonic(), "kind": kind, "who": who, **fields})
        with open(self.path, "ab", buffering=0) as file:
            file.write(f"{line}\n".encode())

    def read(self):
        """Return all entries so far."""
        self._catch_up()
        return list(self._entries)

    def find(self, kind, **fields):
        """Return the entries of a kind that have a value in one field. This is quick enough for polling."""
        self._catch_up()
        [field] = fields.items()
        return list(self._index[kind, field])

    def _catch_up(self):
        with self._lock:
            if os.path.getsize(self.path) == self._read_to:
                return
            with open(self.path, "rb") as file:
                file.seek(self._read_to)
                *lines, _unfinished = file.read().split(b"\n")
            for line in lines:
                entry = Entry(json.loads(line))
                self._entries.append(entry)
                for field in entry.items():
                    self._index[entry.kind, field].append(entry)
                self._read_to += len(line) + 1


def abridge(text):
    """Shorten a long text, so that two different texts stay different."""
    if len(text) <= SHOWN:
        return text
    return f"{text[:SHOWN]} #{zlib.crc32(text.encode()):08x}"


def describe(entry, start):
    """Format an entry, with its time in seconds after ``start``."""
    fields = [f"{name}={value!r}" for name, value in entry.items() if name not in ("at", "kind", "who")]
    return f"{entry.at - start:7.3f} {entry.who:10} {entry.kind:8} {' '.join(fields)}"
