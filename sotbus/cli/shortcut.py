"""Recognise a plain ``send`` and a ``hook`` call without importing argparse (docs/adr/0002-cold-start.md).

The result equals that of :func:`sotbus.cli.commands.parse`, which handles every other line and reports every error.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
else:
    Namespace = type(sys.implementation)  # types.SimpleNamespace, without the import


def parse(words: list[str]) -> Namespace | None:
    """The arguments, or None if the line needs the full parser."""
    config, words = _leading("--config", words)
    match words:
        case ["hook", event, "--harness", harness] if _is_value(event) and _is_value(harness):
            return Namespace(
                subcommand="hook", module="hook", script=False, config=config, event=event, harness=harness
            )
        case ["send", *rest]:
            return _send(rest, config, script=False)
        case ["comm", "send", first, *rest] if not first.startswith("--config"):
            return _send(from_comm_send([first, *rest]), config, script=True)
    return None


def _send(words: list[str], config: str | None, *, script: bool) -> Namespace | None:
    message_id, words = _leading("--id", words)
    match words:
        case [to, "--", *rest]:
            text: str | None = " ".join(rest)
        case [to, *rest] if not any(map(may_be_option, rest)):
            text = None if rest == ["-"] else " ".join(rest)
        case _:
            return None
    if not rest or not (to.startswith("@") or (to == "--broadcast" and not message_id and words[1][:1] != "@")):
        return None
    message = {"targets": [to], "text": text, "id": message_id, "broadcast": to == "--broadcast"}
    unset = {"key": None, "child": None, "expires": None, "quiet": False, "json": False}
    return Namespace(subcommand="send", module="send", script=script, config=config, **message, **unset)


def from_comm_send(words: list[str]) -> list[str]:
    """Translate the words of sot-comm's ``comm-send.sh`` into those of ``sotbus send``.

    ``--broadcast`` counts anywhere, a first ``@word`` is the target, and every other word is text, including ``--``.
    Help and ``--id ID`` count if they come first: the original script sends nothing for those.
    """
    if words[:1] in (["-h"], ["--help"]):
        return words[:1]
    first = 2 if words[:1] == ["--id"] else 0
    target: list[str] = []
    text: list[str] = []
    for word in words[first:]:
        if word == "--broadcast" or (word.startswith("@") and not (target or text)):
            target = [word]
        elif word or text:
            text.append(word)
    return [*words[:first], *target, *(text if text in ([], ["-"]) else ["--", *text])]


def _leading(option: str, words: list[str]) -> tuple[str | None, list[str]]:
    return (words[1], words[2:]) if len(words) > 1 and words[0] == option and _is_value(words[1]) else (None, words)


def _is_value(word: str) -> bool:
    return word[:1] not in ("", "-")


def may_be_option(word: str) -> bool:
    name = word.partition("=")[0]
    return name == "-h" or (name.startswith("--") and name[2:3].isalpha() and " " not in name)
