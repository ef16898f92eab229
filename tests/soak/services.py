"""Five clients ask one service and never poll, while the service is killed and the nodes are restarted."""

from __future__ import annotations

import json
import random
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

import psutil
from soak import resources
from soak.service_programs import WAIT_S
from support.federation import Federation, Site
from support.world import until

PROGRAMS = Path(__file__).with_name("service_programs.py")
CLIENTS = [f"client{number}" for number in range(5)]
CONFIG = "[limits]\npeer_per_min = 1000000\n[mail]\nmax_unread = 50\n"
"""A link's own limit would allow only 100 questions a second."""

PARTS = 5
"""Times and memory are reported for so many parts of the run."""

LOOK_S = 0.1


class ServiceRun:
    """The nodes and programs. The clients are on the first site, and the service on the last."""

    def __init__(self, base: Path, stack: ExitStack, *, is_linked: bool) -> None:
        self._base = base
        self._stack = stack
        federation = Federation(base, stack)
        self.sites = [federation.site(name) for name in (("ann.desk", "ann.rig") if is_linked else ("ann.rig",))]
        for site in self.sites:
            site.more_config = CONFIG
        if is_linked:
            federation.link(*self.sites, same_user=True, hold="1d")
        federation.start()
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.mib: dict[str, list[float]] = defaultdict(lambda: [0.0] * PARTS)
        self.cpu_s: dict[str, list[float]] = defaultdict(lambda: [0.0] * PARTS)
        self._cpu_by_pid: dict[int, float] = {}

    def output(self, name: str) -> Path:
        return self._base / f"{name}.out"

    def start(self, site: Site, name: str, *words: str) -> None:
        with self.output(name).open("w") as out, (self._base / f"{name}.log").open("a") as log:
            command = [sys.executable, "-P", PROGRAMS, *words]
            program = subprocess.Popen(command, env=site.environ(), cwd=site.base, stdout=out, stderr=log)
        self.programs[name] = self._stack.enter_context(program)
        self._stack.callback(program.kill)

    def start_service(self) -> None:
        self.start(self.sites[-1], "service", "serve")
        until(self.output("service").read_text)

    def kill_service(self) -> None:
        self.programs["service"].kill()
        self.programs["service"].wait()
        self.start_service()

    def restart_node(self, number: int) -> None:
        """Restart the nodes in turn, each after SIGKILL and then after SIGTERM."""
        site = self.sites[number // 2 % len(self.sites)]
        site.process.end(signal.SIGTERM if number % 2 else signal.SIGKILL)
        site.start()
        site.until_linked()

    def sample(self, part: int) -> None:
        """Record each process's memory, and its CPU time without that of its start."""
        for name, program in {**{site.name: site.process.process for site in self.sites}, **self.programs}.items():
            assert program.poll() is None, f"{name} has ended"
            now = resources.sample(psutil.Process(program.pid), 0)
            self.mib[name][part] = max(self.mib[name][part], now.mib)
            self.cpu_s[name][part] += now.cpu_s - self._cpu_by_pid.get(program.pid, now.cpu_s)
            self._cpu_by_pid[program.pid] = now.cpu_s

    def mail(self) -> tuple[Counter[str], Counter[str]]:
        """Count the copies of each request and of each reply in the mailboxes."""
        texts = [text for site in self.sites for text in site.texts() if text.startswith("client")]
        return Counter(text for text in texts if " by " not in text), Counter(text for text in texts if " by " in text)

    def unanswered(self) -> set[str]:
        """Return the requests without a reply, except those that were withdrawn because their ask failed."""
        requests, replies = self.mail()
        asks = [json.loads(line) for name in CLIENTS for line in self.output(name).read_text().splitlines()]
        failed = {text for text, outcome, _ in asks if outcome == "unknown"}
        return requests.keys() - failed - {reply.partition(" by ")[0] for reply in replies}


def run(base: Path, asks: int, faults: int, seed: int, *, is_linked: bool) -> list[str]:
    """Print a report, and return the problems.

    :param faults: how often the service is killed, and how often a node is restarted.
    """
    each = asks // len(CLIENTS)
    with ExitStack() as stack:
        rig = ServiceRun(base, stack, is_linked=is_linked)
        rig.start_service()
        for name in CLIENTS:
            rig.start(rig.sites[0], name, "ask", name, "stage@rig", str(each))
        _disturb(rig, each * len(CLIENTS), faults, random.Random(seed))
        with suppress(AssertionError):  # they are reported below
            until(lambda: not rig.unanswered(), WAIT_S)
        return _judge(rig)


def _disturb(rig: ServiceRun, asks: int, faults: int, chance: random.Random) -> None:
    """Spread the faults over the asks, and return when all are done."""
    due_at = [asks * (number + chance.uniform(0.5, 1)) / (2 * faults + 1) for number in range(2 * faults)]
    done = struck = 0
    with ExitStack() as stack:
        journals = [stack.enter_context(rig.output(name).open()) for name in CLIENTS]
        until(lambda: all(rig.output(name).stat().st_size for name in CLIENTS), WAIT_S)
        while done < asks or struck < len(due_at):
            time.sleep(LOOK_S)
            done += sum(journal.read().count("\n") for journal in journals)
            rig.sample(min(PARTS - 1, PARTS * done // asks))
            if struck < len(due_at) and done >= due_at[struck]:
                if struck % 2:
                    rig.restart_node(struck // 2)
                else:
                    rig.kill_service()
                struck += 1


def _judge(rig: ServiceRun) -> list[str]:
    outcomes: dict[str, set[str]] = defaultdict(set)
    times_ms: list[list[float]] = [[] for _ in range(PARTS)]
    for name in CLIENTS:
        journal = rig.output(name).read_text().splitlines()
        for number, (text, outcome, took_s) in enumerate(map(json.loads, journal)):
            outcomes[outcome].add(text)
            if outcome == "answered":
                times_ms[PARTS * number // len(journal)].append(1000 * took_s)
    requests, replies = rig.mail()
    unanswered = rig.unanswered()
    again = len(replies) - len({reply.partition(" by ")[0] for reply in replies})
    print("asks:", ", ".join(f"{len(texts):,} {outcome}" for outcome, texts in outcomes.items()))
    print(f"requests filed: {len(requests):,}; answered again after a kill of the service: {again}")
    print("median ms of an ask, by part of the run:", *(f"{median(part):.1f}" if part else "-" for part in times_ms))
    for name, sizes in rig.mib.items():
        print(f"{name}: peak MiB", *(f"{size:.1f}" for size in sizes), end="; ")
        print("CPU s", *(f"{used_s:.1f}" for used_s in rig.cpu_s[name]))
    found = {
        "requests without a reply": unanswered,
        "asks that did not return their reply": outcomes["unanswered"],
        "requests filed although refused": outcomes["refused"] & requests.keys(),
        "requests filed twice": {text for text, copies in requests.items() if copies > 1},
        "replies doubled by one run of the service": {text for text, copies in replies.items() if copies > 1},
    }
    for what, texts in found.items():
        print(f"{what}: {len(texts)}")
    problems = [f"{what}, such as {min(texts)!r}" for what, texts in found.items() if texts]
    if not times_ms[-1]:
        problems.append("no ask was answered in the last part of the run")
    return problems
