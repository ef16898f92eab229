"""The check for an agent's permission rules that let ``sotbus run`` start any command without a dialog."""

from __future__ import annotations

import os
import re
import shlex
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, ok, some, warning
from sotbus.admin.doctor.checks.hooks import programs_with_hooks
from sotbus.bus.jobs.interpreters import reads_script
from sotbus.client.session.record import Records
from sotbus.client.session.session import find_project
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.admin.doctor.place import Place

VALUE_OPTIONS = ("--config", "--name", "--to", "--expect")
"""The options of ``sotbus`` and ``sotbus run`` that take the next word as their value."""

INTERPRETER = re.compile(r"(ba|da|k|z|t?c|fi)?sh|i?python[\d.]*|perl|ruby|node|julia|R|Rscript")
"""Programs that run any code, unless the rule also names the script."""

LAUNCHER = re.compile(
    r"env|nohup|nice|setsid|stdbuf|sudo|time|timeout|xargs|srun|salloc|uvx?|conda|(micro)?mamba|pixi|poetry"
)
"""Programs that run the command in their arguments."""

LAUNCHER_ARGUMENT = re.compile(r"-.*|\w+=.*|[\d.]+[smhd]?|run")
"""A word between a launcher and its command: an option, a variable, a number, or the subcommand of ``uv run``."""

REMEDY = "replace each with a rule that names one script; see 'Permissions and sandboxes' in docs/jobs.md"


def run_rules(place: Place) -> Check:
    """Warn of each such rule in an agent's profiles, in the current project, and in those of running sessions."""
    if not (agents := programs_with_hooks(place)):
        raise NotChecked("no hooks are installed")
    projects = _project_folders(place)
    found = [
        rule
        for agent in agents
        for profile in agent.all_profiles()
        for rule, pattern in profile.allowed_commands(projects)
        if admits_any_command(pattern)
    ]
    if found:
        return warning(shown(f"an agent can run any command unasked: {some(list(dict.fromkeys(found)))}"), REMEDY)
    return ok("found no rule that lets 'sotbus run' start any command")


def _project_folders(place: Place) -> list[str]:
    """Return the working directories of doctor and of the running agents, and the checkouts that contain them."""
    folders = []
    with suppress(OSError):
        folders.append(os.getcwd())
    with suppress(NotChecked, OSError):
        folders += [record.folder for record in Records(place.folder, place.box).live() if record.folder]
    return list(dict.fromkeys(path for folder in folders for path in (folder, find_project(folder).root)))


def admits_any_command(pattern: str) -> bool:
    """Return whether a rule for ``sotbus`` leaves the choice of a job's program, or of its code, to the agent.

    Only the words before the first wildcard restrict the choice, since a wildcard also matches ``-- COMMAND``.

    :param pattern: a command line in which ``*`` matches any text.
    """
    if "*" not in pattern:
        return False
    *words, begun = _words(pattern.partition("*")[0] + "*")
    begun = begun.removesuffix("*")
    if not words:
        return os.path.basename(begun) == "sotbus"
    if os.path.basename(words[0]) != "sotbus":
        return False
    if not (words := _without_options(words[1:])):
        return "run".startswith(begun) or begun.startswith("-")
    return words[0] == "run" and _is_open(_without_options(words[1:]), begun)


def _words(line: str) -> list[str]:
    """Split the beginning of a command line, which may end inside quotes."""
    for quote in ("", "'"):
        with suppress(ValueError):
            return shlex.split(line + quote)
    return shlex.split(line + '"')


def _without_options(words: Sequence[str]) -> list[str]:
    while words and words[0].startswith("-"):
        words = words[2 if words[0] in VALUE_OPTIONS else 1 :]
    return list(words)


def _is_open(command: Sequence[str], begun: str) -> bool:
    """Return whether further words can make a command run anything. :param begun: the start of the next word."""
    if not command:
        is_fixed = begun and not begun.startswith("-") and not begun.endswith("/") and "=" not in begun
        return not is_fixed or _is_open([begun], "")
    program, *arguments = os.path.basename(command[0]), *command[1:]
    if not begun and (reads_script(command) or reads_script([*command, "sh"])):
        return True
    if LAUNCHER.fullmatch(program):
        while arguments and LAUNCHER_ARGUMENT.fullmatch(arguments[0]):
            del arguments[0]
        return _is_open(arguments, begun)
    if INTERPRETER.fullmatch(program):
        return all(word.startswith("-") for word in arguments)
    return program == "ssh"  # a remote shell interprets all its words
