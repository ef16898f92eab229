"""The refusal of input that a command with a text would drop, as in ``cat fix.diff | sotbus send bob 'see this'``."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.cli.message_text import FORMS, NOTES, AmbiguousText
from sotbus.errors import EX_FAILED, EX_USAGE
from sotbus.machine import standard_input
from sotbus.plugin.defaults import read_process

if TYPE_CHECKING:
    from argparse import Namespace

AS_ARGUMENT = '"$(cat FILE)"'

IGNORE = "to ignore the input, add '< /dev/null'"


def check_no_input(given: Namespace) -> None:
    """Refuse input for a command that takes its text from the arguments. *Errors*: :class:`AmbiguousText`.

    ``sotbus comm`` ignores such input, as sot-comm does.
    """
    command = f"human {given.action}" if given.subcommand == "human" else given.subcommand
    takes_text = command in (*FORMS, "spawn")
    is_text_piped = getattr(given, "text", "") is None
    if not takes_text or is_text_piped or given.script:
        return
    if standard_input.is_supplied() and not _is_hook_event():
        raise _refusal(given, command)


def _is_hook_event() -> bool:
    """Return whether the input is piped by an agent program itself, which gives each of its hooks the event as JSON."""

    try:
        parent = read_process(os.getppid())
    except OSError:
        return False
    return parent is not None and bool(parent.harness) and not standard_input.is_file_at_start()


def _refusal(given: Namespace, command: str) -> AmbiguousText:
    if command in (*NOTES, "spawn"):
        form = FORMS.get(command, "sotbus spawn --task 'TEXT' ...").removesuffix(" [OPTION ...]")
        start, _, end = form.split("'")
        hint = f"pass the text as an argument: {start}{AS_ARGUMENT}{end}; {IGNORE}"
        return AmbiguousText(f"sotbus {command} does not read standard input; nothing was done", EX_USAGE, hint)
    problem = "there is both a text and standard input, which would be dropped; nothing was sent"
    if len(given.targets) > 1:
        form = f"sotbus {command} NAME NAME -- \"$(echo 'TEXT'; cat FILE)\""
    else:
        form = f"{{ echo 'TEXT'; cat FILE; }} | sotbus {command} {given.targets[0]} -"
    return AmbiguousText(problem, EX_FAILED, f"to send both, run: {form}; {IGNORE}")
