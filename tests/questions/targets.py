"""The things that a fault can strike. Each has a context manager for each of its faults, which ends once it works."""

import errno
import shutil
import signal
import subprocess
import sys
import threading
import time
import uuid
from contextlib import contextmanager, suppress
from functools import partial

from faults.full_disk import FullDisk
from questions.story import PATIENT_S
from soak.relay import DOWN, UP, Relay
from support import fork_server
from support.paths import TESTS
from support.world import until

RESTART_S = 0.5
"""Least time between two starts of a process that keeps exiting, in seconds."""

INODES = 4096


class Supervised:
    """A process that is started again if it exits by itself, as systemd would. It may do so on a full disk."""

    stop_signal = signal.SIGTERM

    def __init__(self, who, site, journal):
        self.who = who
        self.process = None
        self._site = site
        self._journal = journal
        self._started_at = 0
        self._lock = threading.Lock()  # held while a fault has the process

    def launch(self):
        """Start the process, and return it."""
        raise NotImplementedError

    def is_ready(self):
        raise NotImplementedError

    def start(self):
        self._started_at = time.monotonic()
        self.process = self.launch()

    def until_ready(self):
        until(self.is_ready, PATIENT_S)

    def tend(self):
        if time.monotonic() < self._started_at + RESTART_S or not self._lock.acquire(blocking=False):
            return
        try:
            if (status := self.process.poll()) is not None:
                self._journal.note("exited", self.who, pid=self.process.pid, status=status, since=self._started_at)
                self.start()
        finally:
            self._lock.release()

    def kill(self):
        return self._ended_by(signal.SIGKILL)

    def stop(self):
        return self._ended_by(self.stop_signal)

    @contextmanager
    def _ended_by(self, number):
        with self._lock:
            self.process.send_signal(number)
            self.process.wait(PATIENT_S)
            self._journal.note("gone", self.who, pid=self.process.pid)
            yield
            self.start()
        self.until_ready()

    @contextmanager
    def pause(self):
        with self._lock:
            self.process.send_signal(signal.SIGSTOP)
            yield
            self.process.send_signal(signal.SIGCONT)

    def close(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()


class Node(Supervised):
    def launch(self):
        self._site.process = self._site.begin()
        return self._site.process.process

    def is_ready(self):
        return bool(self._site.process.events("started"))


class Program(Supervised):
    """One of :mod:`questions.programs`, whose log is beside the journal."""

    stop_signal = signal.SIGINT

    def __init__(self, who, site, journal, *words):
        super().__init__(who, site, journal)
        self._command = [sys.executable, "-m", "questions.programs", str(journal.path), *words]
        self._pipes = []

    def launch(self):
        environ = self._site.environ({"PYTHONPATH": str(TESTS)})
        with self._journal.path.with_name(f"{self.who}.log").open("ab") as log:
            process = fork_server.Popen(
                self._command, env=environ, cwd=self._site.base, stdin=subprocess.PIPE, stdout=log, stderr=log
            )
        self._pipes.append(process.stdin)
        return process

    def is_ready(self):
        process = self.process
        return process.poll() is None and bool(self._journal.find("ready", pid=process.pid))

    def close(self):
        super().close()
        for pipe in self._pipes:
            with suppress(BrokenPipeError):
                pipe.close()


class Link(Relay):
    @contextmanager
    def reset(self):
        self.cut()
        yield
        self.restore()

    @contextmanager
    def freeze(self):
        self.stall(UP, DOWN)
        yield
        self.restore()

    def tend(self):
        """Do nothing."""


class Disk:
    """A small file system of a box. This needs a mount namespace."""

    def __init__(self, mount):
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size=32m,nr_inodes={INODES}", "tmpfs", mount], check=True)
        self._disk = FullDisk(mount)
        self._empty_files = mount / "empty"
        self._take = None
        self._lock = threading.Lock()

    def fill(self):
        return self._kept_full(partial(self._disk.fill, leave=0), self._disk.free)

    def use_inodes(self):
        self._empty_files.mkdir()
        return self._kept_full(self._create_empty_files, partial(shutil.rmtree, self._empty_files))

    def _create_empty_files(self):
        try:
            while True:
                (self._empty_files / uuid.uuid4().hex).touch()
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    @contextmanager
    def _kept_full(self, take, free):
        self._take = take
        self.tend()
        yield
        with self._lock:
            self._take = None
            free()

    def tend(self):
        """Take the room that the box has freed meanwhile."""
        with self._lock:
            if self._take is not None:
                self._take()
