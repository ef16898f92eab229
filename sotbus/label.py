"""Cleaning of the labels that senders choose, so that they cannot imitate an attested address (docs/addressing.md).

A sender is shown as ``label · id@node``. The sender chooses the label, and the node attests the rest. No label contains
``@`` or ``·``, so the text after the last ``·`` is always the attested part.
"""

from __future__ import annotations

from sotbus.errors import SotbusError
from sotbus.text import SEPARATOR, is_control, quoted

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

MAX_LABEL = 64
"""Maximum length of a label, in characters. The attested address after it is never truncated."""

REMOVED = frozenset("\"'`<>")
IMITATING = frozenset("@·")

ANONYMOUS = "anon"


class BadSender(SotbusError):
    """An anonymous sender's name could be mistaken for an attested one, or is empty after cleaning."""

    code = "bad_sender"


def clean(raw: object) -> str | None:
    """Return a label in the form in which it is shown, listed and matched, or None if no usable label remains.

    A label with ``@`` or ``·`` is rejected entirely. That is checked first, since replacing non-ASCII characters would
    hide the ``·``.
    """
    if not isinstance(raw, str) or not IMITATING.isdisjoint(raw):
        return None
    kept = (character for character in raw if character not in REMOVED and not is_control(character))
    text = "".join(character if character.isascii() else "_" for character in kept)
    return " ".join(part for part in text.split(" ") if part)[:MAX_LABEL].rstrip() or None


def clean_from(raw: str) -> str:
    """Clean the name that an anonymous sender gives. *Errors*: :class:`BadSender`; the caller can choose another."""
    label = clean(raw)
    if label is None or ":" in raw or "/" in raw:
        raise BadSender(f"invalid sender name: {quoted(raw)}", hint="use letters, digits and spaces")
    return label


def shown(label: str | None, attested: str) -> str:
    """Format a sender for display as ``label · address``, or as the address alone without a label.

    :param label: a result of :func:`clean`.
    :param attested: the sender's address, which is never truncated: ``id@node``, ``name@node`` or ``anon@node``.
    """
    return f"{label}{SEPARATOR}{attested}" if label else attested


def is_from(line: Mapping[str, Any], named: str) -> bool:
    """Return whether a parsed mailbox line is from the sender ``named``, in any form that sotbus prints.

    These are a handle (also ``@handle`` and ``handle:repo``), a label, an ID, a service, ``name@node`` and
    ``label · id@node``. A line without an origin names no node, so it matches ``handle@node`` for any node.
    """
    from sotbus.address import without_label  # slow to import, and a plain poll does not need it

    more = line.get("sotbus")
    origin = more.get("origin") if isinstance(more, dict) else None
    origin = origin if isinstance(origin, dict) else {}
    sender, label, identity = line.get("from"), origin.get("label"), str(origin.get("id", ""))
    named, plain = named.removeprefix("@"), f"{sender}:{line.get('repo')}"
    if named in (sender, plain, f"[{plain}]"):
        return True
    address = without_label(named)
    name, _, node = address.partition("@")
    if node and origin and not f".{origin.get('node')}".lower().endswith(f".{node.lower()}"):
        return False
    head, slash, child = name.partition("/")
    own_head, own_slash, own_child = identity.partition("/")
    is_same = bool(origin) and (head.lower(), slash) == (own_head.lower(), own_slash) and child in (own_child, label)
    if address != named and SEPARATOR in named:  # the attested part counts; anonymous senders differ only by label
        pasted = named.partition(SEPARATOR)[0].replace("\\]", "]")
        return is_same and (name != ANONYMOUS or pasted in (label, f"[{label}"))
    return is_same or name in (sender, label)
