"""The runs of requests between two programs, which the feed folds into one line each."""

from __future__ import annotations

from collections import Counter
from datetime import datetime
from typing import TYPE_CHECKING

from sotbus.wire.address import PROGRAM_MARK, UUID
from sotbus.wire.feed import RunPart
from sotbus.wire.kinds import Proof, SenderKind
from sotbus.wire.label import ANONYMOUS
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from sotbus.wire.feed import FeedRow
    from sotbus.wire.results import PastMessage

PAUSE_S = 600
"""Seconds without a request or a response that end a run."""

PROGRAM_REQUESTS = 3
"""Number of requests from which a program's run is folded."""

SESSION_REQUESTS = 20
"""The same for any other asker. That may be an agent, or a script that runs in its session."""

REMEMBERED = 10_000
"""Number of recent requests whose responses are recognised by their ID. Others are recognised by the two names."""

FAILED = "failed"


def is_program_id(address: str) -> bool:
    """Check whether an ID is that of a named program, or of an anonymous script."""
    return address == ANONYMOUS or (address[13:19] == PROGRAM_MARK and UUID.match(address) is not None)


def is_from_program(stored: StoredMessage) -> bool:
    """Check whether a stored message is from a named program, a service or an anonymous script."""
    origin = stored.origin
    if stored.is_from_node or origin.proof == Proof.PERSON:
        return False
    is_service = origin.kind == SenderKind.SERVICE or stored.is_service_reply
    return is_service or is_program_id(origin.id)


def find_part(stored: StoredMessage) -> str:
    """Return the part that a stored message would have in a run, or ``""`` if it can have none."""
    if is_from_program(stored):
        return RunPart.RESPONSE if stored.re else RunPart.REQUEST
    is_request = stored.is_question and not stored.re
    return RunPart.REQUEST if is_request and not stored.is_from_person else ""


class RequestRun:
    """The requests of one asker to one recipient without a long pause, and their responses.

    ``last`` is the latest request, or else response. ``troubles`` counts the error replies as ``FAILED``, and the
    messages that were not filed by their state. ``began`` and ``ended`` are time stamps.
    ``is_verified`` says that a node has verified the sender of each request. A closed run gets no more rows.
    """

    def __init__(self, asker: str, responder: str, first: FeedRow) -> None:
        self.asker = asker
        self.responder = responder
        self.began = first.message.at
        self.ended = first.message.at
        self.last = first.message
        self.last_error: PastMessage | None = None
        self.first_key = first.key
        self.last_key = first.key
        self.parts: Counter[str] = Counter()
        self.troubles: Counter[str] = Counter()
        self.is_verified = True
        self.is_closed = False
        self._is_from_program = False
        self._is_for_program = False

    def add(self, row: FeedRow) -> None:
        data = row.message
        self.parts[row.part] += 1
        self.last_key = row.key
        self.ended = max(self.ended, data.at)
        if row.part == RunPart.REQUEST or not self.parts[RunPart.REQUEST]:
            self.last = data
        if row.part == RunPart.REQUEST:
            self.is_verified &= data.verified
            self._is_from_program |= row.from_program
            self._is_for_program |= row.to_program
        else:
            self._is_from_program |= row.to_program
            self._is_for_program = True
        if data.error:
            self.troubles[FAILED] += 1
            self.last_error = data
        if data.state:
            self.troubles[data.state] += 1

    @property
    def requests(self) -> int:
        """The number of requests. A filter may have left out the requests, and kept their responses."""
        return max(self.parts.values())

    @property
    def is_folded(self) -> bool:
        least = PROGRAM_REQUESTS if self._is_from_program else SESSION_REQUESTS
        return self._is_for_program and self.requests >= least

    def is_over(self, now_s: float) -> bool:
        """Check whether a row of this time, in seconds since the epoch, would begin another run."""
        return self.is_closed or now_s - _read_time(self.ended) > PAUSE_S


class Runs:
    """The assignment of the feed's rows, oldest first, to their runs."""

    def __init__(self) -> None:
        self._by_names: dict[tuple[str, str], RequestRun] = {}
        self._by_request: dict[str, RequestRun] = {}

    def add(self, row: FeedRow) -> RequestRun | None:
        """Count a row in its run, and return that. Return None for a row that has no part in any."""
        if not row.part:
            return None
        data = row.message
        names = (data.from_name, data.to_name) if row.part == RunPart.REQUEST else (data.to_name, data.from_name)
        if (asked := self._by_request.pop(data.re, None)) is not None:
            names = (asked.asker, asked.responder)
        run = self._by_names.get(names)
        if run is not None and run.is_over(_read_time(data.at)):
            run.is_closed = True
        if run is None or run.is_closed:
            run = RequestRun(*names, row)
            self._by_names[names] = run
        run.add(row)
        if row.part == RunPart.REQUEST and data.id:
            self._by_request[data.id] = run
            if len(self._by_request) > REMEMBERED:
                del self._by_request[next(iter(self._by_request))]
        return run


class Folded:
    """The lines of some rows: each folded run in the place of its last row, and the other rows' messages.

    :param rows: it is read twice, so that no line has to wait in memory for the end of a run.
    :param runs: gets the rows, and may then go on with later ones.
    """

    def __init__(self, rows: Iterable[FeedRow], runs: Runs) -> None:
        self._rows = rows
        self._runs: dict[str, RequestRun] = {}  # the folded ones, by the key of the first row
        self._length = 0
        for row in rows:
            self._length += 1
            run = runs.add(row)
            if run is not None and run.is_folded:
                self._runs[run.first_key] = run
        self._length -= sum(run.parts.total() - 1 for run in self._runs.values())

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[PastMessage | RequestRun]:
        replay = Runs()
        for row in self._rows:
            so_far = replay.add(row)
            run = None if so_far is None else self._runs.get(so_far.first_key)
            if run is None:
                yield row.message
            elif row.key == run.last_key:
                yield run


def _read_time(stamp: str) -> float:
    try:
        return datetime.fromisoformat(stamp).timestamp()
    except ValueError:
        return 0.0
