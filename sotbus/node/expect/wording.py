"""The text and the structured fields of the notice about an unanswered message (docs/protocol.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.comm.registry.handles import is_handle
from sotbus.comm.session.record import BLOCKED, IDLE, WORKING
from sotbus.comm.session.status import CLEARED, DIED, ENDED, PAUSED, PERSON, STATES, SUSPENDED, Status, time_of_day
from sotbus.node.messages.receipts import ACKED, EXPIRED, SHOWN, UNKNOWN
from sotbus.node.notices import OVERDUE, OwnWords
from sotbus.node.peers.public import SHARED
from sotbus.node.send.held import NEEDS_PERSON
from sotbus.node.sessions.directory import parse_instance
from sotbus.node.status_fields import read_status
from sotbus.resolve.local import HANDLE
from sotbus.text import duration
from sotbus.wire.message import shown
from sotbus.wire.results import HELD, RecipientState

if TYPE_CHECKING:
    from sotbus.node.expect.table import Expectation
    from sotbus.wire.results import Receipt

TIMEOUT = "timeout"
"""The reason for a notice that is not early."""

EXCERPT_CHARACTERS, DETAIL_CHARACTERS = 80, 200

LISTED_JOBS = 3

NO_RECEIPT = "this node cannot get its receipt"

STILL_HELD = "Do not send it again: it will be delivered or returned, and a later reply still reaches you."

AFTER_JOB = "It will be woken when that ends, and may answer then. Do not send it again; go on, or end your turn."

LATER = "There will be no further notice, but a later reply still reaches you."


def excerpt(text: str) -> str:
    """Return the start of a text as one printable line."""
    return _line(text, EXCERPT_CHARACTERS)


def describe(
    expected: Expectation, receipt: Receipt | None, reason: str, now_s: float, here: str, *, needs_person: bool = False
) -> tuple[str, dict[str, object]]:
    """Return the text and the fields of a notice.

    :param receipt: the message's receipt, which may come from another node, or None if no node has one.
    :param reason: ``TIMEOUT``, or the recipient's obstacle that makes the notice early.
    :param here: this node's name.
    :param needs_person: whether the link to the message's node will not return by itself.
    """
    found = (receipt.recipient if receipt is not None else None) or RecipientState()
    state = found.state if found.state in STATES else UNKNOWN
    facts = {fact.state: fact.by for fact in receipt.facts} if receipt is not None else {UNKNOWN: NO_RECEIPT}
    is_shown = found.offered and state in (WORKING, BLOCKED)  # the hook after its present call will confirm that
    is_read = True if is_shown or facts.keys() & {SHOWN, ACKED} else None if UNKNOWN in facts else False
    detail = _line(facts[UNKNOWN], DETAIL_CHARACTERS) if is_read is None else ""
    node = expected.address.rpartition("@")[2]
    name, address = _name(expected, found), expected.address
    if state == CLEARED and expected.kind != HANDLE and (successor := parse_instance(found.successor)):
        address = f"{successor}@{node}"
    waited_s = max(0, round(now_s - expected.at))
    if is_read is None:
        reading = f"Whether it has read the message is unknown: {detail}."
    elif is_read:
        reading = f"It has read {'and acknowledged ' if ACKED in facts else ''}the message."
    else:
        reading = f"It has not read the message{', which has expired' if EXPIRED in facts else ''}."
    question = f'your message {shown(expected.message_id)}: "{expected.excerpt}"'
    status = read_status(state, found.status)
    doing = "What it is doing is unknown." if state == UNKNOWN else f"It is {STATES[state]}."
    advice = _advice(state, is_read, address if state == CLEARED else name)
    if status.obstacle == DIED:
        doing = f"It {status.sentence()}, and only its user can resume it."
    elif status.obstacle and found.obstacle not in SHARED:
        doing, advice = f"It {status.sentence()}.", _advice_for(status)
    elif found.jobs and state == IDLE:
        jobs = ", ".join(_line(job, EXCERPT_CHARACTERS) for job in found.jobs[:LISTED_JOBS])
        doing, advice = f"It is waiting for its job{'s' * (len(found.jobs) > 1)} {jobs}.", AFTER_JOB
    lines = [
        f"No reply from {name} after {duration(waited_s)} to {question}",
        f"{reading} {doing}",
        f"{advice} {LATER}",
    ]
    if HELD in facts and not is_read:
        why = f"{NEEDS_PERSON}. Tell your user" if needs_person else f"{shown(node)} has not taken it yet"
        state, lines[1:] = HELD, [f"It is still held on this node, because {why}.", STILL_HELD]
    fields = {"kind": "unanswered", "message": expected.message_id, "to": expected.address, "reason": reason}
    names_are_own = node == here or (bool(expected.name) and (state != CLEARED or expected.kind == HANDLE))
    is_own = names_are_own and detail in ("", NO_RECEIPT) and advice != AFTER_JOB  # no text of a peer or a job
    text = OwnWords("\n".join(lines)) if is_own else "\n".join(lines)
    return text, {**fields, "read": is_read, "state": state, "waited_s": waited_s, "detail": detail}


def report(expected: Expectation, found: RecipientState, asker: str) -> tuple[str, dict[str, object]]:
    """Return the text and the fields of the notice that tells the person of an agent's unanswered question."""
    name, status = _name(expected, found), read_status(found.state, found.status)
    doing = f"{name} {status.sentence()}. " if status.obstacle else ""
    text = (
        f"{asker} has had no answer from {name} by its deadline. It asked at {time_of_day(expected.at)}: "
        f'"{expected.excerpt}"\n{doing}{asker} was sent a notice of that, and may have stopped there. '
        f"To tell it how to go on, run 'sotbus human send {asker} TEXT' on its box."
    )
    return text, {"kind": OVERDUE, "message": expected.message_id, "to": expected.address, "name": asker}


def kept_reply(expected: Expectation, author: str, reply: str) -> str:
    """Return the text of the notice that carries a reply for an asker which had ended."""
    question = f'your message {shown(expected.message_id)}: "{expected.excerpt}"'
    return f"While you were not running, {author} replied to {question}\nThe reply:\n{reply}"


def _name(expected: Expectation, found: RecipientState) -> str:
    node = expected.address.rpartition("@")[2]
    return shown(expected.name) or (f"{found.handle}@{node}" if is_handle(found.handle) else expected.address)


def _advice(state: str, is_read: bool | None, address: str) -> str:
    """Say what the asker can do next."""
    if state == CLEARED:
        return f"If you still need the answer, send the whole question again to {address}, with --expect."
    if state == ENDED:
        return "Do not wait for it: ask another session, go on without the answer, or tell your user."
    if state in (BLOCKED, SUSPENDED, PAUSED):
        return "Do not send it again. Tell your user, ask another session, or go on without the answer."
    if state == PERSON:
        return "Do not send it again. Go on with what does not need the answer, or end your turn."
    if state == IDLE and is_read:
        return "It may have forgotten to reply: remind it once, with --expect, or go on without the answer."
    if state == WORKING:
        return "Go on with other work, or end your turn. If you need another deadline, remind it with --expect."
    return "Ask another session, go on without the answer, or tell your user."


def _advice_for(status: Status) -> str:
    """Say what the asker can do about an obstacle that leaves its recipient running."""
    if status.retry_at:
        return "Do not send it again: it goes on by itself when it can. Go on with other work, or end your turn."
    return "Do not send it again. Tell your user, ask another session, or go on without the answer."


def _line(text: str, most: int) -> str:
    line = shown(" ".join(text[: most * 4].split()))
    return line if len(line) <= most and len(text) <= most * 4 else f"{line[: most - 3]}..."
