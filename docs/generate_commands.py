"""Write docs/commands.md from the command tree. Run it with ``make docs``.

It formats the arguments itself, because argparse's own output depends on the terminal and the Python version.
"""

from __future__ import annotations

import argparse
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from sotbus.cli.commands import COMMANDS, Group, whole_tree
from sotbus.cli.parser import Parser

PAGE = Path(__file__).with_name("commands.md")

WIDTH = 140

INTRODUCTION = """\
<!-- Generated from sotbus/cli by `make docs`. Do not edit. -->

# Command reference

`sotbus COMMAND --help` has a longer description, with examples.
See [command-line conventions](command-line.md) for message text, durations and JSON errors.

Every command takes `--config FILE`. Where a synopsis shows them, `--json` prints each result as one JSON object,
and `--yes` skips the confirmation."""

COMMON_OPTIONS = {"-h", "--config", "-V"}

USUAL_OPTION = re.compile(r"print (?:\w+ )+JSON object(?: per \w+| and exit)?|do not ask for confirmation")
"""The help texts of ``--json`` and ``--yes`` that the introduction covers."""

MODELS = {
    "ask": "send",
    "reply": "send",
    "human": "send",
    "track": "run",
    "inbox": "poll",
    "log": "poll",
    "watch": "poll",
    "thread": "poll",
    "resume": "pause",
    "unlink": "link",
}
"""For a command, the one whose section explains the arguments that both have with the same help text."""

GUIDES = {
    "ask": "conversations.md#asking",
    "reply": "conversations.md#replying",
    "send": "addressing.md#sending",
    "human": "inbox.md",
    "inbox": "addressing.md#subagents",
    "log": "conversations.md#past-mail",
    "watch": "conversations.md#past-mail",
    "message": "conversations.md#receipts",
    "held": "conversations.md#held-mail",
    "ack": "conversations.md#receipts",
    "mute": "conversations.md#expiry-mutes-and-rate-limits",
    "run": "jobs.md",
    "track": "jobs.md",
    "jobs": "jobs.md#listing-and-cancelling",
    "join": "concepts.md#names",
    "recipients": "addressing.md#listing",
    "show": "top.md#one-session",
    "pause": "unattended.md#budget-and-pauses",
    "whoami": "addressing.md#you",
    "spawn": "spawning.md",
    "despawn": "spawning.md",
    "service": "addressing.md#services",
    "setup": "setup.md",
    "top": "top.md",
    "doctor": "doctor.md",
    "notify": "inbox.md#notifications",
    "serve": "operations.md#the-node",
    "hooks": "agents.md",
    "link": "federation.md",
    "unlink": "federation.md#unlinking",
    "on": "command-line.md#commands-on-another-box",
    "keys": "federation.md#linking-by-hand",
    "prune": "operations.md#pruning",
    "hook": "harnesses.md#what-the-agent-has-to-do",
    "mcp": "mcp.md",
    "bridge": "protocol.md#the-sockets",
}
"""For a command, the page that has its rules. The reference links to it instead of repeating the whole description."""

EXIT_STATUS = "exit status: "

USUAL_STATUS = re.compile(r"[012]\b|75 (?:the inbox is locked; )?try again|\D")
"""The start of an exit status that only the top of the page lists, or of a remark on one."""


def page() -> str:
    root, parsers = whole_tree()
    groups = {group: [name for name, command in COMMANDS.items() if command.group == group] for group in Group}
    index = [(group, ", ".join(f"[`{name}`](#{name})" for name in names)) for group, names in groups.items()]
    statuses = str(root.epilog).splitlines()[-1] + ". A command's section lists only special cases"
    blocks = [INTRODUCTION, prose(statuses), table(("group", "commands"), index)]
    for group, names in groups.items():
        blocks.append(f"## {group.capitalize().replace('Sot-', 'sot-')}")
        for name in names:
            blocks.append(f"### {name}")
            parser = parsers[name]
            if name == "comm":
                blocks += menu(parser)
            else:
                blocks += section(parser, describe(name, parser), model=parsers.get(MODELS.get(name, "")))
    return "\n\n".join(blocks) + "\n"


def describe(name: str, parser: Parser) -> str:
    """Return a command's description, or its first sentence and a link to its guide."""
    description = str(parser.description)
    if name not in GUIDES:
        return description
    first_sentence = re.split(r"\.(?:\s|$)", description)[0]
    return f"{first_sentence} ([guide]({GUIDES[name]}))."


def section(parser: Parser, description: str, model: Parser | None = None) -> Iterator[str]:
    """The blocks for one command, followed by those for each of its subcommands."""
    shown = [one for one in parser._actions if one.help != argparse.SUPPRESS]
    arguments = [one for one in shown if one.help and COMMON_OPTIONS.isdisjoint(one.option_strings)]
    yield code(synopsis(parser, arguments))
    yield from map(prose, description.split("\n\n"))
    yield from explain_arguments([argument for argument in arguments if not is_usual(argument)], model)
    if parser.epilog:
        _examples, *notes = parser.epilog.split("\n\n")
        lines = "\n".join(notes).replace(",\n", ", ").splitlines()
        yield from (prose(line) for line in map(drop_usual_statuses, lines) if line)
    for branches in subcommands(parser):
        for choice in branches._choices_actions:
            branch = branches.choices[choice.dest]
            yield f"#### {branch.prog.rpartition('sotbus ')[2]}"
            yield from section(branch, branch.description or str(choice.help))


def is_usual(argument: argparse.Action) -> bool:
    return bool(USUAL_OPTION.fullmatch(str(argument.help)))


def explain_arguments(arguments: list[argparse.Action], model: Parser | None) -> Iterator[str]:
    """Yield a list of the arguments, and a sentence that names those which the command ``model`` explains."""
    explained = set()
    if model:
        explained = {(spelling(argument), argument.help) for argument in model._actions}
    items = []
    shared = []
    for argument in arguments:
        if (spelling(argument), argument.help) in explained:
            shared.append(f"`{spelling(argument).split()[0]}`")
        else:
            items.append(f"- `{spelling(argument)}`: {marked_up(str(argument.help))}")
    if items:
        yield "\n".join(items)
    if model and shared:
        name = model.prog.split()[-1]
        yield prose(f"As for [`{name}`](#{name}): {', '.join(shared)}")


def drop_usual_statuses(line: str) -> str:
    """Remove the usual statuses from a line of exit statuses. Return "" if it has no others."""
    if not line.startswith(EXIT_STATUS):
        return line
    statuses = re.split(r"[,;] (?=\d)", line.removeprefix(EXIT_STATUS))
    special = [status for status in statuses if not USUAL_STATUS.match(status)]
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
    usual = [f"[{spelling(argument)}]" for argument in arguments if is_usual(argument)]
    if parser.usage:
        usage = parser.usage % {"prog": parser.prog}
        missing = [option for option in usual if option not in usage.splitlines()[0]]
        usage = usage.replace("[OPTION ...]", " ".join([*missing, "[OPTION ...]"]))
        return "\n".join(line.strip() for line in usage.splitlines())
    options = [one for one in arguments if one.option_strings and not is_usual(one)]
    words = [parser.prog, *(spelling(one) for one in options if one.required), *usual]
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
