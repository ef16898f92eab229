"""A program that runs a command in a new terminal, as pexpect and node-pty do: ``python pty_maker.py COMMAND...``.

It passes its input to the terminal, and the terminal's output back. With ``--monitor`` before the command, a second
process of its own leads the terminal and starts the command, as with sudo's ``use_pty``.
"""

import os
import pty
import subprocess
import sys


def main(words):
    if words[0] == "--lead":
        return subprocess.call(words[1:])
    if words[0] == "--monitor":
        words = [sys.executable, __file__, "--lead", *words[1:]]
    return os.waitstatus_to_exitcode(pty.spawn(words))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
