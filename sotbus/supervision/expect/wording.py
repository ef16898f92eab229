"""The text and the structured fields of the notice about an unanswered message (docs/protocol.md)."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session.status import STATES, EndingKind, Status
from sotbus.core.send.held import NEEDS_PERSON
from sotbus.folder.registry.handles import is_handle
from sotbus.links.public import SHARED
from sotbus.machine.text import duration
from sotbus.machine.times import local_minute
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.status_fields import read_status
from sotbus.supervision.expect import request_stage
from sotbus.supervision.notices import OwnWords
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import shown, shown_line
from sotbus.wire.notices import NoticeKind
from sotbus.wire.receipts import ReceiptState, RequestStage
from sotbus.wire.results import RecipientState

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.supervision.expect.table import Expectation
    from sotbus.wire.results import ReceiptReport


EXCERPT_CHARACTERS = 80

DETAIL_CHARACTERS = 200

LISTED_JOBS = 3

NO_RECEIPT = "this node cannot get its receipt"

STILL_HELD = "Do not send it again: it will be delivered or returned, and a later reply still reaches you."

AFTER_JOB = "It will be woken when that ends, and may answer then. Do not send it again; go on, or end your turn."

AFTER_TURN = "Do not wait for it: go on without the answer, ask another session, or tell your user."

LATER = "There will be no further notice, but a later reply still reaches you."

REQUEST_STAGES = {
    RequestStage.QUEUED: "The request is queued, and will still run",
    RequestStage.RUNNING: "The service is running the request",
    RequestStage.INTERRUPTED: (
        "The service stopped during the request, which may have partly run. It will not run again, unless the service "
        "is set to repeat interrupted requests"
    ),
    RequestStage.FINISHED: "The service has finished the request, but its reply has not arrived yet",
    RequestStage.EXPIRED: "The request expired before the service began it, and will not run",
    RequestStage.UNFINISHED: "The service has not finished the request, which may be running or may still run",
    RequestStage.TAKEN: "The service has taken the request, and may have run it or be running it",
}

SERVICE_OBSTACLES: dict[str, str] = {
    Activity.ENDED: "The service is down.",
    Activity.PAUSED: "The service is paused, and only its user can resume it.",
    Activity.SUSPENDED: "The service is suspended until its user continues it.",
}

MAY_STILL_ACT = "It may still act on the message."


class UnansweredReason(StrEnum):
    """The reason for a notice about an unanswered message, unless that is its recipient's obstacle."""

    TIMEOUT = "timeout"  # the only one for a notice that is not early
    NOT_RUN = "expired"  # a service will not run the request
    TURN_ENDED = "turn_ended"


class Reading(NamedTuple):
    """The part of a notice that says whether the recipient has read the message.

    :param is_read: None if that is unknown, in which case ``detail`` says why.
    """

    sentence: str
    is_read: bool | None
    detail: str = ""


class Outlook(NamedTuple):
    """The part of a notice that says what the recipient is doing, and what the asker can do."""

    doing: str
    advice: str
    names_jobs: bool = False


def excerpt(text: str) -> str:
    """Return the start of a text as one printable line."""
    return _line(text, EXCERPT_CHARACTERS)


