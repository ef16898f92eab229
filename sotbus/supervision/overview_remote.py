"""The rows of ``sotbus top`` for the sessions and services of other nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.results import SessionRow

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from sotbus.wire.results import Listed

WORK_FIELDS = ("unread", "oldest_s", "jobs", "job_count", "awaited_count")
"""The fields of a row that only the user's own boxes tell each other."""


def with_remote(
    local: Iterable[SessionRow], listed: Iterable[Listed], box_of: Callable[[str], str]
) -> Iterator[SessionRow]:
    """Yield the rows of ``sotbus top``: first this node's, then those that its peers listed.

    A handle and the session that holds it are merged into one row. If boxes share a comm folder, the handle and the
    session may be listed by different nodes.
    """
    sessions, others = {}, []
    for remote in listed:
        name, _, node = remote.address.partition("@")
        by_status = (
            Activity.UP
            if remote.kind == RecipientKind.SERVICE
            else {True: Activity.WORKING, False: Activity.IDLE, None: "live"}[remote.busy]
        )
        state = remote.state or by_status
        row = SessionRow(
            kind=remote.kind, address=remote.address, box=box_of(node), state=state, harness=remote.harness
        )
        if remote.status is not None:
            row["status"] = remote.status
        if remote.kind == RecipientKind.INSTANCE:
            row.update(id=name, label=remote.label)
            sessions[remote.address] = row
        elif remote.kind != RecipientKind.SUBAGENT:
            row.update(
                {"handle": name, "id": remote.instance} if remote.kind == RecipientKind.HANDLE else {"label": name}
            )
            others.append(row)
    by_id, shared = {row.id: row for row in sessions.values()}, set()
    for row in local:
        shared.add((row.handle, row.id))
        if row.kind == RecipientKind.HANDLE and (holder := by_id.get(row.id)) is not None:
            row["state"] = holder.state  # a peer supplies only the state, never the address
            if holder.status is not None:
                row["status"] = holder.status
            sessions.pop(holder.address, None)
        yield row
    for row in others:
        if row.kind != RecipientKind.HANDLE:
            yield row
        elif (row.handle, row.id) not in shared:
            holder = sessions.get(f"{row.id}@{row.address.partition('@')[2]}") or by_id.get(row.id)
            if holder is None:
                yield row
            else:
                holder.setdefault("handle", row.handle)
    yield from sessions.values()


def with_work(
    rows: Iterable[SessionRow], reported: Mapping[str, Sequence[SessionRow]], hint: Callable[[SessionRow, str], str]
) -> list[SessionRow]:
    """Add the unread mail, the jobs and the parked sessions of the user's other boxes to the rows.

    :param reported: by node, its rows that have any of these. Its other rows have no unread mail.
    :param hint: returns the remedy for the obstacle of a row, given its node.
    """
    left = {row.address: row for several in reported.values() for row in several}
    by_id = {row.id: row for row in left.values() if row.kind == RecipientKind.INSTANCE}
    found = list(rows)
    for row in found:
        # On a shared comm folder, a handle stands for a session of another node.
        if work := (row.kind == RecipientKind.HANDLE and by_id.get(row.id)) or left.get(row.address):
            left.pop(work.address, None)
            names = (*WORK_FIELDS, "state", "status") if work.state == Activity.PARKED else WORK_FIELDS
            row.update({name: work[name] for name in names if name in work})
    found += (row for row in left.values() if row.state == Activity.PARKED or row.jobs)
    for row in found:
        if (node := row.address.partition("@")[2]) in reported and not row.local:
            row.setdefault("unread", 0)
            if row.status is not None:
                row["hint"] = hint(row, node)
    return found
