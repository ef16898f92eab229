"""The completion scripts in interactive shells on a terminal: what a line becomes after Tab."""

import os
import shlex
import subprocess
import sys

import pytest
from support.tools import require_tool
from support.world import ENTRY, amend, until

FILE = "a file's name.toml"

SHELLS = [
    ("bash --norc -i", 'eval "$(sotbus completion bash)"'),
    ("bash --norc -i +O hostcomplete", "source <(sotbus completion bash)"),
    ("zsh -f -i", 'autoload compinit; compinit -uD; eval "$(sotbus completion zsh)"'),
    ("zsh -f -i", "autoload compinit; compinit -uD; source <(sotbus completion zsh)"),
    ("fish --no-config -i", "sotbus completion fish | source"),
]

COMPLETED = {
    "sen": "send",
    "--vers": "--version",
    "join --e": "join --expertise",
    "comm unr": "comm unread",
    "comm doc": "comm doc",
    "--config F comm --config F whoa": "--config F comm --config F whoami",
    "--config=F doc": "--config=F doctor",
    "--config a": f"--config {FILE}",
    "serve --log=a": f"serve --log={FILE}",
    "config check a": f"config check {FILE}",
    "config show a": "config show a",
    "keys trust --role h": "keys trust --role hub",
    "status wo": "status working",
    "send @": "send @b-vm",
    "ask --json --expires=2h @b": "ask --json --expires=2h @b-vm",
    "log --from @b-vm @b": "log --from @b-vm @b-vm",
    "list @": "list @",
}


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize(("shell", "load"), SHELLS)
def test_tab_completes_commands_options_files_and_handles(world, shell, load):
    program, *options = shell.split()
    world.sotbus("b", "join")
    amend(world, "b$(touch evaluated)")
    cwd, typed, wrapper = world.project("shell"), world.base / "typed", world.base / "sotbus"
    (cwd / FILE).touch()
    typed.touch()
    real = shlex.join([sys.executable, str(ENTRY)])
    wrapper.write_text(f'#!/bin/sh\n[ "$1" = completion ] && exec {real} "$@"\necho "$*" >> ../../typed\n')
    wrapper.chmod(0o755)
    env = world.environ({"PATH": f"{world.base}:{os.environ['PATH']}"})
    keyboard, terminal = os.openpty()
    command = [require_tool("setsid", "util-linux"), "--ctty", require_tool(program, program), *options]
    with (
        open(keyboard, "r+b", buffering=0) as screen,
        subprocess.Popen(command, cwd=cwd, env=env, stdin=terminal, stdout=terminal, stderr=terminal) as process,
    ):
        try:
            os.close(terminal)
            os.set_blocking(keyboard, False)
            screen.write("".join([f"{load}\n", *(f"sotbus {line}\t\n" for line in COMPLETED)]).encode())
            until(lambda: not screen.read() and typed.read_text().count("\n") == len(COMPLETED))
        finally:
            process.kill()
    assert [line.rstrip("=") for line in typed.read_text().splitlines()] == list(COMPLETED.values())
    assert os.listdir(cwd) == [FILE]
