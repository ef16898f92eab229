"""Lists of topics as people and models write them, and spellings that look the same."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sotbus.errors import BadRequest
from sotbus.wire.listing import Filter
from sotbus.wire.results import Listed
from sotbus.wire.topics import listed_topics, read_topic, split_topics

LISTS = [
    "gpu, cryo",
    "gpu; cryo;",
    "gpu\r\ncryo\r\n",
    "gpu\uff0ccryo",
    "gpu / cryo",
    '["gpu","cryo"]',
    "['gpu', 'cryo']",
    "[gpu, cryo]",
    "\u201cgpu\u201d, \u201ccryo\u201d",
    "\ufeffGPU,\xa0cryo\u200b,gpu",
]


@pytest.mark.parametrize("text", LISTS)
def test_a_list_is_two_topics_also_after_it_was_stored_in_pieces(text):
    assert split_topics([text]) == listed_topics(text.split(",")) == ["gpu", "cryo"]


@pytest.mark.parametrize("text", LISTS)
def test_a_list_is_refused_where_one_topic_belongs(text):
    with pytest.raises(BadRequest, match="a list of 2 topics"):
        read_topic(text)


@pytest.mark.parametrize("topic", ["machine learning", "ci/cd", "x[0]", "c++", "ann's", "Kühlung"])
def test_other_punctuation_is_part_of_a_topic(topic):
    assert split_topics([topic]) == [topic]


def listens(stored, topic):
    rows, _ = Filter(topic=topic).apply(
        [Listed(kind="service", address="a", live=True, topics=listed_topics([stored]))]
    )
    return bool(rows)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("K\xfchlung", "ku\u0308hlung"),
        ("gpu", "g\u200bpu\xad"),
        ("gpu", "\uff27\uff30\uff35"),
        ("cold head", "cold\xa0 head"),
        ("he-3", "he\u20113"),
        ("\xb5s", "\u03bcs"),
        ("stra\xdfe", "STRASSE"),
        ("\u26a0", "\u26a0\ufe0f"),
    ],
)
def test_spellings_that_look_the_same_are_one_topic(first, second):
    assert listens(first, second)
    assert listens(second, first)


def test_an_accent_makes_another_topic():
    assert not listens("K\xfchlung", "Kuhlung")


@given(st.text("a/ ,;[]'\"\t\u200b", max_size=12))
def test_a_topic_is_unchanged_when_the_next_node_reads_it(text):
    for topic in split_topics([text]):
        assert split_topics([topic]) == [topic]
