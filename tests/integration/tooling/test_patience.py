"""The extended timeouts reach every kind of process, and only the tests that want them."""

import importlib
import sys

import pytest
from support import fork_server, patience
from support.paths import TESTS

from sotbus.node.handlers import table
from sotbus.state import values

SHOW = """
from support.sotbus_command import use_test_machine
use_test_machine()
from sotbus.node.handlers import recipient_note, table
print(recipient_note.LOOK_S, table.ANSWER_S, table.OPERATIONS["comm.file"].bound_s)
"""


@pytest.mark.parametrize("start", [{}, {"TEST_COLD": "1"}], ids=["forked", "cold"])
@pytest.mark.parametrize("extra_s", [patience.EXTRA_S, pytest.param(0, marks=pytest.mark.real_timeouts)])
def test_a_test_and_its_commands_have_the_same_timeouts(world, start, extra_s):
    command = [sys.executable, "-c", SHOW]
    done = fork_server.run(command, env=world.environ(start), cwd=TESTS, capture_output=True, check=True)
    note_s, answer_s, bound_s = map(float, done.stdout.split())
    assert note_s == 0.5 + extra_s
    assert answer_s == values.ANSWER_S == 4.5 + extra_s
    assert bound_s == table.OPERATIONS["comm.file"].bound_s


def test_every_listed_timeout_exists():
    for module, names in patience.TIMEOUTS.items():
        for name in names:
            assert getattr(importlib.import_module(module), name) > patience.EXTRA_S
