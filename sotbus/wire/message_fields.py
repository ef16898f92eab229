"""The table of a message's optional fields, which are stored in its ``sotbus`` object, and their validators."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any

from sotbus.errors import BadRequest
from sotbus.machine.text import quoted
from sotbus.wire.message import (
    ASK,
    FROM_SERVICE,
    HELD_FOR,
    MANY,
    MAX_HELD_S,
    MAX_ORIGIN_CHARACTERS,
    NOTIFIED,
    OTHER_USER,
    TOPIC,
    check_message_id,
    is_deeper,
    is_from_node,
    is_stamp,
    stamp,
)


def _message_id(given: object) -> str:
    if not isinstance(given, str):
        raise BadRequest(f"a message ID in 'sotbus' must be a string, not {quoted(given)}; nothing was filed")
    check_message_id(given)
    return given


ORIGIN_FIELDS = ("kind", "id", "node", "label", "public_label", "proof", "handle", "answers_to")
"""The fields of a message's ``origin`` object, which identifies the sender. The first three are required."""


def _origin(given: object) -> dict[str, object]:
    """Validate an origin: the sender's identity, as determined by the sender's own node."""
    found = {key: given[key] for key in ORIGIN_FIELDS if key in given} if isinstance(given, dict) else {}
    usable = all(isinstance(value, str) and len(value) <= MAX_ORIGIN_CHARACTERS for value in found.values())
    if not usable or not found.keys() >= set(ORIGIN_FIELDS[:3]):
        raise BadRequest(f"'sotbus.origin' is not a valid sender: {quoted(given)}; nothing was filed")
    return {**found, "attested": found["kind"] != "anonymous"}


def _expiry(given: object) -> str:
    if not isinstance(given, str) or not is_stamp(given):
        raise BadRequest(
            f"'sotbus.exp' must be a time such as 2026-05-29T17:00:00Z, not {quoted(given)}; nothing was filed"
        )
    return given


def _quiet(given: object) -> bool:
    if given is not True:
        raise BadRequest(f"'sotbus.quiet' must be true or omitted, not {quoted(given)}; nothing was filed")
    return True


MAX_NOTICE_CHARACTERS = 16_384


def _is_true(given: object) -> bool:
    return given is True


def _notice(given: object) -> dict[str, object]:
    """Validate a notice's structured fields: a ``kind``, and other values that are neither lists nor objects."""
    if not isinstance(given, dict) or not isinstance(given.get("kind"), str) or is_deeper(given, 1):
        raise BadRequest(f"'sotbus.notice' must be a flat object with a 'kind', not {quoted(given)}; nothing was filed")
    if len(repr(given)) > MAX_NOTICE_CHARACTERS:
        raise BadRequest(f"'sotbus.notice' has more than {MAX_NOTICE_CHARACTERS} characters; nothing was filed")
    return given


def _held_for(given: object) -> int:
    if type(given) is not int or not 0 < given <= MAX_HELD_S:
        raise BadRequest(f"'sotbus.{HELD_FOR}' must be a number of seconds, not {quoted(given)}; nothing was filed")
    return given


def _topic(given: object) -> str:
    from sotbus.wire.topics import is_topic

    if not isinstance(given, str) or not is_topic(given):
        raise BadRequest(f"'sotbus.{TOPIC}' is not a valid topic: {quoted(given)}; nothing was filed")
    return given


def _until(given: object) -> dict[str, object]:
    from sotbus.wire.deadline import Moment  # slow, and few commands need it

    moment = Moment.read(given)
    if moment is None:
        raise BadRequest(f"'sotbus.until' is not a valid deadline: {quoted(given)}; nothing was filed")
    return moment.fields()


def _other_user(given: object) -> str:
    if not isinstance(given, str) or len(given) > MAX_ORIGIN_CHARACTERS:
        raise BadRequest(f"'sotbus.{OTHER_USER}' must be a node's name, not {quoted(given)}; nothing was filed")
    return given


FIELDS: Mapping[str, Callable[[object], object]] = {
    "id": _message_id,
    "thread": _message_id,
    "re": _message_id,
    "origin": _origin,
    "exp": _expiry,
    "quiet": _quiet,
    "error": _is_true,
    ASK: _is_true,
    FROM_SERVICE: _is_true,
    "until": _until,
    "notice": _notice,
    "same_user": _is_true,
    NOTIFIED: _is_true,
    HELD_FOR: _held_for,
    MANY: _is_true,
    TOPIC: _topic,
    OTHER_USER: _other_user,
}
"""The optional fields of a message, which are stored in its ``sotbus`` object, each with its validator.

A validator returns the value to keep, or raises BadRequest. A field in this table is read from the request, forwarded
with the message and stored in the mailbox.
"""


TIME_LEFT = "exp_in_s"
"""The key that accompanies ``exp`` on a link: the seconds until then, negative if it has passed. It is never stored."""

TRANSIT_S = 0.1
"""The allowance for a link's delay, in seconds. Without it, each link would round an expiry up by another second."""


def check_fields(given: object) -> dict[str, Any]:
    """Validate and return the fields of a request's ``sotbus`` object, ignoring unknown keys. *Errors*: BadRequest.

    If the request gives the time left (:func:`with_time_left`), the returned ``exp`` is on this machine's clock.
    """
    if not isinstance(given, dict):
        raise BadRequest(f"'sotbus' must be an object, not {quoted(given)}; nothing was filed")
    is_notice = is_from_node(given)
    fields = {key: read(given[key]) for key, read in FIELDS.items() if key in given and (key != "notice" or is_notice)}
    if "exp" in fields and TIME_LEFT in given:
        from sotbus.machine.times import LAST_S

        left_s = given[TIME_LEFT]
        if type(left_s) not in (int, float) or not abs(left_s) <= 2 * LAST_S:
            raise BadRequest(
                f"'sotbus.{TIME_LEFT}' must be a number of seconds, not {quoted(left_s)}; nothing was filed"
            )
        fields["exp"] = expiry_after(left_s - TRANSIT_S)
    return fields


def expiry_after(length_s: float) -> str:
    """Return the time stamp at which a message expires after some seconds. It is rounded up, so it is never early."""
    from sotbus.machine.times import LAST_S

    whole_s = -(-(time.time() + length_s) // 1)
    return stamp(min(max(whole_s, 0), LAST_S))


def with_time_left(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Add the seconds until a message expires to its fields, for another machine, whose clock may differ.

    Call this just before sending. The receiver replaces ``exp`` with a time on its own clock.
    """
    if "exp" not in fields:
        return fields
    from datetime import datetime

    try:
        expires_s = datetime.fromisoformat(fields["exp"]).timestamp()
    except ValueError:  # a time stamp need not be a real date
        return fields
    return {**fields, TIME_LEFT: round(expires_s - time.time(), 3)}
