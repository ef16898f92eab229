"""The time of a night. It stands still while any thread can run, and then jumps to the next deadline.

So a night takes only the CPU time of its processes, and a loaded machine causes no timeout. See preload.c.
"""

import ctypes
import mmap
import os
import signal
import time
from contextlib import suppress
from ctypes import c_int64

PATH = "/run/night/clock"

SECOND = 10**9

BOXES, THREADS, STEPS = 3, 1 << 16, 1 << 18

STEP, SHORT = 4 * SECOND, 3 * SECOND // 10
"""A wait that is not short ends at a multiple of ``STEP``, so that the nodes' periodic checks run less often."""

PAUSE_S, BUSY_S = 0.001, 120
"""Real seconds between two looks at a running thread, and after which a thread that never waits counts as a fault."""


def _structure(*names, **arrays):
    return type("Part", (ctypes.Structure,), {"_fields_": [*((name, c_int64) for name in names), *arrays.items()]})


Shared = _structure(
    "now",
    "step_count",
    "server_device",
    boxes=_structure("wall", "boot", "monotonic", "is_cut") * BOXES,
    waits=_structure("deadline", "length", "box") * THREADS,
    steps=_structure("real", wall=c_int64 * BOXES, server=c_int64) * STEPS,
)


def attach():
    with open(PATH, "a+b") as file:
        file.truncate(ctypes.sizeof(Shared))
        return Shared.from_buffer(mmap.mmap(file.fileno(), 0))


class Clock:
    """The mover of the time. It must run in the first process of the night's PID namespace."""

    def __init__(self, days_ahead):
        self._shared = attach()
        self.boxes = self._shared.boxes
        self._began = (int(time.time()) // 86_400 + days_ahead) * 86_400 * SECOND
        for box in self.boxes:
            box.wall = self._began
        self._threads, self._last_pid = [], None
        self._load = os.open("/proc/loadavg", os.O_RDONLY)
        self._interrupt = ctypes.CDLL(None).tgkill
        self.note_step()

    @property
    def now(self):
        return self._shared.now / SECOND

    def serve(self, folder):
        """Date the files on this folder's device as an NFS server does: by a clock that no box can set."""
        self._shared.server_device = os.stat(folder).st_dev

    def note_step(self):
        """Record the boxes' dates, which the files that are written from now on will show."""
        step = self._shared.steps[self._shared.step_count]
        step.real, step.wall[:] = time.time_ns(), [self._shared.now + box.wall for box in self.boxes]
        step.server = self._shared.now + self._began
        self._shared.step_count += 1

    def run_until(self, end_s, is_done=lambda: False):
        shared, end = self._shared, int(end_s * SECOND)
        while True:
            timers = [
                (wait.deadline - self.boxes[wait.box].monotonic, 1 if wait.length < SHORT else STEP, pid, tid)
                for pid, tid, wait in self._settle()
                if wait.deadline
            ]
            if shared.now >= end or is_done():
                return
            shared.now = max(shared.now, min([end, *(at + -at % unit for at, unit, *_ in timers)]))
            self.note_step()
            for at, _, pid, tid in timers:
                if at <= shared.now:
                    self._interrupt(pid, tid, signal.SIGRTMAX)
            time.sleep(PAUSE_S)

    def _settle(self):
        """Wait until no thread can run, and return those that sleep.

        One thread may wake another during a pass, but it then also reads the clock, or starts a process.
        """
        pause_s, limit = PAUSE_S, time.monotonic() + BUSY_S
        while time.monotonic() < limit:
            before = self._shared.now, self._list_threads()
            if (sleeping := self._sleeping()) is not None and before == (self._shared.now, self._list_threads()):
                return sleeping
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.3, 0.005)
        raise TimeoutError(f"process {self._threads[0][0]} never waits")

    def _sleeping(self):
        found = []
        for number, (pid, tid, wait, fd) in enumerate(self._threads):
            try:
                state = os.pread(fd, 64, 0).rpartition(b") ")[2][:1]
            except OSError:
                self._last_pid = None
                return None
            if state in b"RD":
                self._threads.insert(0, self._threads.pop(number))
                return None
            if state == b"S":
                found.append((pid, tid, wait))
        return found

    def _list_threads(self):
        if (last_pid := os.pread(self._load, 100, 0).split()[-1]) != self._last_pid:
            for *_, fd in self._threads:
                os.close(fd)
            self._threads, self._last_pid = [], last_pid
            for pid in all_pids():
                with suppress(OSError):
                    for tid in map(int, os.listdir(f"/proc/{pid}/task")):
                        with suppress(OSError):
                            fd = os.open(f"/proc/{pid}/task/{tid}/stat", os.O_RDONLY)
                            self._threads.append((pid, tid, self._shared.waits[tid % THREADS], fd))
        return last_pid


def all_pids():
    return sorted(int(name) for name in os.listdir("/proc") if name.isdigit() and name != "1")
