"""The console examples in the documentation."""

from __future__ import annotations

import re
from collections.abc import Iterator

API, DESIGN, REVIEW = (
    "7c9e6679-7425-40de-944b-e07fc1f90ae7",
    "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90",
    "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f",
)


def examples(text: str) -> Iterator[tuple[str, str]]:
    """Each command that the page shows, and what it prints."""
    for block in re.findall(r"(?:^ {4}.*\n)+", text, re.MULTILINE):
        for example in re.split(r"^ {4}\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, printed = example.partition("\n")
            yield command, re.sub(r"^ {4}", "", printed, flags=re.MULTILINE)
