"""Write docs/commands.md from the command tree. Run it with ``make docs``.

It formats the arguments itself, because argparse's own output depends on the terminal and the Python version.
"""

from __future__ import annotations

import argparse
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from sotbus.cli.commands import COMMANDS, GROUPS, whole_tree
from sotbus.terminal.parser import Parser

PAGE = Path(__file__).with_name("commands.md")

WIDTH = 140

INTRODUCTION = """\
<!-- Generated from sotbus/cli/commands.py by `make docs`. Do not edit. -->

# Command reference

`sotbus COMMAND --help` prints the same information, with examples. Every command also takes `--config FILE`.
See [command-line conventions](command-line.md) for message text, durations and JSON errors."""

COMMON_OPTIONS = {"-h", "--config", "-V"}

MODELS = {
    "ask": "send",
    "reply": "send",
    "human": "send",
    "track": "run",
    "inbox": "poll",
    "log": "poll",
    "watch": "poll",
    "thread": "poll",
    "unlink": "link",
}
"""For a command, the one whose section explains the options that both have with the same help text."""

EXIT_STATUS = "exit status: "

USUAL_STATUSES = {"0 success", "1 failure", "2 usage error", "75 try again"}
"""The exit statuses that only the top of the page lists."""


def page() -> str:
    root, parsers = whole_tree()
    groups = {group: [name for name, command in COMMANDS.items() if command.group == group] for group in GROUPS}
    index = [(group, ", ".join(f"[`{name}`](#{name})" for name in names)) for group, names in groups.items()]
    statuses = str(root.epilog).splitlines()[-1] + ". A command's section lists only those that have a special meaning"
    blocks = [INTRODUCTION, table(("group", "commands"), index), prose(statuses)]
    for group, names in groups.items():
        blocks.append(f"## {group.capitalize().replace('Sot-', 'sot-')}")
        for name in names:
            blocks.append(f"### {name}")
            if name == "comm":
                blocks += menu(parsers[name])
            else:
                blocks += section(parsers[name], model=parsers.get(MODELS.get(name, "")))
    return "\n\n".join(blocks) + "\n"


def section(parser: Parser, summary: str = "", model: Parser | None = None) -> Iterator[str]:
    """The blocks for one command, followed by those for each of its subcommands."""
    shown = [one for one in parser._actions if one.help != argparse.SUPPRESS]
    arguments = [one for one in shown if one.help and COMMON_OPTIONS.isdisjoint(one.option_strings)]
    yield code(synopsis(parser, arguments))
    yield from map(prose, (parser.description or summary).split("\n\n"))
    if arguments:
        yield table(("argument", "meaning"), argument_rows(arguments, model))
    if parser.epilog:
        _examples, *notes = parser.epilog.split("\n\n")
        lines = "\n".join(notes).replace(",\n", ", ").splitlines()
        yield from (prose(line) for line in map(drop_usual_statuses, lines) if line)
    for branches in subcommands(parser):
        for choice in branches._choices_actions:
            branch = branches.choices[choice.dest]
            yield f"#### {branch.prog.rpartition('sotbus ')[2]}"
            yield from section(branch, str(choice.help))


def argument_rows(arguments: list[argparse.Action], model: Parser | None) -> list[tuple[str, str]]:
    """Return a row for each argument. Options that the command ``model`` explains share one row."""
    explained = set()
    if model:
        explained = {(spelling(option), option.help) for option in model._actions if option.option_strings}
    rows = []
    shared = []
    for argument in arguments:
        if (spelling(argument), argument.help) in explained:
            shared.append(f"`{argument.option_strings[0]}`")
        else:
            rows.append((f"`{spelling(argument)}`", marked_up(str(argument.help))))
    if model and shared:
        name = model.prog.split()[-1]
        rows.append((", ".join(shared), f"as for [`{name}`](#{name})"))
    return rows


def drop_usual_statuses(line: str) -> str:
    """Remove the usual statuses from a line of exit statuses. Return "" if it has no others."""
    if not line.startswith(EXIT_STATUS):
        return line
    special = [status for status in line.removeprefix(EXIT_STATUS).split(", ") if status not in USUAL_STATUSES]
    return EXIT_STATUS + ", ".join(special) if special else ""


def menu(parser: Parser) -> Iterator[str]:
    """The blocks for ``sotbus comm``, whose subcommands have their own sections."""
    names = ", ".join(f"`{name}`" for name in subcommands(parser)[0].choices)
    introduction, _, differences = str(parser.epilog).split("\n\n")[1].partition("\n")
    yield code(f"{parser.prog} COMMAND [ARGUMENT ...]")
    yield prose(f"Run one of {names}. {introduction}")
    yield code(textwrap.dedent(differences))


def subcommands(parser: Parser) -> list[argparse._SubParsersAction[Parser]]:
    return [one for one in parser._actions if isinstance(one, argparse._SubParsersAction)]


def synopsis(parser: Parser, arguments: list[argparse.Action]) -> str:
    if parser.usage:
        return "\n".join(line.strip() for line in (parser.usage % {"prog": parser.prog}).splitlines())
    options = [one for one in arguments if one.option_strings]
    words = [parser.prog, *(spelling(one) for one in options if one.required)]
    if not all(one.required for one in options):
        words.append("[OPTION ...]")
    forms = {"?": "[{}]", "*": "[{} ...]", "+": "{} ..."}
    words += [forms.get(str(one.nargs), "{}").format(value(one)) for one in arguments if not one.option_strings]
    return " ".join([*words, *(str(one.metavar) for one in subcommands(parser))])


def spelling(argument: argparse.Action) -> str:
    names = ", ".join(argument.option_strings)
    if argument.nargs == 0:
        return names
    return f"{names} [{value(argument)}]" if names and argument.nargs == "?" else f"{names} {value(argument)}".strip()


def value(argument: argparse.Action) -> str:
    return f"{{{','.join(argument.choices)}}}" if argument.choices else str(argument.metavar or argument.dest.upper())


def marked_up(text: str) -> str:
    """The text with quoted words, options and variables as code."""
    pattern = r"`[^`]+`|(?<!\w)'([^']*)'(?!\w)|(?<![\w-])--(?:[a-z]+(?:-[a-z]+)*)?|\bSOT_\w+(?:=\w+)?|comm-\*\.sh"
    return re.sub(pattern, lambda found: f"`{found[1] or found[0].strip('`')}`", text)


def prose(text: str) -> str:
    text = marked_up(text[0].upper() + text[1:] + ("" if text.endswith((".", ":")) else "."))
    return textwrap.fill(text, WIDTH, break_long_words=False, break_on_hyphens=False)


def table(head: tuple[str, str], rows: list[tuple[str, str]]) -> str:
    lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (head, *rows)]
    return "\n".join([lines[0], "|---|---|", *lines[1:]])


def code(text: str) -> str:
    return textwrap.indent(text, "    ")


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
