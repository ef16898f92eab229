"""Two hosts with a FUSE mount each of one folder. Their flock(2) calls meet only if the file system forwards them."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from faults.faultfs import MountedFaultFS
from support.world import World

pytestmark = [pytest.mark.faults, pytest.mark.slow]

SENDS = 20


class Host:
    """A host with its own name, machine ID and config, which reads the real mountinfo."""

    def __init__(self, base: Path, name: str, mounted: MountedFaultFS) -> None:
        (base / name).mkdir()
        self.name = name
        self.world = World(base / name, mounted.mount / "comm")
        self.config = base / name / "config.toml"
        self.config.touch()

    def run(self, *words: str) -> CompletedProcess[str]:
        env = {
            "SOT_SELF_HOST": self.name,
            "SOTBUS_CONFIG": str(self.config),
            "SOT_INBOX_LOCK_WAIT_SECS": "30",
            "TEST_MACHINE_ID": self.name * 32,
            "TEST_MOUNTINFO": "/proc/self/mountinfo",
        }
        return self.world.sotbus(self.name, *words, env=env, timeout_s=180)


def two_hosts(base: Path, mount: Callable[..., MountedFaultFS], *options: str) -> list[Host]:
    hosts = [Host(base, name, mount(*options, backing=base / "server")) for name in "ab"]
    for host in hosts:
        assert host.run("join", "--name", host.name).returncode == 0
    return hosts


def verdict(hosts: list[Host]) -> str:
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(lambda host: host.run("doctor", "--probe", "--peer").stdout.splitlines()[-1], hosts)
    assert first == second
    return first


def test_locks_that_doctor_has_proved_can_be_declared_and_lose_nothing(
    tmp_path: Path, faultfs_factory: Callable[..., MountedFaultFS]
) -> None:
    hosts = first, second = two_hosts(tmp_path, faultfs_factory, "--forward-flock")
    assert "sotbus doctor --probe --peer" in second.run("send", "@a", "early").stderr
    said = verdict(hosts)
    setting = re.search(r'may share this folder.*set (shared_locks = "[^"]+")', said)
    assert setting, said
    for host in hosts:
        host.config.write_text(f"[comm]\n{setting[1]}\n")
    assert first.run("init").returncode == 0
    with ThreadPoolExecutor(4) as pool:
        done = list(pool.map(lambda number: hosts[number % 2].run("send", "@a", str(number)), range(SENDS)))
    assert [each.stderr for each in done if each.returncode] == []
    lines = second.world.inbox("a").read_text().splitlines()
    assert sorted(int(json.loads(line)["msg"]) for line in lines) == list(range(SENDS))


def test_doctor_refutes_locks_that_stay_on_each_host(
    tmp_path: Path, faultfs_factory: Callable[..., MountedFaultFS]
) -> None:
    said = verdict(two_hosts(tmp_path, faultfs_factory))
    assert said.startswith("verdict: do NOT")
    assert "the lock is not exclusive between them" in said
    assert "leave [comm] shared_locks unset" in said
