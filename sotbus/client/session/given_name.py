"""The name that the user gives a conversation through the agent, as with ``/rename``, which becomes its label.

Hooks and the node both store it in the session's record, from which the node takes the label.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire.label import clean

if TYPE_CHECKING:
    from sotbus.client.session.record import Record

MAX_NAME = 256
"""Maximum number of a name's characters that a record stores. A label is shorter."""


def is_new_name(record: Record, name: str) -> bool:
    """Check whether the agent reports another name than before. ``""`` means that it has reported none."""
    return name[:MAX_NAME] not in ("", record.given_name)


def note_name(record: Record, name: str) -> None:
    """Make a new name the session's label. A repeated one does not undo ``sotbus register --label``.

    A name that cannot be a label only removes the label that came from the previous name.
    """
    if not is_new_name(record, name):
        return
    name = name[:MAX_NAME]
    label = _make_label(name)
    if label or record.label == _make_label(record.given_name):
        record.label = label
    record.given_name = name


def has_private_label(record: Record) -> bool:
    """Check whether a session's label is its conversation's name, which a model may have made up from a prompt."""
    return record.label not in ("", record.registered_label) and record.label == _make_label(record.given_name)


def _make_label(name: str) -> str:
    """Return a name as a label, or ``""`` if no letter or digit of it would remain."""
    label = clean(name) or ""
    return label if any(map(str.isalnum, label)) else ""
