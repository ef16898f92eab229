"""``--grep`` refuses a pattern that would take all time or memory, and no other."""

import json
import re
import subprocess
import sys

import pytest

from sotbus.bus.feed import bounded_pattern
from sotbus.bus.feed.bounded_pattern import BoundedPattern, CostlyPattern

HUNGRY = "((?:a?){30000}){30000}[yz]"

SAFETY_BYTES = 3 << 30

MATCH = """import re, resource, sys
from sotbus.bus.feed.bounded_pattern import BoundedPattern, CostlyPattern
resource.setrlimit(resource.RLIMIT_AS, (int(sys.argv[2]),) * 2)
try:
    BoundedPattern(re.compile(sys.argv[1])).is_in("hello")
except CostlyPattern:
    print(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])
"""


@pytest.mark.slow
@pytest.mark.parametrize("command", ["log", "human feed"])
def test_each_command_refuses_a_pattern_without_end(world, command):
    world.sotbus("a", "join")
    world.inbox("a-vm").write_text(json.dumps({"from": "b", "to": "a-vm", "msg": "a" * 60 + "!"}) + "\n")
    done = world.sotbus("a", *command.split(), "--grep", "(a+)+$")
    assert (done.returncode, done.stdout, "simpler pattern" in done.stderr) == (1, "", True), done


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit that makes this test safe")
@pytest.mark.parametrize("limit", [SAFETY_BYTES, 150 << 20])
def test_a_pattern_gets_little_memory(limit):
    done = subprocess.run([sys.executable, "-c", MATCH, HUNGRY, str(limit)], capture_output=True, text=True, check=True)
    assert int(done.stdout) < 1 << 20  # in kilobytes


def test_many_slow_matches_are_refused_but_not_many_ordinary_ones(monkeypatch):
    monkeypatch.setattr(bounded_pattern, "MAX_CREDIT_S", 0.08)
    ordinary = BoundedPattern(re.compile(r"\w+@\w+"))
    assert not any(ordinary.is_in("the loss is falling " * 50) for _ in range(6000))
    slow = BoundedPattern(re.compile("(a+)+$"))
    with pytest.raises(CostlyPattern):
        any(slow.is_in("a" * 16 + "!") for _ in range(10_000))


@pytest.mark.parametrize("pattern", [".*error.*timeout", "(?i).*?ERROR.*timeout"])
def test_a_leading_wildcard_is_not_refused_on_a_long_line(pattern):
    bounded = BoundedPattern(re.compile(pattern))
    line = "timeout " * 30_000
    assert (bounded.is_in(line), bounded.is_in(f"{line} error: timeout")) == (False, True)