def describe(
    expected: Expectation,
    receipt: ReceiptReport | None,
    reason: str,
    now_s: float,
    here: str,
    *,
    needs_person: bool = False,
) -> tuple[str, dict[str, object]]:
    """Return the text and the fields of a notice.

    :param receipt: the message's receipt, which may come from another node, or None if no node has one.
    :param reason: ``TIMEOUT``, or what makes the notice early: ``TURN_ENDED``, ``NOT_RUN`` or the recipient's obstacle.
    :param here: this node's name.
    :param needs_person: whether the link to the message's node will not return by itself.
    """
    if receipt is None:
        recipient = RecipientState()
        facts = {ReceiptState.UNKNOWN: NO_RECEIPT}
    else:
        recipient = receipt.recipient or RecipientState()
        facts = {fact.state: fact.by for fact in receipt.facts}
    state = recipient.state if recipient.state in STATES else ReceiptState.UNKNOWN
    node = _node(expected)
    waited_s = max(0, round(now_s - expected.at))
    reading = _describe_reading(facts, recipient)
    if reason == UnansweredReason.TURN_ENDED:
        outlook = Outlook("It ended its turn without replying.", AFTER_TURN)
    else:
        outlook = _describe_recipient(expected, recipient, state, is_read=reading.is_read)
    stage = RequestStage.EXPIRED if reason == UnansweredReason.NOT_RUN else recipient.request
    if stage in request_stage.BEGUN:
        reading = reading._replace(is_read=True)

    headline = f"No reply from {_name(expected, recipient)} after {duration(waited_s)} to {_quote(expected)}"
    if ReceiptState.HELD in facts and not reading.is_read:
        state = ReceiptState.HELD
        text = f"{headline}\n{_explain_hold(node, needs_person=needs_person)}\n{STILL_HELD}"
    elif stage == RequestStage.EXPIRED:
        text = f"{headline}\n{REQUEST_STAGES[stage]}."
    elif stage in REQUEST_STAGES:
        text = f"{headline}\n{_describe_request(recipient)}\n{_advise_on_request(recipient)} {LATER}"
    elif reading.is_read is None:
        text = f"{headline}\n{reading.sentence} {outlook.doing} {MAY_STILL_ACT}\n{outlook.advice} {LATER}"
    else:
        text = f"{headline}\n{reading.sentence} {outlook.doing}\n{outlook.advice} {LATER}"

    # Only a text that has nothing from a peer or a job may come with a wake.
    has_new_id = state == Activity.CLEARED and expected.kind != RecipientKind.HANDLE
    may_name_successor = has_new_id or bool(_survivor_address(expected, recipient))
    has_name_from_peer = node != here and (not expected.name or may_name_successor)
    has_foreign_detail = receipt is not None and bool(reading.detail)
    if not (has_name_from_peer or has_foreign_detail or outlook.names_jobs):
        text = OwnWords(text)

    fields: dict[str, object] = {
        "kind": NoticeKind.UNANSWERED,
        "message": expected.message_id,
        "to": expected.address,
        "reason": reason,
        "read": reading.is_read,
        "state": state,
        "waited_s": waited_s,
        "detail": reading.detail,
    }
    if stage in REQUEST_STAGES:
        fields["request"] = stage
    return text, fields


def report(expected: Expectation, recipient: RecipientState, asker: str, target: str) -> tuple[str, dict[str, object]]:
    """Return the text and the fields of the notice that tells the person of an agent's unanswered question.

    :param asker: that agent's name. ``target`` is the word for it in a command.
    """
    name = _name(expected, recipient)
    status = read_status(recipient.state, recipient.status)
    doing = f"{name} {status.sentence()}. " if status.obstacle else ""
    if recipient.request in REQUEST_STAGES:
        doing = f"{_describe_request(recipient)} "
    text = (
        f"{asker} has had no answer from {name} by its deadline. It asked at {local_minute(expected.at)}: "
        f'"{expected.excerpt}"\n{doing}{asker} was sent a notice of that, and may have stopped there. '
        f"To tell it how to go on, run 'sotbus send {target} TEXT' on its box."
    )
    return text, {"kind": NoticeKind.OVERDUE, "message": expected.message_id, "to": expected.address, "name": asker}


def kept_reply(expected: Expectation, author: str, reply: str) -> str:
    """Return the text of the notice that carries a reply for an asker which had ended."""
    return f"While you were not running, {author} replied to {_quote(expected)}\nThe reply:\n{reply}"


def _describe_request(service: RecipientState) -> str:
    """Say how far a service has come with a request, and what holds it up."""
    sentence = REQUEST_STAGES[service.request]
    if service.request == RequestStage.QUEUED and service.expires:
        sentence += " unless it expires first"
    return f"{sentence}. {SERVICE_OBSTACLES.get(service.state, '')}".rstrip()


def _advise_on_request(service: RecipientState) -> str:
    if service.request == RequestStage.INTERRUPTED:
        return "Find out what it has done before you send it again, or tell your user."
    if service.state in SERVICE_OBSTACLES:
        return "Do not send it again, or it may run twice. Tell your user."
    return "Do not send it again, or it may run twice. Go on with what does not depend on it, or end your turn."


def _describe_reading(facts: Mapping[ReceiptState, str], recipient: RecipientState) -> Reading:
    """Say whether the recipient has read the message.

    :param facts: the ``by`` field of each entry of the message's receipt, by the entry's state.
    """
    if ReceiptState.ACKED in facts:
        return Reading("It has read and acknowledged the message.", is_read=True)
    # The hook after the recipient's current tool call will confirm that it has seen an offered message.
    is_offered_in_turn = recipient.offered and recipient.state in (Activity.WORKING, Activity.BLOCKED)
    if ReceiptState.SHOWN in facts or is_offered_in_turn:
        return Reading("It has read the message.", is_read=True)
    if ReceiptState.UNKNOWN in facts:
        detail = _line(facts[ReceiptState.UNKNOWN], DETAIL_CHARACTERS)
        return Reading(f"Whether it has read the message is unknown: {detail}.", is_read=None, detail=detail)
    if ReceiptState.EXPIRED in facts:
        return Reading("It has not read the message, which has expired.", is_read=False)
    return Reading("It has not read the message.", is_read=False)


