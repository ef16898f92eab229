"""A stand-in for Claude Code's terminal: a box of one line between two borders. It logs each key that it gets.

It first runs the command in ``$JOIN``, if there is one, as a hook of the session; and the one in ``$TURN`` for each
line. With ``slow`` it shows keys only after SIGUSR1.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import termios
import time
import tty

RULE = "─"


def run(name: str) -> None:
    """Run the command in a variable, as an agent runs its hooks and its tools."""
    subprocess.run(shlex.split(os.environ.get(name, "true")), stdout=subprocess.DEVNULL, check=True)


def draw(text: str, width: int) -> None:
    """The screen, with the cursor behind the text."""
    if "shell" in sys.argv:
        print(f"\x1b[2J\x1b[H$ {text}", end="", flush=True)
        return
    suggestion = "" if text or "suggest" not in sys.argv else "\x1b[2mtry this\x1b[22m"
    back = f"\x1b[{len('try this')}D" if suggestion else ""
    box = f"{RULE * width}\r\n\r\n{RULE * width}\x1b[4;1H❯\xa0{text}{suggestion}{back}"
    print(f"\x1b[2J\x1b[H● Done.\r\n\r\n{box}", end="", flush=True)


def main() -> None:
    run("JOIN")
    if "slow" in sys.argv:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    log = open(sys.argv[1], "ab", buffering=0)  # noqa: SIM115 - for as long as it runs
    text = "half a line" if "draft" in sys.argv else ""
    before = termios.tcgetattr(0)
    tty.setraw(0)
    try:
        while True:
            draw(text, os.get_terminal_size().columns)
            if "changing" in sys.argv:
                print(f"\x1b7\x1b[1;1H{time.monotonic_ns()}\x1b8", end="", flush=True)
                time.sleep(0.05)
                continue
            keys = os.read(0, 1024)
            log.write(keys)
            if keys == b"\x03":
                return
            if "slow" in sys.argv:
                signal.sigwait([signal.SIGUSR1])
            if keys.endswith(b"\r"):
                run("TURN")
            text = "" if keys.endswith(b"\r") else text + keys.decode("utf-8", "replace")
    finally:
        termios.tcsetattr(0, termios.TCSADRAIN, before)


if __name__ == "__main__":
    main()
