"""The demos print no stray note, and leave their standard input to the shell."""

import os
import pty
import re
import subprocess
import sys

import pytest
from support.paths import ROOT

NEXT_LINE = b"make test\n"

STORY_NOTES = re.compile(r"is idle|was waiting for this reply|cut 22 bytes")
"""The notes that the demo means to show."""


def stray_lines(demo, stdin):
    done = subprocess.run([sys.executable, ROOT / "demo" / demo], stdin=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    notes = re.findall(r"\b(?:note|warning|hint): .*", done.stdout)
    return [note for note in notes if not STORY_NOTES.search(note)] + done.stderr.splitlines()


def test_the_demo_in_a_terminal_leaves_the_next_pasted_line():
    master, slave = pty.openpty()
    with open(master, "wb", buffering=0) as keyboard, open(slave, "rb", buffering=0) as terminal:
        keyboard.write(NEXT_LINE)
        assert stray_lines("demo.py", terminal) == []
        os.set_blocking(slave, False)
        assert terminal.read(100) == NEXT_LINE


@pytest.mark.slow
@pytest.mark.parametrize("demo", ["demo.py", "day.py", "conversation.py", "doors.py"])
def test_a_demo_leaves_a_pipe_unread(demo):
    reader, writer = os.pipe()
    os.write(writer, NEXT_LINE)
    os.close(writer)
    with open(reader, "rb") as pipe:
        assert stray_lines(demo, pipe) == []
        assert pipe.read() == NEXT_LINE


@pytest.mark.slow
@pytest.mark.parametrize("path", [os.devnull, __file__], ids=["null", "file"])
def test_the_demo_ignores_a_file(path):
    with open(path, "rb") as file:
        assert stray_lines("demo.py", file) == []
