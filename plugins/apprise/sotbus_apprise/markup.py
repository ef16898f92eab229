"""Escaping for services that interpret a plain text.

Apprise escapes a text for Slack, and one that it converts to HTML or Markdown. It leaves mentions alone.
"""

from __future__ import annotations

import re

LITERAL = frozenset({"ntfy", "E-Mail", "JSON", "XML", "Form", "Gotify", "Pushover"})
"""Apprise's names of services that have no mentions, and show plain text as it is."""

ALWAYS_MARKDOWN = frozenset({"Discord", "Guilded", "Mattermost"})
"""Apprise's names of services that render Markdown even in what Apprise sends as plain text."""

ZERO_WIDTH_SPACE = "\u200b"

_ACTIVE = re.compile(r"(?<!\w)@(?=\S)|@(?=everyone|here|room)|<(?=\S)|\](?=\()")
"""The starts of mentions, such as ``@all`` and ``<users/all>``, and the middle of a link that hides its target."""

_MARKDOWN = re.compile(r"[\\*_~`|>#\[\]]")


def escape(text: str, service: str, *, is_converted: bool) -> str:
    """Return the text to give to Apprise, so that a service shows ``text`` and mentions nobody.

    :param is_converted: whether Apprise will convert the text to HTML or Markdown for this service.
    """
    if service in LITERAL:
        return text
    text = _ACTIVE.sub(rf"\g<0>{ZERO_WIDTH_SPACE}", text)
    return _MARKDOWN.sub(r"\\\g<0>", text) if service in ALWAYS_MARKDOWN and not is_converted else text
