"""The project of an inbox that release 0.6.0 or an earlier one left, before inboxes had an owner's file."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.folder.mailbox.owner import InboxOwner
from sotbus.machine.processes import INITIAL_PID_NAMESPACE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.folder.folder import Folder


def find_recorded_owner(folder: Folder, host: str, handle: str) -> InboxOwner | None:
    """Return the project in which a session of this host last had a handle, or None if no session's record names it."""
    holders: list[tuple[float, str, bool]] = []
    for path in _list_records(folder, host):
        with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):
            data = folder.files.read(path)
            if f'"{handle}"'.encode() not in data:  # much faster than parsing each record
                continue
            record = json.loads(data)
            is_contained = record.get("pidns", "") not in ("", INITIAL_PID_NAMESPACE)
            roots = (root for root, name in record["handles"].items() if name == handle)
            holders += [(float(record["since"]), root, is_contained) for root in roots]
    if not holders:
        return None
    _, root, is_contained = max(holders)
    return InboxOwner(root, host, is_contained=is_contained)


def _list_records(folder: Folder, host: str) -> Iterator[str]:
    for place in (f"{folder.records(host)}/current", f"{folder.records(host)}/by-id"):
        with suppress(OSError):
            yield from (f"{place}/{name}" for name in os.listdir(place) if name.endswith(".json"))
