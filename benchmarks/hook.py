"""What the hooks of a coding agent cost: those of each tool use, and the check at the end of a turn."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys
from pathlib import Path

from benchmarks.harness import at_most, ms, paired, ratio
from benchmarks.place import client
from sotbus.comm.session import membership
from sotbus.plugin.harnesses import harness_named
from sotbus.wire import message

ROUNDS = 30
LINES = 100_000
LOADED = 1000
"""Tool uses in a minute."""

SESSION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


def cold(base: Path) -> bool:
    """The whole process of a tool use that finds nothing due, and of a turn's end with a long mailbox."""
    handle = membership.join(client(base, "alpha")).handle
    line = message.encode("beta", handle, "beta", "x" * 100, message.stamp(1.8e9))
    (base / "comm" / "inbox" / f"{handle}.jsonl").write_bytes(line * LINES)
    environ, given = _environ(base), json.dumps({"session_id": SESSION}).encode()

    def run(*words: str) -> None:
        subprocess.run(words, check=True, env=environ, cwd=base / "alpha", input=given, stdout=subprocess.DEVNULL)

    def python() -> None:
        run(sys.executable, "-c", "pass")

    def hook(event: str) -> None:
        run(str(Path(sys.executable).with_name("sotbus")), "hook", event, "--harness", "claude")

    hook("tool")
    hook("turn-end")
    met = True
    for event, limit in (("tool", 3.0), ("turn-end", 5.0)):
        hooks, bare = paired(lambda event=event: hook(event), python, ROUNDS)  # type: ignore[misc]
        print(f"hook {event}: {ms(hooks)}; python -c pass: {ms(bare)}")
        met = at_most(f"hook {event} / python -c pass", ratio(hooks, bare), limit) and met
    return met


def load(base: Path) -> bool:
    """A thousand tool uses of Claude Code a minute: the processor time that their hooks add to the shells."""
    membership.join(client(base, "alpha"))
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
    return at_most("share of a core that the hooks add, in percent", (hooks_s - shells_s) / 60 * 100, 1.0)


def _environ(base: Path) -> dict[str, str]:
    return {k: v for k, v in os.environ.items() if not k.startswith(("SOT", "PYTHON"))} | {
        "CLAUDE_CODE_SESSION_ID": SESSION,
        "SOT_COMM_HOME": str(base / "comm"),
        "SOT_COMM_SELF_FILE": str(base / "comm" / "self" / "pin-alpha.txt"),
        "XDG_CACHE_HOME": str(base),
        "XDG_CONFIG_HOME": str(base),
    }


BENCHMARKS = (cold, load)
