"""A call to the node imports no slow module (docs/adr/0002-cold-start.md)."""

import subprocess
import sys
from pathlib import Path

import pytest

import sotbus

CALL = """\
import os, sys
import sotbus.client.waiting
from sotbus.client.node import NodeClient
from sotbus.machine import runtime_folder
runtime_folder.RUN_USER = runtime_folder.TMP = os.environ["TEST_TMP"]
[inbox] = NodeClient(os.environ, "vm", comm_home=os.environ["SOT_COMM_HOME"]).recipients()
print(*sys.modules)
"""


@pytest.mark.quick
def test_finding_and_calling_the_node_imports_no_slow_module(nodes):
    nodes.serve()
    env = nodes.environ({"PYTHONPATH": str(Path(sotbus.__file__).parents[1])})
    loaded = subprocess.check_output([sys.executable, "-S", "-c", CALL], env=env, text=True).split()
    slow = {"logging", "pluggy", "trio"}
    assert slow.intersection(loaded) == set()
