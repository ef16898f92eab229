"""What the benchmarks share: paired runs, medians, and how a figure is printed."""

from __future__ import annotations

import os
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from benchmarks.figure import Figure

END_S = 20.0
"""How long a process may take to end, on a busy machine."""

QUIET_S = 0.15
IDLE_SHARE = 0.03
"""A process is idle when it has used less than this share of a core for QUIET_S."""

TINY = False
"""Set by ``--tiny`` before the benchmarks are imported."""

FIGURES: dict[str, Figure] = {}
"""The figures of the benchmark that this process runs, by name."""

T = TypeVar("T")


def sized(full: T, tiny: T) -> T:
    """Choose a count or a duration: the real one, or the smallest that still runs all of the benchmark's code."""
    return tiny if TINY else full


def timed(work: Callable[[], object]) -> float:
    """One call's wall time in seconds."""
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def paired(first: Callable[[], object], second: Callable[[], object], rounds: int) -> tuple[list[float], list[float]]:
    """Wall times of two things done alternately, after one uncounted round of each, so that both see the same load."""
    first()
    second()
    pairs = [(timed(first), timed(second)) for _ in range(rounds)]
    return [pair[0] for pair in pairs], [pair[1] for pair in pairs]


def ms(seconds: Sequence[float]) -> str:
    """Median and worst in milliseconds."""
    return f"median {statistics.median(seconds) * 1e3:.3f} ms, worst {max(seconds) * 1e3:.3f} ms"


def ratio(first: Sequence[float], second: Sequence[float]) -> float:
    """Median over median."""
    return statistics.median(first) / statistics.median(second)


class RegressionLimit(float):
    """A limit a little beyond the measured figure, with room for noise. Unlike a target, it is not a design goal."""


def at_most(name: str, value: float, most: float, unit: str = "x") -> None:
    """Print and record a figure with its upper limit. The name must be unique in the benchmark, and never vary."""
    _record(Figure(name, value, unit, most, is_upper=True, is_target=not isinstance(most, RegressionLimit)))


def at_least(name: str, value: float, least: float, unit: str = "x") -> None:
    """Print and record a figure with its lower limit. The name must be unique in the benchmark, and never vary."""
    _record(Figure(name, value, unit, least, is_upper=False, is_target=not isinstance(least, RegressionLimit)))


def _record(figure: Figure) -> None:
    if figure.name in FIGURES:
        raise ValueError(f"two figures are named {figure.name!r}")
    FIGURES[figure.name] = figure
    print(f"  {figure} {'not judged' if TINY else 'met' if figure.met else 'MISSED'}")


def skip(what: str, needs: str) -> None:
    """Report a measurement whose tool is missing. Raises RuntimeError if SOTBUS_NO_SKIP is set, as in CI."""
    if os.environ.get("SOTBUS_NO_SKIP"):
        raise RuntimeError(f"{what} needs {needs}")
    print(f"  skipped: {what}; it needs {needs}")


def cpu_s(pid: int) -> float:
    """Return the CPU time of all threads of a process, at the resolution of its CPU clock."""
    return time.clock_gettime((~pid << 3) | 2)  # the clock ID that clock_getcpuclockid(3) returns on Linux


def until_idle(*pids: int) -> None:
    """Wait until these processes have finished their background work, so that it cannot slow a baseline."""
    deadline = time.monotonic() + END_S
    while time.monotonic() < deadline:
        before = sum(map(cpu_s, pids))
        time.sleep(QUIET_S)
        if sum(map(cpu_s, pids)) - before < QUIET_S * IDLE_SHARE:
            return
    if not TINY:
        raise RuntimeError(f"processes {pids} did not become idle within {END_S:g} s")


def until(condition: Callable[[], object], what: str, wait_s: float = 60.0) -> None:
    """Wait for a condition. Raises RuntimeError after ``wait_s`` seconds."""
    deadline = time.monotonic() + wait_s
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"waited {wait_s:g} s for {what}")
        time.sleep(0.05)


def in_blocks(
    sides: Mapping[str, Callable[[], object]], rounds: int, nodes: Sequence[int] = (), blocks: int = 10
) -> dict[str, list[float]]:
    """Time ``rounds`` calls of each side, in alternating blocks. The first call of a block is not counted.

    A block starts when the processes ``nodes`` are idle, so no side pays for the background work of another.
    """
    blocks = min(blocks, sized(rounds, 1))
    wall: dict[str, list[float]] = {name: [] for name in sides}
    for _ in range(blocks):
        for name, side in sides.items():
            until_idle(*nodes)
            side()
            wall[name] += [timed(side) for _ in range(rounds // blocks)]
    return wall


def memory_mib(pid: int, field: str = "VmRSS") -> float:
    """A process's memory in MiB: ``VmRSS`` now, ``VmHWM`` at most so far (proc_pid_status(5)); 0 where it has ended."""
    try:
        found = re.search(rf"^{field}:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    except OSError:
        return 0.0
    return int(found[1]) / 1024 if found else 0.0


def pss_mib(pid: int) -> float:
    """Return a process's proportional set size in MiB, which divides each shared page among its users."""
    (found,) = re.findall(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
    return int(found) / 1024


@contextmanager
def running(words: Sequence[str], log: Path, **more: Any) -> Iterator[subprocess.Popen[bytes]]:
    """A process that runs meanwhile and writes to a log; SIGTERM ends it. :param more: for ``Popen``."""
    with log.open("ab") as file:
        process = subprocess.Popen(words, stdout=file, stderr=file, cwd=log.parent, **more)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(END_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
