"""The fixture that runs ``support/bus/service.py``."""

import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
from support.paths import SUPPORT
from support.world import WAIT_S, until


class Program:
    """A running ``support/bus/service.py``. Its output is the requests that it has begun, and its log."""

    def __init__(self, process, path):
        self.process = process
        self._path = path

    def lines(self):
        return self._path.read_text().splitlines()


@pytest.fixture
def serving(tmp_path):
    @contextmanager
    def serve(environ, variant, name="stage", launcher=()):
        path = tmp_path / f"{name}.log"
        command = [*launcher, sys.executable, "-u", SUPPORT / "bus" / "service.py", variant, name]
        with path.open("w") as log, subprocess.Popen(command, env=environ, cwd=tmp_path, stdout=log, stderr=log) as run:
            try:
                program = Program(run, path)
                until(program.lines)
                yield program
                run.send_signal(signal.SIGINT)
                run.wait(WAIT_S)
            finally:
                run.kill()

    return serve
