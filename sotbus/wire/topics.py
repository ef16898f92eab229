"""The rules for the name of a topic (docs/topics.md)."""

from __future__ import annotations

import re
import unicodedata
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest, TooLarge
from sotbus.machine.text import quoted

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

MAX_TOPIC = 100
"""Maximum length of a topic, in characters."""

MAX_TOPICS = 100
"""Maximum number of a session's topics. A list of recipients omits further ones."""

SEPARATORS = r"[,;\n\u037e\u3001\uff0c\uff1b]|\s/\s"
"""The separators of topics: commas and semicolons of any width, line breaks, and the slash of ``recipients``."""

BRACKETED = r"\[([^\[\]]*)\]"

_QUOTES = "\"'\u2018\u2019\u201c\u201d\u201e"
QUOTED = f"[{_QUOTES}]([^{_QUOTES}]*)[{_QUOTES}]"

LOOKALIKES = {
    **dict.fromkeys([*range(0x2010, 0x2016), 0x2212], "-"),
    **dict.fromkeys([0x2018, 0x2019, 0x02BC], "'"),
    **dict.fromkeys([0x034F, *range(0xFE00, 0xFE10)], ""),
}
"""Replacements for the dashes, apostrophes and invisible marks that Unicode's normalization leaves distinct."""


def is_topic(text: str) -> bool:
    """Check that a text can be a topic: short, printable and without surrounding spaces."""
    return 0 < len(text) <= MAX_TOPIC and text == text.strip() and text.isprintable()


def split_topics(items: Iterable[str]) -> list[str]:
    """Return the distinct topics in a list, each of whose items may be a list as people or models write it.

    ``gpu, cryo``, ``gpu; cryo`` and ``["gpu", "cryo"]`` are the same two topics. Invisible characters are removed, and
    of several spellings of a topic the last is kept. The topics are not validated.
    """
    topics = {topic_key(topic): topic for topic in _split(",".join(items))}
    return list(topics.values())


def _split(text: str) -> Iterator[str]:
    if not text.isascii():
        text = "".join(character for character in text if unicodedata.category(character) != "Cf")
    if bracketed := re.fullmatch(BRACKETED, text.strip()):
        text = bracketed[1]
    for part in re.split(SEPARATORS, text):
        topic = " ".join(part.split())
        if wrapped := re.fullmatch(QUOTED, topic) or re.fullmatch(BRACKETED, topic):
            yield from _split(wrapped[1])
        elif topic:
            yield topic


def topic_key(topic: str) -> str:
    """Return the form in which topics are compared, which is equal for spellings that look the same.

    It ignores case, Unicode's normal forms and variation selectors, and the kind of dash or apostrophe.
    """
    if topic.isascii():
        return topic.lower()
    folded = unicodedata.normalize("NFKD", topic).casefold()
    return unicodedata.normalize("NFKC", folded.translate(LOOKALIKES))


def read_topic(text: str) -> str:
    """Return the one topic that a caller has given, cleaned as by :func:`split_topics`. *Errors*: BadRequest."""
    topics = split_topics([text])
    if len(topics) > 1:
        raise BadRequest(f"{quoted(text)} is a list of {len(topics)} topics", hint="give one topic at a time")
    if not topics or not is_topic(topics[0]):
        hint = f"a topic has 1 to {MAX_TOPIC} printable characters"
        raise BadRequest(f"{quoted(text)} is not a valid topic", hint=hint)
    return topics[0]


def read_topics(items: Iterable[str]) -> list[str]:
    """Return the topics that a session asks for, as :func:`split_topics` does. *Errors*: BadRequest, TooLarge."""
    topics = {}
    for topic in _split(",".join(items)):
        topics[topic_key(topic)] = read_topic(topic)
        if len(topics) > MAX_TOPICS:
            raise TooLarge(f"the list has more than {MAX_TOPICS} topics, which is the limit; nothing was written")
    return list(topics.values())


def listed_topics(words: Collection[str]) -> list[str]:
    """Return the topics that a list of recipients shows, given the words in a registry entry or a peer's row."""
    if not words:
        return []
    return list(filter(is_topic, split_topics(words)))[:MAX_TOPICS]
