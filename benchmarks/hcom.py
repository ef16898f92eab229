"""Two participants of hcom, a message bus for coding agents, for comparison.

hcom has no setting that turns off its update check, so it runs in a network namespace that has only loopback.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from benchmarks.agent_place import Parent, Ran
from benchmarks.harness import END_S, memory_mib, until_idle

HCOM = str(Path(sys.executable).with_name("hcom"))
NEEDS = "the extra 'bench', unshare, ip and user namespaces"


def _isolated() -> list[str]:
    """The words that run a command in a new network namespace."""
    unshare, ip = shutil.which("unshare") or "unshare", shutil.which("ip") or "/usr/sbin/ip"
    return [unshare, "--map-root-user", "--net", "/bin/sh", "-c", '"$0" link set lo up && exec "$@"', ip]


def is_available() -> bool:
    if not (shutil.which(HCOM) and shutil.which("unshare")):
        return False
    return subprocess.run([*_isolated(), "true"], capture_output=True, check=False).returncode == 0


@contextmanager
def joined(home: Path) -> Iterator[Hcom]:
    """Start two participants in the new home folder ``home``."""
    home.mkdir()
    environ = {"HOME": str(home), "HCOM_DIR": str(home / ".hcom"), "HCOM_RELAY_ENABLED": "0", "PATH": "/usr/bin:/bin"}
    with closing(Parent(home / "shell", environ, _isolated())) as shell:
        yield Hcom(shell)


class Hcom:
    """A sender and a recipient that have joined with ``hcom start``."""

    def __init__(self, shell: Parent) -> None:
        self._shell = shell
        self.sender, self.recipient = self._join(), self._join()

    def _join(self) -> str:
        return self._shell.run(HCOM, "start", expect="[hcom:").output.partition("[hcom:")[2].partition("]")[0]

    def _listen(self) -> int:
        """Make the recipient wait for a message, and return the pid of its command."""
        pid = self._shell.start(HCOM, "listen", "--name", self.recipient, "--json")
        deadline = time.monotonic() + END_S
        while time.monotonic() < deadline:
            listed = json.loads(self._shell.run(HCOM, "list", "--json").output)
            has_exited = not memory_mib(pid)
            if has_exited:
                raise RuntimeError(f"hcom listen ended early: {self._shell.finish(0, '').output}")
            if any(entry["name"] == self.recipient and entry["status"] == "listening" for entry in listed):
                return pid
        raise RuntimeError(f"hcom's recipient does not listen: {listed}")

    def send(self, text: str) -> Ran:
        """Send a text once the recipient waits for it, and check that it arrives."""
        until_idle(self._listen())
        ran = self._shell.run(HCOM, "send", f"@{self.recipient}", "--name", self.sender, "--", text, expect="Sent to")
        self._shell.finish(0, text)
        return ran
