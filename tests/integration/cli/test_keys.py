"""Tests of ``sotbus keys`` that need other processes."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.cli.keys import ONE, run

from sotbus.config import peers

pytestmark = pytest.mark.usefixtures("key_folder")


def test_the_shown_command_goes_through_a_shell_whatever_the_key_has() -> None:
    for at in range(0, len(peers.Z85), 40):
        key = peers.Z85[at : at + 40]
        done = subprocess.run(
            ["sh", "-c", shlex.join(["printf", "%s", key])], capture_output=True, text=True, check=True
        )
        assert done.stdout == key


@pytest.mark.quick
def test_only_new_loads_zeromq_and_nothing_loads_trio(key_folder: Path, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    run("new", host="made")
    code = """
import sys
from sotbus.cli import main
from sotbus.comm import Box
from sotbus.plugin import own_node
own_node.own_user = lambda *_: "ann"
status = main.main(["keys", *sys.argv[2:]], Box(sys.argv[1], sys.argv[1], None, None))
print("loaded", *sorted({"zmq", "trio", "pluggy"} & set(sys.modules)))
sys.exit(status)
"""
    for words, loaded in [
        (("made", "show"), "loaded pluggy"),
        (("made", "trust", "bob.box2", ONE), "loaded"),
        (("fresh", "new"), "loaded pluggy zmq"),
    ]:
        done = subprocess.run([sys.executable, "-c", code, *words], capture_output=True, text=True, check=True)
        assert done.stdout.splitlines()[-1] == loaded, words
