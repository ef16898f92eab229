"""What the hooks of a coding agent cost: those of each tool use, and the check at the end of a turn."""

from __future__ import annotations

import json
import os
import resource
import subprocess
from collections import defaultdict
from pathlib import Path

from benchmarks.agent_place import PYTHON, SOTBUS, Agent, Home
from benchmarks.harness import at_most, ms, ratio, sized, until_idle
from benchmarks.place import client
from sotbus.client.session import join
from sotbus.plugin.harnesses import harness_named
from sotbus.wire import message

ROUNDS = sized(25, 1)
LINES = sized(100_000, 100)
LOADED = sized(1000, 5)
"""Tool uses in a minute."""

TARGET = 7.0
"""A multiple of the CPU time of ``python -c pass``."""

SESSION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


def cold(base: Path) -> None:
    """The CPU time of whole processes of a registered agent's hooks, each started while the node is idle."""
    home = Home(base)
    cpu: dict[str, list[float]] = defaultdict(list)
    with home.running() as node, home.agent("alpha") as alpha, home.agent("beta") as beta:

        def timed(name: str, agent: Agent, event: str, *, holds: bool = False) -> None:
            until_idle(node)
            cpu["python"].append(agent.run(*PYTHON).cpu_s)
            until_idle(node)
            ran = agent.hook(event)
            if bool(ran.output) != holds:
                raise RuntimeError(f"hook {event} printed {ran.output!r}")
            cpu[name].append(ran.cpu_s)
            agent.respond(ran.output)

        line = message.encode("gamma", beta.handle, "gamma", "x" * 100, message.stamp())
        (home.comm / "inbox" / f"{beta.handle}.jsonl").write_bytes(line * LINES)
        beta.respond(beta.hook("turn-end").output)  # is held once for them
        for _ in range(ROUNDS):
            alpha.hook("prompt")
            timed("tool", alpha, "tool")
            beta.run(SOTBUS, "send", alpha.address, "x" * 200)
            timed("turn-end, held for a message", alpha, "turn-end", holds=True)
            timed("turn-end, after that message", alpha, "turn-end")
            timed("prompt", alpha, "prompt")
            timed("turn-end without mail", alpha, "turn-end")
            timed(f"turn-end with {LINES:,} unread lines", beta, "turn-end")
    bare = cpu.pop("python")
    print(f"python -c pass: {ms(bare)}")
    for name, times in cpu.items():
        print(f"hook {name}: {ms(times)}")
    for name, times in cpu.items():
        at_most(f"CPU time of hook {name} / python -c pass", ratio(times, bare), TARGET)


def load(base: Path) -> None:
    """A thousand tool uses of Claude Code a minute: the processor time that their hooks add to the shells."""
    join.join(client(base, "alpha"))
    events = harness_named("claude").installer({}).hooks()["PostToolUse"]
    command = events[0]["hooks"][0]["command"]
    environ, given = _environ(base), json.dumps({"session_id": SESSION}).encode()

    def used_s(line: str) -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        for _ in range(LOADED):
            subprocess.run(["/bin/sh", "-c", line], env=environ, cwd=base / "alpha", input=given, check=False)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    hooks_s, shells_s = used_s(command), used_s(":")
    print(f"{LOADED} hooks: {hooks_s:.2f} s of a processor; as many shells that do nothing: {shells_s:.2f} s")
    at_most("the hooks add", (hooks_s - shells_s) / 60 * 100, 1.0, "% of a core")


def _environ(base: Path) -> dict[str, str]:
    return {k: v for k, v in os.environ.items() if not k.startswith(("SOT", "PYTHON"))} | {
        "CLAUDE_CODE_SESSION_ID": SESSION,
        "SOT_COMM_HOME": str(base / "comm"),
        "SOT_COMM_SELF_FILE": str(base / "comm" / "self" / "pin-alpha.txt"),
        "XDG_CACHE_HOME": str(base),
        "XDG_CONFIG_HOME": str(base),
    }


BENCHMARKS = (cold, load)
