"""Changing a session's record in a test, by the keys of its file."""

import dataclasses

from sotbus.client.session.record import Record


def update_record(record: Record, **stored: object) -> Record:
    """Give a record these stored values, such as ``activity="idle"``, and return it."""
    flat = record.flatten()
    assert stored.keys() <= flat.keys()
    changed = Record.unflatten(flat | stored)
    for field in dataclasses.fields(Record):
        setattr(record, field.name, getattr(changed, field.name))
    return record
