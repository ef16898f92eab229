"""The notices in which one of the person's boxes passes an answer on to another (:mod:`sotbus.node.passing_on`)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from sotbus.wire.message_fields import QUOTED_FIELDS, SENT_FIELDS, pick_fields
from sotbus.wire.notices import NoticeKind
from sotbus.wire.stored_message import StoredMessage

QUOTE = "> "

CARRIED = "carried"
"""The key under which a stored notice has the sender's fields that are not ``quoted``. It is never sent."""


def quote(heading: str, text: str) -> str:
    """Build the notice's text. The message's lines are quoted, so that none can pose as the node's words.

    Empty lines stay empty, so that any text of the maximum size fits a frame.
    """
    return "\n".join([heading, *(line and QUOTE + line for line in text.split("\n"))])


def unquote_text(quotation: str) -> str:
    """Return exactly the text that was given to :func:`quote`."""
    _, *lines = quotation.split("\n")
    return "\n".join(line.removeprefix(QUOTE) for line in lines)


def is_quotation(notice: object) -> bool:
    """Check whether a notice with these structured fields quotes a message."""
    return isinstance(notice, dict) and notice.get("kind") == NoticeKind.ANSWER


def pack_fields(fields: Mapping[str, object]) -> dict[str, object]:
    """Return what a stored notice needs to pass on a message's other fields, which may be large or nested."""
    carried = {name: fields[name] for name in SENT_FIELDS if name in fields and name not in QUOTED_FIELDS}
    return {CARRIED: carried} if carried else {}


def unpack_fields(structured: Mapping[str, object]) -> dict[str, object]:
    """Turn a stored notice's structured fields into those of its message: ``notice``, and any that it passes on."""
    notice = dict(structured)
    fields: dict[str, object] = {"notice": notice}
    if is_quotation(notice):
        fields |= pick_fields(notice, (name for name in SENT_FIELDS if name in QUOTED_FIELDS))
    if isinstance(carried := notice.get(CARRIED), dict):
        del notice[CARRIED]
        fields |= carried
    return fields


def find_notice(stored: StoredMessage) -> Mapping[str, Any]:
    """Return the notice fields of a stored message if a node of this user quotes an answer in it, or else ``{}``."""
    notice = stored.notice or {}
    return notice if stored.is_from_own_user and is_quotation(notice) and "author" in notice else {}


def unquote(stored: StoredMessage) -> StoredMessage:
    """Return a stored quotation as its author's message, for display. Return any other message unchanged."""
    notice = find_notice(stored)
    if not notice:
        return stored
    author, _, node = str(notice["author"]).rpartition("@")
    fields = pick_fields(notice, QUOTED_FIELDS) | stored.copy_fields(without=("notice",))
    fields["origin"] = {"id": author, "node": node, "label": notice.get("name"), "attested": True}
    fields["same_user"] = notice.get("same_user") is True
    text = unquote_text(stored.text)
    return StoredMessage({**stored.raw, "from": str(notice["author"]), "msg": text, "sotbus": fields})
