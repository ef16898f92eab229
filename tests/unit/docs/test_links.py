"""The manual's links lead somewhere, and its index has every page."""

from __future__ import annotations

import re
from pathlib import Path

from support.paths import ROOT

DOCS = ROOT / "docs"


def prose(page: Path) -> str:
    return re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def links(page: Path) -> list[str]:
    return [link for link in re.findall(r"\]\(([^)\s]+)\)", prose(page)) if "://" not in link]


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def exists(page: Path, link: str) -> bool:
    name, _, anchor = link.partition("#")
    target = page.parent / name if name else page
    return target.exists() and (not anchor or anchor in anchors(target))


def test_every_link_has_its_file_and_heading() -> None:
    pages = [ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "examples/README.md", *DOCS.rglob("*.md")]
    assert [f"{page.name}: {link}" for page in pages for link in links(page) if not exists(page, link)] == []


def test_every_page_that_the_code_or_an_example_names_exists() -> None:
    folders = [ROOT / name for name in ("sotbus", "plugins", "conf", "examples", "benchmarks")]
    files = [file for folder in folders for file in folder.rglob("*") if file.suffix in (".py", ".toml", ".md", ".sh")]
    named = {(file, link) for file in files for link in re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", file.read_text())}
    assert len(named) > 50
    assert [f"{file}: {link}" for file, link in named if not exists(ROOT / "README.md", link)] == []


def test_the_index_has_every_page() -> None:
    assert {page.name for page in DOCS.glob("*.md")} - set(links(DOCS / "README.md")) == {"README.md"}
