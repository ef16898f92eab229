"""A service in the test's own process, and its askers."""

import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from support.paths import SUPPORT
from support.world import WAIT_S

from sotbus import sync

ASK = ("ask", "--from", "cron")  # or the command would act for a bus of this process


@contextmanager
def at(site):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("os.environ", site.environ())
        yield


class Stage:
    """A service in this process. ``hold`` lasts until ``gate`` is set."""

    def __init__(self, site):
        self.site = site
        self.name = f"stage-{uuid.uuid4().hex[:8]}"
        self.address = f"{self.name}@{site.host}"
        self.begun = []
        self.gate = threading.Event()

    def handle(self, request):
        self.begun.append(request.text)
        if request.text == "hold":
            self.gate.wait(WAIT_S)
        return f"did {request.text}"

    def open(self):
        with at(self.site):
            return sync.open_bus(self.name, expertise=[self.name])

    @contextmanager
    def serving(self, client):
        self.gate.clear()
        with ThreadPoolExecutor(1) as thread, self.open() as bus:
            thread.submit(bus.serve, self.handle)
            try:
                assert client.ask(self.address, "ping", WAIT_S).text == "did ping"
                yield
            finally:
                self.gate.set()

    def after_restart(self, client):
        """Serve what has been waiting, and return all that has begun."""
        with self.serving(client):
            return [text for text in self.begun if text != "ping"]


def open_client(site):
    with at(site):
        return sync.open_bus(f"client-{uuid.uuid4().hex[:8]}")


def is_filed(stage, text):
    return text in [line["msg"] for line in stage.site.lines(stage.name)]


@contextmanager
def asking(site, *words):
    command = [sys.executable, SUPPORT / "sotbus_command.py", *ASK, *words]
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=site.environ(), cwd=site.base, text=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()
