"""How far a service has come with one request. A request counts as unread until it is finished, so no receipt tells."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.folder.folder import refresh_folder
from sotbus.folder.mailbox import served
from sotbus.folder.mailbox.results import ResultFolder
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.receipts import RequestStage
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Indexed


BEGUN = (RequestStage.RUNNING, RequestStage.INTERRUPTED, RequestStage.FINISHED, RequestStage.TAKEN)

RECORDED_AS_BEGUN = (served.StepState.RUNNING, served.StepState.LEFT, served.StepState.SUSPECT)


def find_recorded_state(steps: Iterable[served.ServedStep], number: int) -> served.StepState | None:
    """Return the state that a service has recorded for the line with this number, or None."""
    return next((step.state for step in steps if step.before < number <= step.last), None)


def find_stage(receipts: Receipts, request: Indexed, *, is_up: bool, sees_record: bool) -> RequestStage:
    """Return the stage of a request in a service's mailbox. This blocks. *Errors*: SotbusError, OSError.

    :param sees_record: false if the record, or whether the service is up, may be outdated.
    """
    folder = receipts.index.clients[request.kind].folder
    withdrawals = Withdrawals(folder, request.mailbox)
    stored = StoredMessage.parse(receipts.index.line_of(request) or b"")
    if stored is not None and withdrawals.is_not_run(stored):
        return RequestStage.EXPIRED
    has_ended = stored is not None and withdrawals.has_ended(stored)  # first, as the service records before it checks
    refresh_folder(folder.state)
    steps = served.read(folder, request.mailbox)
    results = ResultFolder(folder, request.mailbox).list_times()
    if any(name.partition("-")[0].lstrip("0") == str(request.number) for name in results):
        return RequestStage.FINISHED
    state = find_recorded_state(steps, request.number)
    if state == served.StepState.DONE or receipts.was_shown(request):
        return RequestStage.TAKEN
    may_poll = request.kind == RecipientKind.SERVICE and not steps
    if may_poll or not sees_record:
        return RequestStage.UNFINISHED
    if state == served.StepState.RUNNING and is_up:
        return RequestStage.RUNNING
    if state in RECORDED_AS_BEGUN:
        return RequestStage.INTERRUPTED
    return RequestStage.EXPIRED if has_ended else RequestStage.QUEUED
