"""The rule for which mailboxes belong to a session. This module does no I/O.

The reader, the wake loop and the authenticator all use it, so a session reads, is woken for and may answer exactly the
same mail.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.client.session.record import Record
    from sotbus.folder.registry.entry import Entry


def list_mailboxes(
    record: Record,
    handles: Iterable[str],
    services: Iterable[str],
    find_entry: Callable[[str], Entry | None] | None,
) -> list[tuple[RecipientKind, str]]:
    """Return ``(kind, name)`` for each mailbox of a session: its handles first, then its IDs, then its services.

    :param handles: possible handles of the session, in addition to those in ``record``. They are listed first.
    :param services: the names of the services that the session currently holds.
    :param find_entry: returns a handle's registry entry, so that handles that the session no longer holds can be left
        out. If it is None, all handles are listed.
    """
    candidates = filter(None, dict.fromkeys((*handles, *record.handles.values())))
    return [
        *(
            (RecipientKind.HANDLE, name)
            for name in candidates
            if find_entry is None or _has_handle(record, name, find_entry(name))
        ),
        *((RecipientKind.INSTANCE, name) for name in (record.instance, record.former) if name and "/" not in name),
        *((RecipientKind.SERVICE, name) for name in sorted({name.lower() for name in services}) if "/" not in name),
    ]


def _has_handle(record: Record, handle: str, entry: Entry | None) -> bool:
    if entry is not None:
        return owns_entry(record, entry)
    # The entry was pruned or removed by another session. As in sot-comm, the self file still names the inbox.
    return not record.ended and any(name == handle != record.left.get(root) for root, name in record.handles.items())


def owns_entry(record: Record, entry: Entry) -> bool:
    """Check whether a registry entry belongs to a session."""
    if not entry.instance and not entry.has_slot:  # another sot-comm program wrote it, and named only the project
        return entry.root in ("", *record.handles) and not entry.is_closed_to(record.row)
    process = record.process if record.harness else None
    return bool(entry.belongs_to(instance=record.instance, process=process, conversation=record.native))
