"""The change of a running session's topics, which are the ``expertise`` of its registry entry."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.record import OwnRecordEditor, load_own_record
from sotbus.client.session.work_state import edit_own_entry
from sotbus.wire.topics import read_topics

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.folder.registry.entry import Entry


def set_topics(client: Client, listed: str) -> tuple[str, list[str]]:
    """Replace this session's topics with those in a list; see :func:`read_topics`.

    Return its handle and the topics.

    *Durability*: on disk when this returns.
    *Errors*: BadRequest or TooLarge for the list; those of :func:`edit_own_entry`.
    """
    topics = read_topics([listed])

    def change(entry: Entry) -> None:
        entry.fields["expertise"] = topics

    handle = edit_own_entry(client, change)
    if load_own_record(client).instance:
        with OwnRecordEditor(client) as record:
            record.topics = list(topics)
    return handle, topics
