"""The console examples in the documentation."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from support.paths import ROOT

API, DESIGN, REVIEW = (
    "7c9e6679-7425-40de-944b-e07fc1f90ae7",
    "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90",
    "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f",
)

VARYING = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ|\b(\d\d:\d\d|\d+[dhm] \d+[hms]|[\d.]+(s| ms))\b")
"""A time stamp, a time of day or a duration."""

OMISSION = re.compile(r"(?:\b01[A-Z]{2}|\b[0-9a-f]{8}-)?\.\.\.")
"""Three dots, with the start of the message ID or session ID that they may shorten."""


def examples(text: str) -> Iterator[tuple[str, str]]:
    """Each command that the page shows, and what it prints."""
    for block in re.findall(r"(?:^ {4}.*\n)+", text, re.MULTILINE):
        for example in re.split(r"^ {4}\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, printed = example.partition("\n")
            yield command, re.sub(r"^ {4}", "", printed, flags=re.MULTILINE)


class Step(NamedTuple):
    """A command of a transcript with the output below it, or, without a command, output that arrives later."""

    who: str
    command: str
    shown: str


def write_files(text, folder):
    """Write each code block under a heading such as ``### `tests/test_it.py` `` to that file. Return their names."""
    files = re.findall(r"^### `([^`]+)`\n(?:(?!^#).)*?^```\w+\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    for name, content in files:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)
    return [name for name, _ in files]


def page_section(page: str, heading: str) -> str:
    """Return the text under a second-level heading of a page in ``docs``."""
    _, found, rest = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")
    assert found, f"{page} has no section {heading!r}"
    return rest.partition("\n## ")[0]


def code_blocks(text: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def transcript(text: str) -> Iterator[Step]:
    """Yield the steps of the ``console`` blocks. A step begins with ``WHO $ COMMAND`` or with ``WHO | OUTPUT``."""
    for block in code_blocks(text, "console"):
        first, *parts = re.split(r"^([\w@]+) ([$|]) ", block, flags=re.MULTILINE)
        assert not first, f"output without a command: {first}"
        for who, mark, rest in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            command, _, shown = rest.partition("\n") if mark == "$" else ("", "", rest)
            yield Step(who, command, shown)


def check_output(step: Step, printed: str) -> None:
    """Compare real output with a step's, except for times and spacing. On the page, ``...`` stands for any text."""
    shown, real = (" ".join(VARYING.sub("TIME", text).split()) for text in (step.shown, printed))
    pattern = ".*".join(map(re.escape, OMISSION.split(shown)))
    assert re.fullmatch(pattern, real), f"{step.who} $ {step.command}\n{printed}\nThe page shows:\n{step.shown}"
