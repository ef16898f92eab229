"""How ``sotbus spawn`` starts opencode (as of 1.19.5 and 2.2.5)."""

import re
import subprocess
from collections.abc import Sequence
from itertools import takewhile

PROMPT = "You were started by 'sotbus spawn' with a task. Read it with 'sotbus poll', then carry it out."

SUBCOMMANDS = {"run", "serve", "web", "acp", "attach"}
"""The ways to run an agent that take no ``--prompt``."""

VERSION_S = 20.0
"""How long ``--version`` may take, in seconds."""


def command_line(command: Sequence[str], *, has_task: bool) -> list[str]:
    """The command line to start opencode with.

    The shared service of version 2 cannot give one conversation an identity of its own choosing, so a spawned session
    gets a private server. A conversation exists only from its first prompt, so a task needs one even if a node runs.
    """
    program, *given = command
    before = list(takewhile("--".__ne__, given))
    options = {word.partition("=")[0] for word in before}
    subcommand = given[0] if given and given[0] in SUBCOMMANDS else ""
    added = []
    if subcommand in ("", "run") and not options & {"--standalone", "--server"} and _major_version(program) >= 2:
        added.append("--standalone")
    if has_task and not subcommand and "--prompt" not in options:
        added += ["--prompt", PROMPT]
    return [program, *before, *added, *given[len(before) :]]


def _major_version(program: str) -> int:
    """0 if the program does not say; starting it then shows why."""
    try:
        done = subprocess.run(
            [program, "--version"], stdin=subprocess.DEVNULL, capture_output=True, timeout=VERSION_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return 0
    found = re.search(rb"(\d+)\.\d+\.\d+", done.stdout)
    return int(found[1]) if found else 0
