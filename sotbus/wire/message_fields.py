"""The table of a message's optional fields, which are stored in its ``sotbus`` object, and their validators.

docs/adr/0032-fields-and-options.md says how a field travels, and how it relates to the options of a send.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.errors import BadRequest
from sotbus.machine.text import quoted
from sotbus.wire.fields import convert
from sotbus.wire.kinds import SenderKind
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

if TYPE_CHECKING:
    from sotbus.wire.sending import SendRequest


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
    return {**found, "attested": found["kind"] != SenderKind.ANONYMOUS}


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


class MessageField(NamedTuple):
    """The rules for one field of a message. A value that is false or empty is not stored.

    :param check: returns the value to keep, or raises BadRequest. It gets any JSON value that a peer has sent.
    :param crosses: a node files a peer's value, or forwards it. Otherwise each node sets the field itself. Another
        user's node gets only the fields that :mod:`sotbus.links.public` lists.
    :param from_request: the sender sets it, in the attribute of ``SendRequest`` that has the same name. It stays with
        the message if that is passed on to the person's other box.
    :param repeated: a retry must have the same value, or else it is refused as a different message.
    :param quoted: the notice that passes on a message lists it among its own structured fields, which are flat.
    :param shown_as: the type, such as ``str``, with which MCP and HTTP show it to the recipient as it is.
    """

    check: Callable[[object], object]
    crosses: bool = True
    from_request: bool = False
    repeated: bool = False
    quoted: bool = False
    shown_as: Any = None


FIELDS: Mapping[str, MessageField] = {
    "id": MessageField(_message_id, crosses=False),
    "thread": MessageField(_message_id, crosses=False, quoted=True, shown_as=str),
    "re": MessageField(_message_id, crosses=False, quoted=True, shown_as=str),
    "origin": MessageField(_origin, crosses=False),
    "exp": MessageField(_expiry, quoted=True),
    "until": MessageField(_until),
    "quiet": MessageField(_quiet, from_request=True, quoted=True),
    "error": MessageField(_is_true, from_request=True, quoted=True),
    "notice": MessageField(_notice),
    "same_user": MessageField(_is_true),
    ASK: MessageField(_is_true, quoted=True),
    FROM_SERVICE: MessageField(_is_true),
    HELD_FOR: MessageField(_held_for, quoted=True),
    NOTIFIED: MessageField(_is_true),
    MANY: MessageField(_is_true, quoted=True),
    TOPIC: MessageField(_topic, quoted=True),
    OTHER_USER: MessageField(_other_user, crosses=False),
}
"""The fields that a node accepts from a sender or a peer, by their keys. It drops any other."""

# The table's columns, so that a send need not search all rows.
CROSSING_FIELDS = tuple(name for name, field in FIELDS.items() if field.crosses)
REQUEST_FIELDS = tuple(name for name, field in FIELDS.items() if field.from_request)
REPEATED_FIELDS = tuple(name for name, field in FIELDS.items() if field.repeated)
SHOWN_FIELDS = {name: field.shown_as for name, field in FIELDS.items() if field.shown_as}

SENT_FIELDS = ("exp", *REQUEST_FIELDS)
"""The fields that a sender chooses. ``exp`` is computed from the request's ``expires_s``."""

QUOTED_FIELDS = tuple(name for name in dict.fromkeys((*SENT_FIELDS, *FIELDS)) if FIELDS[name].quoted)
"""The fields that a quotation lists, beginning with the sender's."""


def pick_fields(fields: Mapping[str, object], names: Iterable[str]) -> dict[str, object]:
    """Return those of a message's fields that have one of these names, in the order of the names."""
    return {name: fields[name] for name in names if name in fields}


def pick_repeated(fields: Mapping[str, object]) -> dict[str, object]:
    """Return those of a message's fields that a retry must repeat."""
    return {name: value for name in REPEATED_FIELDS if (value := fields.get(name))}


def pick_shown(fields: Mapping[str, object]) -> dict[str, object]:
    """Return those of a stored message's fields that its recipient is shown as they are, if they have their type."""
    shown = {}
    for name, kind in SHOWN_FIELDS.items():
        if value := fields.get(name):
            with suppress(ValueError):  # another program may have written the line
                shown[name] = convert(kind, value)
    return shown


def read_request_fields(request: SendRequest) -> dict[str, object]:
    """Validate and return the fields that a sender has set in its request. *Errors*: BadRequest."""
    return {name: FIELDS[name].check(value) for name in REQUEST_FIELDS if (value := getattr(request, name))}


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
    fields = {
        name: field.check(given[name])
        for name, field in FIELDS.items()
        if name in given and (name != "notice" or is_notice)
    }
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
