"""The CPU time of draining a backlog, beside that of one a tenth as large. The reader and the node both count."""

from __future__ import annotations

import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.backlog_programs import NAME
from benchmarks.harness import at_most, memory_mib, sized, until_idle
from benchmarks.node_place import NodePlace
from benchmarks.round_trip import Contender
from sotbus.client.state_folder import StateMail
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind

READERS = {"serve": "bus.serve", "messages": "bus.messages", "poll": "bus.poll", "pages": "GET /v1/inbox"}

FACTOR = 10
TARGET = 12.0

MEMORY_TARGET = 1.2
"""Limit of the ratio of peak memory. It does not apply to ``bus.poll``, which returns all messages at once."""

NOTICE_S = sized(2.5, 0.0)
"""Seconds in which the node notices new mail. Its first look belongs to the mail's arrival, and is not counted."""

PROGRAMS = str(Path(__file__).with_name("backlog_programs.py"))


class Drain:
    """A node with the default limits, and a reader of one mailbox."""

    def __init__(self, stack: ExitStack, base: Path, reader: str) -> None:
        place = NodePlace(Path(tempfile.mkdtemp(dir=base)), "vm")
        (place.config / "vm.toml").write_text("[http]\nsocket = true\n")
        node = stack.enter_context(place.running())
        environ = dict(place.environ)
        self._mailbox = place.comm / "inbox" / f"{NAME}.jsonl"
        if reader == "pages":
            environ["TOKEN"] = place.sotbus("service", "register", NAME, "--token").split()[-1]
            self._mailbox = Path(
                StateMail(DEFAULTS, str(place.base / "state" / "sotbus"), RecipientKind.SERVICE).inbox(NAME)
            )
        self._programs = Contender(stack, node, place.base / "log", environ, PROGRAMS)
        self._programs.start("client", sys.executable, reader)

    def measure(self, count: int, size: int) -> float:
        """Append ``count`` messages of ``size`` bytes, and return the CPU time of reading them, in seconds."""
        line = message.encode("sender", NAME, "repo", "x" * size, message.stamp())
        with self._mailbox.open("ab") as file:
            file.writelines([line] * count)
        time.sleep(NOTICE_S)
        until_idle(*self._programs.pids.values())
        before = sum(self._programs.read_clocks().values())
        self._programs.ask(count)
        return sum(self._programs.read_clocks().values()) - before

    def peak_mib(self) -> float:
        return sum(memory_mib(pid, "VmHWM") for pid in self._programs.pids.values())


def compare(base: Path, count: int, size: int) -> None:
    """Drain one long backlog, between two halves of ten short ones, with each reader."""
    for reader, title in READERS.items():
        with tempfile.TemporaryDirectory(dir=base) as folder, ExitStack() as stack:
            short = Drain(stack, Path(folder), reader)
            long = Drain(stack, Path(folder), reader)
            short.measure(1, size)  # a warm-up
            long.measure(1, size)
            times_s = [short.measure(count, size) for _ in range(sized(FACTOR // 2, 1))]
            long_s = long.measure(FACTOR * count, size)
            times_s += [short.measure(count, size) for _ in range(sized(FACTOR // 2, 0))]
            short_s = sum(times_s) / len(times_s)
            short_mib, long_mib = short.peak_mib(), long.peak_mib()
        print(f"{title}, {count} and {FACTOR * count} messages of {size} bytes: ", end="")
        print(f"{short_s:.2f} s and {long_s:.2f} s of CPU time, {short_mib:.0f} MiB and {long_mib:.0f} MiB")
        at_most(f"{title}, CPU time for ten times the backlog", long_s / short_s, TARGET)
        if reader != "poll":
            at_most(f"{title}, memory for ten times the backlog", long_mib / short_mib, MEMORY_TARGET)


def large(base: Path) -> None:
    """Backlogs of 25 MB and 250 MB, in messages of 100 kB."""
    compare(base, sized(250, 2), 100_000)


def small(base: Path) -> None:
    """Backlogs of 1,000 and 10,000 messages of 200 bytes."""
    compare(base, sized(1000, 2), 200)


BENCHMARKS = (large, small)
