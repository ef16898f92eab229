"""Filters for a list of recipients, which the node applies."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest
from sotbus.machine.text import quoted
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import shown, to_valid_unicode

if TYPE_CHECKING:
    from sotbus.wire.results import Listed


PERSON = "person"
"""The kind by which such an inbox is described to people and agents."""


SERVICE_STATES = (Activity.UP, Activity.DOWN)
"""The states of a service, whether it is registered or a marked handle."""

MAX_SUMMARY = 200
"""Maximum length of a session's summary in a list of recipients, in characters."""

MAX_PROJECT = 64
"""Maximum length of a project's name in a list of recipients, in characters."""


class ListStatus(StrEnum):
    """A status by which a list of recipients can be filtered."""

    LIVE = "live"  # this includes BUSY
    BUSY = "busy"
    PARKED = "parked"  # a closed conversation that can be resumed
    IDLE = "idle"  # a subagent between turns
    ALL = "all"


STATUSES = tuple(status.value for status in ListStatus)


def project_name(folder: str) -> str:
    """Return a folder's name as a listing shows it: in any script, but short and safe for a terminal."""
    return shown(to_valid_unicode(folder[:MAX_PROJECT]))[:MAX_PROJECT]


def service_state(*, is_up: bool) -> Activity:
    return Activity.UP if is_up else Activity.DOWN


def recipient_status(row: Listed) -> ListStatus | Activity:
    if row.live:
        return ListStatus.BUSY if row.busy else ListStatus.LIVE
    if row.state == Activity.DOWN:
        return Activity.DOWN
    return ListStatus.PARKED if row.parked else ListStatus.IDLE


def recipient_kind(row: Listed) -> str:
    """Return an entry's ``kind``, but ``person`` for a person's inbox, and ``service`` for a handle that is served."""
    if row.state == Activity.INBOX:
        return PERSON
    return RecipientKind.SERVICE if row.state in SERVICE_STATES else row.kind


def with_handles(rows: list[Listed]) -> list[tuple[Listed, list[Listed]]]:
    """Return one entry for each recipient. A session's is paired with the entries of its handles."""
    handles: dict[tuple[str, str], list[Listed]] = {}
    recipients = []
    sessions = {(row.address.partition("@")[0], row.to) for row in rows if row.kind == RecipientKind.INSTANCE}
    for row in rows:
        if (row.instance, row.to) in sessions:
            handles.setdefault((row.instance, row.to), []).append(row)
        elif row.kind == RecipientKind.INSTANCE:
            recipients.append((row, handles.setdefault((row.address.partition("@")[0], row.to), [])))
        else:
            recipients.append((row, []))
    return recipients


@dataclass(eq=False, repr=False)
class Filter:
    """A filter on a recipient's status and on part of its name, ID, label or project, in any case.

    An empty string matches every recipient.

    :param down: let services that are down pass, whatever ``status`` is.
    :param topic: a topic that the recipient must have, in any spelling.

    *Errors*: BadRequest for an unknown status or an invalid topic.
    """

    status: str = ""
    name: str = ""
    _: KW_ONLY
    down: bool = False
    topic: str = ""

    def __post_init__(self) -> None:
        from sotbus.wire.topics import read_topic  # a send needs only the states of this module

        if self.status and self.status not in STATUSES:
            raise BadRequest(f"unknown status {quoted(self.status)}", hint=f"use one of: {', '.join(STATUSES)}")
        if self.status == ListStatus.ALL:
            self.status = ""
        if self.topic:
            self.topic = read_topic(self.topic)

    @property
    def key(self) -> tuple[object, ...]:
        """A value that is equal for equal filters."""
        return self.status, self.name, self.down, self.topic

    def apply(self, rows: list[Listed]) -> tuple[list[Listed], int]:
        """Return the entries that pass the filter, live ones first, and the number of omitted recipients.

        Only recipients that pass the other filters but fail the status filter count as omitted.

        A session and its handle have separate entries, but are counted as one recipient. If either entry passes the
        name filter, both do.
        """
        if self.topic:
            rows = [row for row in rows if self.matches_topic(row.topics)]
        if self.name:
            named = {_owner(row) for row in rows if self.matches_name(row.address, row.label, row.project, row.was)}
            rows = [row for row in rows if _owner(row) in named]
        omitted = 0
        if self.status:
            before = set(map(_owner, rows))
            rows = [row for row in rows if self._has_status(row)]
            omitted = len(before - set(map(_owner, rows)))
        return live_first(rows), omitted

    def matches_topic(self, topics: list[str]) -> bool:
        """Check whether ``topic`` is one of these."""
        from sotbus.wire.topics import topic_key

        return topic_key(self.topic) in map(topic_key, topics)

    def matches_name(self, address: str, *others: str) -> bool:
        """Check whether ``name`` is part of a recipient's address, or of its other names."""
        wanted = self.name.removeprefix("@").casefold()
        if "@" not in wanted:
            address = address.partition("@")[0]
        return any(wanted in text.casefold() for text in (address, *others))

    def _has_status(self, row: Listed) -> bool:
        if self.down and row.state == Activity.DOWN:
            return True
        return recipient_status(row) == self.status or (row.live and self.status == ListStatus.LIVE)


EVERYBODY = Filter()


def live_first(rows: list[Listed]) -> list[Listed]:
    """Sort recipients: live ones first, then idle subagents, then closed sessions that can be resumed (parked).

    The sort is stable.
    """
    return sorted(rows, key=lambda row: (not row.live, row.parked))


def _owner(row: Listed) -> str:
    return f"{row.instance}@{row.address.partition('@')[2]}" if row.instance else row.address
