"""The commands of a conversation between two agents, as whole processes, beside ``python -c pass`` and hcom."""

from __future__ import annotations

from collections import defaultdict
from contextlib import closing
from functools import partial
from pathlib import Path

from benchmarks import hcom
from benchmarks.agent_place import PYTHON, SOTBUS, Agent, Home
from benchmarks.harness import at_most, ms, ratio, sized, skip, until_idle
from benchmarks.rival import Rival

ROUNDS = sized(20, 1)

TARGETS = {"send NAME": 6.0, "send @handle": 6.0, "reply": 6.0, "poll": 7.0, "comm-poll.sh": 7.0, "comm send": 8.0}
"""Multiples of the CPU time of ``python -c pass``.

A wake that is typed into a terminal names the wrapper ``comm-poll.sh``. ``comm send`` appends by itself, and so loads a
delivery.
"""


def commands(base: Path) -> None:
    """Each command starts while the node is idle. Each send wakes its recipient, and each poll shows one message."""
    home = Home(base)
    wall: dict[str, list[float]] = defaultdict(list)
    cpu: dict[str, list[float]] = defaultdict(list)
    hcom_wall: list[float] = []
    rival = Rival("hcom")
    with home.running() as node, home.agent("alpha") as alpha, home.agent("beta") as beta, closing(rival):
        other = None
        if hcom.is_available():
            other = rival.attempt(lambda: rival.stack.enter_context(hcom.joined(base / "hcom")))
        else:
            skip("the comparison with hcom", hcom.NEEDS)

        def timed(name: str, agent: Agent, *words: str, expect: str = "") -> str:
            until_idle(node)
            ran = agent.run(*words, expect=expect)
            wall[name].append(ran.wall_s)
            cpu[name].append(ran.cpu_s)
            return ran.output

        def rest(agent: Agent) -> None:
            agent.hook("turn-end")
            until_idle(agent.watch())

        for number in range(ROUNDS):
            text = f"round {number}: ".ljust(200, "x")
            rest(beta)
            timed("python", alpha, *PYTHON)
            timed("send NAME", alpha, SOTBUS, "send", beta.address, text, expect="delivered")
            beta.woken()
            shown = timed("poll", beta, SOTBUS, "poll", expect=text)
            rest(alpha)
            timed("reply", beta, SOTBUS, "reply", shown.partition(", id ")[2].partition("]")[0], text)
            alpha.woken()
            timed("comm-poll.sh", alpha, str(home.comm / "bin/comm-poll.sh"), expect=text)
            rest(beta)
            timed("python", alpha, *PYTHON)
            timed("send @handle", alpha, SOTBUS, "send", f"@{beta.handle}", text, expect="filed")
            beta.woken()
            beta.run(SOTBUS, "poll", expect=text)
            rest(beta)
            timed("comm send", alpha, SOTBUS, "comm", "send", f"@{beta.handle}", text, expect="filed")
            beta.woken()
            beta.run(SOTBUS, "poll", expect=text)
            if other:
                until_idle(node)
                if sent := rival.attempt(partial(other.send, text)):
                    hcom_wall.append(sent.wall_s)
    for name, times in wall.items():
        print(f"{name}: {ms(times)}; CPU time {ms(cpu[name])}")
    for name, target in TARGETS.items():
        at_most(f"CPU time of {name} / python -c pass", ratio(cpu[name], cpu["python"]), target)
    if other and not rival.has_failed:
        print(f"hcom send: {ms(hcom_wall)}")
        for name in ("send @handle", "send NAME"):
            print(f"  {name} / hcom send: {ratio(wall[name], hcom_wall):.2f} x")


BENCHMARKS = (commands,)
