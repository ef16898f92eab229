"""What the page for maintainers names is there."""

from __future__ import annotations

import pkgutil
import re

import pytest
from support.paths import ROOT

PAGE = (ROOT / "docs" / "CONTRIBUTING.md").read_text()


@pytest.mark.parametrize("name", sorted(set(re.findall(r"`(sotbus(?:\.\w+)+)`", PAGE)) - {"sotbus.py"}))
def test_a_name_on_the_page_is_one_of_the_code(name: str) -> None:
    pkgutil.resolve_name(name)


@pytest.mark.parametrize("path", sorted(set(re.findall(r"`((?:sotbus|tests|conf|benchmarks)/[\w./-]*)`", PAGE))))
def test_a_path_on_the_page_is_there(path: str) -> None:
    assert (ROOT / path).exists()


def test_the_page_has_every_folder_of_the_package() -> None:
    packages = {path.parent.name for path in (ROOT / "sotbus").glob("*/__init__.py")}
    assert packages == set(re.findall(r"^\| `sotbus/(\w+)` \|", PAGE, re.MULTILINE))
