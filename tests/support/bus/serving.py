"""The fixture that runs ``support/bus/service.py``."""

import signal
import subprocess
import sys
from contextlib import contextmanager

from support.paths import SUPPORT
from support.world import WAIT_S, until


class Program:
    """A running ``support/bus/service.py``. Its output is the requests that it has begun, and its log."""

    def __init__(self, process, path):
        self.process = process
        self._path = path

    def lines(self):
        return self._path.read_text().splitlines()


@contextmanager
def run_service(folder, environ, variant, name="stage", launcher=()):
    path = folder / f"{name}.log"
    command = [*launcher, sys.executable, "-u", SUPPORT / "bus" / "service.py", variant, name]
    with path.open("w") as log, subprocess.Popen(command, env=environ, cwd=folder, stdout=log, stderr=log) as run:
        try:
            program = Program(run, path)
            until(program.lines)
            yield program
            run.send_signal(signal.SIGINT)
            run.wait(WAIT_S)
        finally:
            run.kill()
