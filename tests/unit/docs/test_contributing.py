"""The paths in the pages for maintainers exist."""

from __future__ import annotations

import re

import pytest
from support.paths import ROOT

PAGE = "".join((ROOT / "docs" / name).read_text() for name in ("CONTRIBUTING.md", "architecture.md"))


@pytest.mark.parametrize("path", sorted(set(re.findall(r"`((?:sotbus|tests|conf|benchmarks)/[\w./-]*)`", PAGE))))
def test_paths_in_the_contributing_guide_exist(path: str) -> None:
    assert (ROOT / path).exists()
