"""The rules for the name of a topic (docs/topics.md)."""

from __future__ import annotations

from sotbus.errors import BadRequest
from sotbus.text import quoted

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_TOPIC = 100
"""Maximum length of a topic, in characters."""

MAX_TOPICS = 100
"""Maximum number of a session's topics. A list of recipients omits further ones."""


def is_topic(text: str) -> bool:
    """Check that a text can be a topic: short, printable and without surrounding spaces."""
    return 0 < len(text) <= MAX_TOPIC and text == text.strip() and text.isprintable()


def check_topic(text: str) -> None:
    """Check a topic that a caller has given. *Errors*: BadRequest."""
    if not is_topic(text):
        hint = f"a topic has 1 to {MAX_TOPIC} printable characters, and no space at either end"
        raise BadRequest(f"{quoted(text)} is not a valid topic", hint=hint)


def listed_topics(words: Iterable[str]) -> list[str]:
    """Return the topics that a list of recipients shows, given the words in a registry entry or a peer's row."""
    return [topic for word in words if is_topic(topic := word.strip())][:MAX_TOPICS]
