"""The manual stays short enough to read."""

from support.paths import ROOT

MAX_WORDS = 55_000
"""As ``cat docs/*.md | wc -w`` counts them."""


def test_the_manual_is_within_its_word_limit():
    words = sum(len(page.read_text().split()) for page in ROOT.glob("docs/*.md"))
    assert words <= MAX_WORDS, "remove a caveat or a repetition; see docs/CONTRIBUTING.md"