def _describe_recipient(
    expected: Expectation, recipient: RecipientState, state: str, *, is_read: bool | None
) -> Outlook:
    """Say what the recipient is doing, and advise the asker.

    :param state: the recipient's state if it is one of ``STATES``, or else ``UNKNOWN``.
    """
    if survivor := _survivor_address(expected, recipient):
        doing = "Its process has ended, but its conversation continues in another."
        return Outlook(doing, _advice(Activity.CLEARED, is_read, survivor))
    status = read_status(state, recipient.status)
    usual_advice = _advice(state, is_read, _resend_address(expected, recipient))
    if status.obstacle == EndingKind.DIED:
        return Outlook(f"It {status.sentence()}, and only its user can resume it.", usual_advice)
    if status.obstacle and recipient.obstacle not in SHARED:  # the state alone does not show this obstacle
        return Outlook(f"It {status.sentence()}.", _advice_for(status))
    if recipient.jobs and state == Activity.IDLE:
        noun = "jobs" if len(recipient.jobs) > 1 else "job"
        jobs = ", ".join(excerpt(job) for job in recipient.jobs[:LISTED_JOBS])
        return Outlook(f"It is waiting for its {noun} {jobs}.", AFTER_JOB, names_jobs=True)
    if state == ReceiptState.UNKNOWN:
        return Outlook("What it is doing is unknown.", usual_advice)
    return Outlook(f"It is {STATES[state]}.", usual_advice)


def _explain_hold(node: str, *, needs_person: bool) -> str:
    """Say why a message for another node has not left this one."""
    if needs_person:
        return f"It is still held on this node, because {NEEDS_PERSON}. Tell your user."
    return f"It is still held on this node, because {shown(node)} has not taken it yet."


def _quote(expected: Expectation) -> str:
    """Identify a question to its sender, by its ID and the start of its text."""
    return f'your message {shown(expected.message_id)}: "{expected.excerpt}"'


def _node(expected: Expectation) -> str:
    """Return the part of the recipient's address after the ``@``."""
    return expected.address.rpartition("@")[2]


def _name(expected: Expectation, recipient: RecipientState) -> str:
    """Name the recipient as the sender wrote it, or else by its handle, or else by its address."""
    as_written = shown(expected.name)
    if as_written:
        return as_written
    if is_handle(recipient.handle):
        return f"{recipient.handle}@{_node(expected)}"
    return expected.address


def _resend_address(expected: Expectation, recipient: RecipientState) -> str:
    """Return the address at which to ask again. A cleared session's successor keeps its handle, but has a new ID."""
    if recipient.state == Activity.CLEARED and expected.kind != RecipientKind.HANDLE:
        successor = parse_instance(recipient.successor)
        if successor:
            return f"{successor}@{_node(expected)}"
    return expected.address


def _survivor_address(expected: Expectation, recipient: RecipientState) -> str:
    """Return the address of the process that still runs an ended recipient's conversation, or ``""``."""
    survivor = parse_instance(recipient.successor) if recipient.state == Activity.ENDED else None
    if survivor is None:
        return ""
    is_at_handle = expected.address.startswith("@")  # it names no node
    return str(survivor) if is_at_handle else f"{survivor}@{_node(expected)}"


def _advice(state: str, is_read: bool | None, address: str) -> str:
    """Say what the asker can do next."""
    if state == Activity.CLEARED:
        return f"If you still need the answer, send the whole question again to {address}, with --expect."
    if state == Activity.ENDED:
        return "Do not wait for it: ask another session, go on without the answer, or tell your user."
    if state in (Activity.BLOCKED, Activity.SUSPENDED, Activity.PAUSED):
        return "Do not send it again. Tell your user, ask another session, or go on without the answer."
    if state == Activity.PERSON:
        return "Do not send it again. Go on with what does not need the answer, or end your turn."
    if state == Activity.IDLE and is_read:
        return "It may have forgotten to reply: remind it once, with --expect, or go on without the answer."
    if state == Activity.WORKING:
        return "Go on with other work, or end your turn. If you need another deadline, remind it with --expect."
    return "Ask another session, go on without the answer, or tell your user."


def _advice_for(status: Status) -> str:
    """Say what the asker can do about an obstacle that leaves its recipient running."""
    if status.retry_at:
        return "Do not send it again: it goes on by itself when it can. Go on with other work, or end your turn."
    return "Do not send it again. Tell your user, ask another session, or go on without the answer."


def _line(text: str, most: int) -> str:
    """Turn a text into one printable line of at most ``most`` characters, which ends in ``...`` if it was cut."""
    start = text[: most * 4]  # bounds the work, and leaves room for white space that collapses
    line = shown_line(start)
    is_whole = len(start) == len(text) and len(line) <= most
    if is_whole:
        return line
    return f"{line[: most - 3]}..."
