"""``make pictures``: run ``sotbus top`` in an 80 x 29 tmux window, and save the screen as an SVG file.

Two nodes, their link, the hooks and the mail are real. As in ``demo.py``, shells stand in for the agents.
"""

from __future__ import annotations

import io
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, redirect_stdout
from pathlib import Path

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

from demo import TIMEOUT_S, Shell, environment, link_on_loopback, new_box, node, proving_folder, sotbus

COLUMNS, ROWS = 80, 29

BURSTS = (1, 0, 2, 4, 1, 0, 0, 3, 6, 2, 1, 0, 2, 1, 0, 5, 3, 1, 0, 1, 2, 4, 2, 0, 1, 3, 1, 2)
"""Messages to send in a row."""

LAST_MESSAGE = "may I restart the database?"


def start(stack: ExitStack, box: Path, name: str, harness: str, *events: str, status: str = "") -> Shell:
    shell = stack.enter_context(Shell(name, box, harness))
    shell.run(f"sotbus join --name {name}")
    for event in ("start", *events):
        shell.run(f"sotbus hook {event} --harness {harness} >/dev/null")
    if status:
        shell.run(f"sotbus status {status}")
    return shell


def start_boxes(base: Path, stack: ExitStack) -> tuple[Path, Path]:
    """Start the linked nodes of one person, whose inbox is on the first."""
    desk, gpu = (new_box(base / host) for host in ("desk", "gpu"))
    for box in (desk, gpu):
        config = box / "config" / "sotbus" / f"{box.name}.toml"
        config.write_text(config.read_text().replace("[node]\n", "", 1) + '\n[node]\nuser = "lab"\n')
    link_on_loopback(desk, gpu, "--same-user")
    for box in (desk, gpu):
        stack.enter_context(node(box))
    while json.loads(sotbus(desk, "peers", "--json"))["state"] != "up":
        time.sleep(0.1)
    return desk, gpu


def converse(asker: Shell, responder: Shell, address: str, question: str, answer: str) -> None:
    sent = json.loads(asker.run(f"sotbus send --json {address} {shlex.quote(question)} 2>/dev/null"))
    responder.run("sotbus poll")
    responder.run(f"sotbus reply {sent['id']} {shlex.quote(answer)}")
    asker.run("sotbus poll")


def open_top(base: Path, box: Path, stack: ExitStack) -> list[str]:
    """Start ``top`` in a tmux window, and return the command that prints its screen."""
    tmux = ["tmux", "-u", "-S", str(base / "tmux"), "-f", "/dev/null"]
    environ = {key: value for key, value in environment(box).items() if key != "NO_COLOR"}
    window = ["new-session", "-d", "-x", str(COLUMNS), "-y", str(ROWS), "sotbus top --every 1s"]
    subprocess.run([*tmux, *window], env=environ, check=True)
    stack.callback(subprocess.run, [*tmux, "kill-server"], check=False)
    return [*tmux, "capture-pane", "-p", "-e", "-N"]


def capture(base: Path, stack: ExitStack) -> str:
    desk, gpu = start_boxes(base, stack)
    api = start(stack, desk, "api", "claude", "prompt", status="working 'migrating the orders table'")
    web = start(stack, desk, "web", "codex", "prompt", status="working 'fixing the checkout tests'")
    docs = start(stack, desk, "docs", "claude", status="done 'release notes are drafted'")
    train = start(stack, gpu, "train", "claude", "prompt")
    start(stack, gpu, "eval", "codex", "prompt")
    docs.run(f"sotbus run --name 'link check' -- tail --pid {os.getpid()} -f /dev/null")
    print_screen = open_top(base, desk, stack)
    for count in 2 * BURSTS:
        api.run(f"sleep 0.5 && seq {count} | xargs -r -n1 sotbus send train@gpu shard")
    train.run("sotbus poll")
    converse(docs, web, "web", "is the new checkout in this release?", "yes, behind a flag")
    docs.begin("sotbus hook wait --harness claude")
    converse(web, api, "api", "which port does the service listen on?", "8080; see docs/ports.md")
    converse(api, train, "train@gpu", "which checkpoint is the best?", "step 4200, with a loss of 0.12")
    api.run(f"sotbus send human {shlex.quote(LAST_MESSAGE)}")
    while True:
        screen = subprocess.run(print_screen, capture_output=True, text=True, check=True).stdout
        if LAST_MESSAGE in screen and "Needs you" in screen:
            return screen
        time.sleep(0.1)


def as_svg(screen: str) -> str:
    console = Console(file=io.StringIO(), record=True, width=COLUMNS, color_system="truecolor")
    console.print(Text.from_ansi(screen.rstrip("\n")), crop=True, no_wrap=True)
    svg = console.export_svg(title="sotbus top", theme=MONOKAI, unique_id="top")
    svg = svg.replace("<svg ", '<svg xml:space="preserve" ', 1)
    return re.sub(r"@font-face \{.*?\}\s*", "", svg, flags=re.DOTALL)  # use local fonts, and load nothing


def main(path: str) -> None:
    if not shutil.which("tmux"):
        sys.exit("make pictures needs tmux")
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"no picture within {TIMEOUT_S} s"))
    signal.alarm(TIMEOUT_S)
    with tempfile.TemporaryDirectory(prefix="sotbus-demo-", dir=proving_folder()) as folder, ExitStack() as stack:
        with redirect_stdout(io.StringIO()):
            screen = capture(Path(folder), stack)
        Path(path).write_text(as_svg(screen), encoding="utf-8")
    print(f"wrote {path}")


if __name__ == "__main__":
    main(sys.argv[1])
