"""The record of a night: what was done, and what the agents, the inboxes and the phone received."""

import json
import sys
from pathlib import Path

NIGHT = Path("/run/night")
"""The folder that every box sees. It is on none of their disks."""


class Entry(dict):
    """A line of the journal: its time ``at``, its ``kind``, and ``who`` it is about. A missing field reads as ""."""

    def __getattr__(self, name):
        return self.get(name, "")


def note(kind, who, **fields):
    with open(NIGHT / "clock", "rb", 0) as clock, open(NIGHT / "journal", "ab", 0) as file:
        at = int.from_bytes(clock.read(8), sys.byteorder) / 1e9
        file.write(json.dumps({"at": at, "kind": kind, "who": who, **fields}).encode() + b"\n")


def read(path=NIGHT / "journal"):
    return [Entry(json.loads(line)) for line in path.read_text().splitlines()]


def time_of(at):
    return f"{at // 60:.0f}:{at % 60 // 1:02.0f}"


def describe(entry):
    rest = " ".join(f"{name}={value!r}" for name, value in entry.items() if value and name not in ("at", "kind", "who"))
    return f"{time_of(entry.at):>7} {entry.who:8} {entry.kind:9} {rest}"


if __name__ == "__main__":
    note(*sys.argv[1:])
