"""A waker that types into GNU screen, as docs/plugins.md describes wakers, under its contract."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import trio
from support.tools import require_tool
from support.world import until

from sotbus.api import WAKE, Screen, SotbusError, WakeOutcome, ancestry
from sotbus.testing import FakeHarness, WakerContract

AGENT = """
import os, sys
with open(sys.argv[1], "a", buffering=1) as log:
    print(os.getpid(), os.environ["STY"], os.environ["WINDOW"], file=log)
    while True:
        print(input("> "), file=log)
"""


class ScreenWaker:
    """Types a line into an agent's free prompt, and presses Enter in the next call."""

    def __init__(self, harnesses):
        self.harnesses = harnesses

    def facts(self, environ):
        if not environ.get("STY") or not environ.get("WINDOW"):
            return {}
        return {"sty": environ["STY"], "window": environ["WINDOW"], "screendir": environ.get("SCREENDIR", "")}

    async def check(self, recipient):
        if "sty" not in recipient or recipient["harness"] not in self.harnesses or not recipient["pid"]:
            return False
        server = int(recipient["sty"].partition(".")[0])
        family = await trio.to_thread.run_sync(ancestry, int(recipient["pid"]))
        return any(process.pid == server for process in family.chain)

    async def wake(self, recipient, unread):
        if not await self.check(recipient):
            return WakeOutcome.REFUSED
        if recipient["owed"]:
            await self.run(recipient, "stuff", "\r")
            return WakeOutcome.WOKEN
        if not self.harnesses[recipient["harness"]].is_free_prompt(await self.capture(recipient)):
            raise SotbusError("the prompt is not free")
        await self.run(recipient, "stuff", WAKE)
        return WakeOutcome.OWED

    async def capture(self, recipient):
        with tempfile.TemporaryDirectory() as folder:
            copy = trio.Path(folder, "copy")
            await self.run(recipient, "hardcopy", str(copy))
            while not await copy.exists() or not (text := await copy.read_text()):
                await trio.sleep(0.01)
        lines = text.rstrip().splitlines() or [""]
        return Screen(lines, len(lines) - 1, max(2, len(lines[-1])), 80)

    async def run(self, recipient, *words):
        command = ["screen", "-S", recipient["sty"], "-p", recipient["window"], "-X", *words]
        await trio.run_process(command, env=os.environ | {"SCREENDIR": recipient["screendir"]})


@pytest.mark.slow
class TestScreen(WakerContract):
    @pytest.fixture
    def waker(self):
        return ScreenWaker({"fake": FakeHarness()})

    @pytest.fixture
    def log(self, tmp_path: Path):
        """The agent's process ID and window, and then each line that it has read."""
        (tmp_path / "log").touch()
        return tmp_path / "log"

    @pytest.fixture
    def environ(self, log):
        command = [
            require_tool("screen", "screen"),
            "-c",
            os.devnull,
            "-DmS",
            "agent",
            sys.executable,
            "-c",
            AGENT,
            log,
        ]
        with (
            tempfile.TemporaryDirectory(dir="/tmp") as sockets,  # a socket's path must be short
            subprocess.Popen(command, env=os.environ | {"SCREENDIR": sockets}) as server,
        ):
            try:
                until(log.read_text)
                _, name, window = log.read_text().split()
                environ = {"STY": name, "WINDOW": window, "SCREENDIR": sockets}
                waker = ScreenWaker({})
                until(lambda: trio.run(waker.capture, waker.facts(environ)).lines == [">"])
                yield environ
            finally:
                server.terminate()

    @pytest.fixture
    def recipient_fields(self, environ, log):
        return {"harness": "fake", "pid": log.read_text().split()[0]}

    @pytest.fixture
    def was_woken(self, log):
        return lambda: WAKE in log.read_text()
