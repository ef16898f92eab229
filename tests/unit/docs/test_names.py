"""Every Python name that the manual shows under ``sotbus`` can be imported."""

from __future__ import annotations

import pkgutil
import re

import pytest
from support.paths import ROOT

import sotbus.comm
from sotbus.node.handlers.table import OPERATIONS, PEER_OPERATIONS

PAGES = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
MANUAL = "\n".join(page.read_text() for page in PAGES if page.name != "upgrading.md")  # that page names removals
PYTHON_API = (ROOT / "docs/python-api.md").read_text()

MESSAGE_FIELDS = ("sotbus.exp", "sotbus.exp_in_s", "sotbus.id")
FILES = ("sotbus.service", "sotbus.sock")
ENTRY_POINT_GROUPS = ("sotbus.lock_managers",)

NOT_PYTHON = {*OPERATIONS, *PEER_OPERATIONS, *MESSAGE_FIELDS, *FILES, *ENTRY_POINT_GROUPS}
"""Other names of the same form."""


def section(title: str) -> str:
    return PYTHON_API.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def dotted_names() -> set[str]:
    return set(re.findall(r"(?:`|^ *|with |= |await |import )(sotbus(?:\.\w+)+)", MANUAL, re.MULTILINE)) - NOT_PYTHON


def imported_names() -> set[str]:
    imports = re.findall(r"from (sotbus(?:\.\w+)*) import ([\w, ]+)", MANUAL)
    return {f"{module}.{name.split()[0]}" for module, names in imports for name in names.split(",")}


def error_names() -> set[str]:
    return {f"sotbus.errors.{name}" for name in re.findall(r"`([A-Z]\w+)`", section("Errors"))}


@pytest.mark.medium
@pytest.mark.parametrize("find_names", [dotted_names, imported_names, error_names])
def test_each_name_can_be_imported(find_names):
    names = find_names()
    missing = []
    for name in sorted(names):
        try:
            pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            missing.append(name)
    assert names
    assert missing == []


def test_the_manual_lists_the_names_of_the_comm_package():
    first_cells = re.findall(r"^\| (`.*?) \|", section("The comm folder without a bus"), re.MULTILINE)
    assert set(re.findall(r"\w+", " ".join(first_cells))) == set(sotbus.comm.__all__)
