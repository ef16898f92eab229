"""The notices in which one of the person's boxes passes an answer on to another (:mod:`sotbus.node.passing_on`)."""

from __future__ import annotations

from typing import Any

from sotbus.wire import message

ANSWER = "answer"
"""The kind of notice that quotes a message. Its fields ``author``, ``name`` and ``same_user`` describe the sender."""

QUOTE = "> "


def quote(heading: str, text: str) -> str:
    """Build the notice's text. The message's lines are quoted, so that none can pose as the node's words."""
    return "\n".join([heading, *(QUOTE + line for line in text.splitlines())])


def find_notice(value: dict[str, Any]) -> dict[str, Any]:
    """Return the notice fields of a stored message if a node of this user quotes an answer in it, or else ``{}``."""
    fields = value.get("sotbus")
    if not (isinstance(fields, dict) and message.is_from_node(fields) and message.is_from_own_user(fields)):
        return {}
    notice = fields.get("notice")
    return notice if isinstance(notice, dict) and notice.get("kind") == ANSWER and "author" in notice else {}


def unquote(value: dict[str, Any]) -> dict[str, Any]:
    """Return a stored quotation as its author's message, for display. Return any other message unchanged."""
    notice = find_notice(value)
    if not notice:
        return value
    author, _, node = str(notice["author"]).rpartition("@")
    fields = {key: field for key, field in value["sotbus"].items() if key != "notice"}
    fields["origin"] = {"id": author, "node": node, "label": notice.get("name"), "attested": True}
    fields["same_user"] = notice.get("same_user") is True
    _, *lines = str(value.get("msg")).split("\n")
    text = "\n".join(line.removeprefix(QUOTE) for line in lines)
    return value | {"from": str(notice["author"]), "msg": text, "sotbus": fields}
