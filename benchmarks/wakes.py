"""Wakes: how long after a message's filing its idle recipient hears of it, and what sessions without mail cost."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from uuid import UUID

from benchmarks.harness import ms, timed
from benchmarks.node_place import SOTBUS, NodePlace, ask
from sotbus.comm.client import Client
from sotbus.comm.settings import Settings
from sotbus.comm.state_mail import StateMail
from sotbus.machine.box import Box
from sotbus.machine.process_id import Processes
from sotbus.machine.processes import start_ticks
from sotbus.node.filing.unread_limit import UnreadLimit
from sotbus.node.recipients.addresses import open_mailboxes
from sotbus.node.recipients.children import Children
from sotbus.node.recipients.hand_over import HandOver
from sotbus.node.recipients.instances import Instances, Registration
from sotbus.node.recipients.reconciler import Reconciler
from sotbus.node.recipients.services import Services
from sotbus.node.store.store import Store
from sotbus.node.wake.loop import LOOK_S
from sotbus.node.wake.mail import SessionMail
from sotbus.resolve.local import INSTANCE

ROUNDS = 30
WOKEN_MS = 100.0
SESSIONS = 1000
CORE = 0.01
LOOKS = 20


def woken(base: Path) -> bool:
    """From the response to a send to the end of ``sotbus hook wait``, which wakes its session by that."""
    place = NodePlace(base, "vm")
    claude = base / "claude"
    claude.symlink_to(sys.executable)
    times: list[float] = []
    with place.running():
        for number in range(ROUNDS):
            watcher = subprocess.Popen(
                [claude, "-c", WATCHED, str(UUID(int=number)), *SOTBUS],
                env=place.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
                cwd=base,
                stdout=subprocess.PIPE,
                text=True,
            )
            assert watcher.stdout is not None
            address = watcher.stdout.readline().strip()
            while not place.status()["watchers"]:
                time.sleep(0.02)
            with place.connect_to(str(Path(place.socket).with_name("agent.sock"))) as sock:
                own = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}
                ask(sock, "register", {"harness": "pi", **own})
                sent = ask(sock, "send", {"to": address, "text": "x"})
                begun = time.perf_counter()
            assert sent.get("ok"), sent
            assert watcher.stdout.readline() == "2\n"
            times.append(time.perf_counter() - begun)
            watcher.wait()
    median = sorted(times)[ROUNDS // 2] * 1e3
    met = median <= WOKEN_MS
    print(f"woken after the response: {ms(times)} (target: at most {WOKEN_MS:g} ms) {'met' if met else 'MISSED'}")
    return met


WATCHED = """\
import subprocess, sys
conversation, *sotbus = sys.argv[1:]
own = {**__import__("os").environ, "CLAUDE_CODE_SESSION_ID": conversation}
run = lambda *words: subprocess.run([*sotbus, *words], env=own, input="{}", capture_output=True, text=True)
print(run("register", "--conversation", conversation).stdout.strip(), flush=True)
print(run("hook", "wait", "--harness", "claude").returncode, flush=True)
"""
"""A harness with one session, and its watcher."""


def idle(base: Path) -> bool:
    """The part of a core that the look for new mail takes with many sessions that have none."""
    state = base / "state"
    state.mkdir(mode=0o700)
    store, box = Store(str(state / "node.db")), Box.here(os.environ)
    processes = Processes(box)
    instances = Instances(processes, store, time.time)
    own = processes.named(os.getpid(), int(start_ticks(os.getpid()) or 0))
    for number in range(SESSIONS):
        instances.register(Registration("claude", str(UUID(int=number)), own, shared=True))
    client = Client(StateMail(str(state), INSTANCE), box, {}, Settings(), notify=print)
    children = Children(instances, store, time.time)
    targets = open_mailboxes(str(state), store, Settings(), UnreadLimit(1, 1))
    reconciler = Reconciler(client, instances, children, HandOver(client, targets, children))
    mail = SessionMail({INSTANCE: client}, Services(processes, store, time.time), reconciler)
    looks = [timed(lambda: [mail.sizes(one) for one in instances]) for _ in range(LOOKS)]
    core = sorted(looks)[LOOKS // 2] / LOOK_S
    store.close()
    met = "met" if core <= CORE else "MISSED"
    print(f"{SESSIONS} idle sessions: {core:.2%} of a core (target: at most {CORE:.0%}) {met}")
    return core <= CORE


BENCHMARKS = (woken, idle)
