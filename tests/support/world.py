"""A small world for tests: a comm folder, machines whose mounts are told, clients in this process, sessions outside it.

The mounts are injected, so that tests say the same on a disk, on tmpfs and in a container's overlay.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from sotbus.client.session.client import Client
from sotbus.client.session.session import find_project
from sotbus.comm import Box, Folder
from sotbus.folder.registry.registry import Registry
from sotbus.folder.settings import Settings
from sotbus.machine import system
from support import fork_server

MACHINE = "0123456789abcdef0123456789abcdef"
OTHER = "f" * 32
"""The id of another machine."""

EXT4 = "21 1 254:2 / / rw,relatime shared:1 - ext4 /dev/vda2 rw\n"
"""mountinfo of a machine whose every path is on its own disk."""

NFS4_MOUNT = "nfs4 filer.example:/export rw,vers=4.2,local_lock=none"
NFS3_MOUNT = "nfs filer.example:/export rw,vers=3,local_lock=none"
LOCAL = f"local {MACHINE}"
NFS = "nfs4 filer.example:/export"
"""The lock managers' identities of a disk of this machine, and of the first of these mounts."""

WAIT_S = 30.0
"""For what must come; a test that waits this long fails."""

ENTRY = Path(__file__).with_name("sotbus_command.py")


class World:
    """One comm folder under ``base`` and whoever works with it."""

    def __init__(self, base: Path, home: Path | None = None) -> None:
        self.base = base
        self.home = home or base / "comm"
        self.folder = Folder(str(self.home))
        self.mountinfo = base / "mountinfo"
        self.mountinfo.write_text(EXT4)
        self.notes: list[str] = []
        system.allow_node(True, home=str(base))

    def box(self, host: str = "vm", machine: str | None = MACHINE) -> Box:
        return Box(host, host, machine, system.boot_id(), str(self.mountinfo))

    def project(self, name: str) -> Path:
        path = self.base / "projects" / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def client(self, name: str, *, settings: Settings | None = None, box: Box | None = None, now: float = 0) -> Client:
        """A client in this process that acts for a session of its own, pinned to the project ``name``."""
        environ = {"SOT_COMM_SELF_FILE": str(self.home / "self" / f"pin-{name}.txt"), "PWD": str(self.project(name))}
        here = box or self.box()
        registry = Registry(self.folder, here, settle_s=0.05)
        client = Client(
            self.folder,
            here,
            environ,
            settings or Settings(),
            notify=self.notes.append,
            clock=(lambda: now) if now else time.time,
            registry=registry,
        )
        client._project = find_project(str(self.project(name)))
        return client

    def environ(self, extra: Mapping[str, str] | None = None) -> dict[str, str]:
        """The environment of a session outside this process: nothing of ours but what the test says."""
        clean = {k: v for k, v in os.environ.items() if not k.startswith(("SOT", "CLAUDE", "TMUX", "XDG", "COV"))}
        clean.update(
            HOME=str(self.base),
            SOT_COMM_HOME=str(self.home),
            SOT_SELF_HOST="vm",
            SOT_COMM_TEST_HOST="vm",
            TEST_MOUNTINFO=str(self.mountinfo),
            TEST_MACHINE_ID=MACHINE,
            TEST_RUN_USER=str(self.base / "run-user"),
            TEST_TMP=str(self.base / "tmp"),
            TERM="dumb",
        )
        clean.pop("PWD", None)
        return clean | dict(extra or {})

    def run(
        self,
        *words: str,
        cwd: str | Path,
        env: Mapping[str, str] | None = None,
        stdin: bytes = b"",
        session: str = "",
        timeout_s: float = 60,
    ) -> subprocess.CompletedProcess[str]:
        """One command as a process of its own.

        :param session: pin a self file of this name, as a launcher does; else the process's own session decides.
        """
        pin = {"SOT_COMM_SELF_FILE": str(self.home / "self" / f"pin-{session}.txt")} if session else {}
        done = fork_server.run(
            [sys.executable, str(ENTRY), *words],
            cwd=cwd,
            env=self.environ({**pin, **(env or {})}),
            input=stdin,
            capture_output=True,
            timeout=timeout_s,
            check=False,
        )
        return subprocess.CompletedProcess(
            done.args,
            done.returncode,
            done.stdout.decode("utf-8", "surrogateescape"),
            done.stderr.decode("utf-8", "surrogateescape"),
        )

    def sotbus(self, name: str, *words: str, **more: object) -> subprocess.CompletedProcess[str]:
        """A command of the session that is pinned to the project ``name``, run in that project."""
        return self.run(*words, cwd=self.project(name), session=name, **more)  # type: ignore[arg-type]

    def inbox(self, handle: str) -> Path:
        return self.home / "inbox" / f"{handle}.jsonl"


class Answer(NamedTuple):
    """What a command answered."""

    status: int
    out: str
    err: str


class Clock:
    """A clock that a test moves."""

    def __init__(self, now: float = 1000.0) -> None:
        self.now = now

    def __call__(self) -> float:
        return self.now


HOLDER = """
import fcntl, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT, 0o600)
fcntl.flock(fd, fcntl.LOCK_EX)
print("held", flush=True)
sys.stdin.read()
"""


@contextmanager
def held(path: str) -> Iterator[Callable[[], None]]:
    """Another process holds the lock of a file; gives the call that makes it let go."""
    with subprocess.Popen(
        [sys.executable, "-S", "-c", HOLDER, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            assert process.stdout.readline() == b"held\n"
            yield process.stdin.close
        finally:
            process.kill()


def entries(world: World) -> dict[str, Any]:
    """The registry's entries."""
    agents: dict[str, Any] = json.loads((world.home / "registry.json").read_text())["agents"]
    return agents


def amend(world: World, handle: str, **fields: Any) -> None:
    """Change an entry, or add one, as another program does."""
    path = world.home / "registry.json"
    document = json.loads(path.read_text())
    document["agents"].setdefault(handle, {}).update(fields)
    path.write_text(json.dumps(document))


def files(folder: Path) -> dict[str, bytes | None]:
    """Every path below a folder with its bytes, None for a folder."""
    return {str(path.relative_to(folder)): path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def until(condition: Callable[[], Any], wait_s: float = WAIT_S) -> Any:
    """What ``condition`` answers once it is true. *Errors*: AssertionError where it does not become so in time."""
    deadline = time.monotonic() + wait_s
    while True:
        found = condition()
        if found:
            return found
        assert time.monotonic() < deadline, f"not within {wait_s:g}s"
        time.sleep(0.02)
