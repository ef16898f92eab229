"""The names that are suggested for a word that reaches nobody."""

import pytest

from sotbus.links.name_hints import guess_names

PROJECTS = {"api": "", "web-desk": "web", "web-2": "shop", "trainer-gpu": "ml", "db-gpu": "dbs", "human": ""}


@pytest.mark.parametrize(
    ("word", "meant"),
    [
        ("web", ["web-2", "web-desk"]),
        ("Train", ["trainer-gpu"]),
        ("ml", ["trainer-gpu"]),
        ("apu", ["api"]),
        ("wbe", ["web-desk"]),
        ("web-dsek", ["web-desk"]),
        ("api", []),
        ("gpu", []),
        ("mx", []),
    ],
)
def test_a_word_suggests_the_names_that_begin_with_it_are_like_it_or_have_that_project(word, meant):
    assert guess_names(word, PROJECTS) == meant
