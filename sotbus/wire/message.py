"""A message as one JSON object on one line of a mailbox (sot-comm v1, The inbox).

:func:`encode` writes it, :func:`parse` reads it, and :func:`counts` says whether it is unread mail.
"""

from __future__ import annotations

import time
from codecs import BOM_UTF8

from sotbus import lean_json
from sotbus.errors import BadRequest, TooLarge
from sotbus.lean_json import Decoder, encode_string
from sotbus.text import quoted

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

MAX_TEXT_BYTES = 256 * 1024
"""Default bound on a message's text, in bytes of UTF-8."""

MAX_SENDER = 256
"""Longest name of a sender, in characters: a label of 64, and an instance's ID with its node."""

MAX_ID_BYTES = 200
"""Longest message ID, in bytes of UTF-8. A UUID has 36; an ID is kept in its line, and for a day in a node's store."""

MAX_DEPTH = 64
"""Objects and lists within each other in a line, the outermost included. Python's own bound depends on how much of its
stack is in use, so that readers would differ."""

STAMP = "%Y-%m-%dT%H:%M:%SZ"
"""UTC to the second, on the wire and on disk."""


RECENT_STAMPS = 8

_recent_stamps: dict[int, str] = {}
"""By second. Without functools, whose import a cold start can do without (docs/adr/0002-cold-start.md)."""

_DIGITS_AS_0 = bytes(0x30 if 0x30 <= byte <= 0x39 else byte for byte in range(256))


def stamp(now_s: float | None = None) -> str:
    """A time as a stamp; the present one by default. :param now_s: seconds since the epoch."""
    second = int(time.time() if now_s is None else now_s // 1)
    text = _recent_stamps.get(second)
    if text is None:
        if len(_recent_stamps) >= RECENT_STAMPS:
            _recent_stamps.clear()
        text = _recent_stamps[second] = time.strftime(STAMP, time.gmtime(second))
    return text


def is_stamp(text: str) -> bool:
    """Whether text has the shape ``YYYY-MM-DDTHH:MM:SSZ`` in ASCII digits; the calendar is not asked."""
    return len(text) == 20 and text.isascii() and text.encode().translate(_DIGITS_AS_0) == b"0000-00-00T00:00:00Z"


def check_text(text: str, max_bytes: int = MAX_TEXT_BYTES) -> None:
    """Refuse a text that cannot be a message. *Errors*: :class:`BadRequest`, :class:`TooLarge`."""
    if not text:
        raise BadRequest("the text is empty; nothing was sent")
    try:
        size = len(text) if text.isascii() else len(text.encode("utf-8"))
    except UnicodeEncodeError as error:
        raise BadRequest(f"the text is not valid Unicode at character {error.start + 1}; nothing was sent") from error
    if size > max_bytes:
        raise too_large(size, max_bytes)


def too_large(size: int, max_bytes: int, *, at_least: bool = False) -> TooLarge:
    """The refusal of a text over the bound."""
    more = "more than " if at_least else ""
    return TooLarge(f"too_large: the text has {more}{size} bytes and the limit is {max_bytes}; nothing was sent")


def check_sender(sender: str) -> None:
    """Refuse an invalid sender's name, which every reader prints before the text. *Errors*: :class:`BadRequest`."""
    if len(sender) > MAX_SENDER:
        raise BadRequest(
            f"the sender's name {quoted(sender)} has {len(sender)} characters and the limit is {MAX_SENDER}; "
            "nothing was filed"
        )
    if shown(sender) != sender:
        raise BadRequest(
            f"the sender's name {quoted(sender)} has control or invisible characters, or is not valid Unicode; "
            "nothing was filed"
        )


def check_message_id(message_id: str) -> None:
    """Refuse an invalid message ID. *Errors*: :class:`BadRequest`."""
    if not message_id.isprintable() or not 0 < len(message_id.encode("utf-8", "replace")) <= MAX_ID_BYTES:
        raise BadRequest(
            f"the message ID {quoted(message_id)} must be 1 to {MAX_ID_BYTES} bytes of printable text; nothing was "
            "filed"
        )


def _message_id(given: object) -> str:
    if not isinstance(given, str):
        raise BadRequest(f"a message ID in 'sotbus' must be a string, not {quoted(given)}; nothing was filed")
    check_message_id(given)
    return given


ORIGIN_FIELDS = ("kind", "id", "node", "label", "proof")
"""What an origin says of a sender; all but the first three may be missing."""

MAX_ORIGIN_CHARACTERS = 256


def _origin(given: object) -> dict[str, object]:
    """Who a sender is, as its own node has found out."""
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


FIELDS: Mapping[str, Callable[[object], object]] = {
    "id": _message_id,
    "thread": _message_id,
    "re": _message_id,
    "origin": _origin,
    "exp": _expiry,
    "quiet": _quiet,
}
"""What a request may add to a message: each key of ``sotbus``, with what reads its value or refuses it (BadRequest).

A field that is declared here is read from a request and handed on with the message, up to its line.
"""

NO_FIELDS: Mapping[str, object] = {}


def check_fields(given: object) -> dict[str, Any]:
    """The fields in a request's ``sotbus``; keys of a newer release are ignored. *Errors*: BadRequest."""
    if not isinstance(given, dict):
        raise BadRequest(f"'sotbus' must be an object, not {quoted(given)}; nothing was filed")
    return {key: read(given[key]) for key, read in FIELDS.items() if key in given}


def encode(
    sender: str,
    to: str,
    repo: str,
    text: str,
    ts: str,
    message_id: str | None = None,
    via: str = "",
    more: Mapping[str, object] = NO_FIELDS,
) -> bytes:
    """The line with its newline: sot-comm's five keys in its order, and one more, ``sotbus``, where it is needed.

    :param to: the recipient's handle, or ``""`` for a broadcast copy.
    :param message_id: is ``id`` in ``sotbus``.
    :param via: the node that handed the message on; ``""`` for a sender of this box.
    :param more: the other ``FIELDS`` of the message, and those that a node adds; each value is JSON.
    """
    text_of = encode_string
    line = (
        f'{{"from":{text_of(sender)},"to":{text_of(to)},"repo":{text_of(repo)},"msg":{text_of(text)},"ts":{text_of(ts)}'
    )
    if message_id is not None or via or more:
        fields = {"id": message_id, **more, "via": via}
        pairs = [f'"{key}":{lean_json.encode(value)}' for key, value in fields.items() if value]
        line += f',"sotbus":{{{",".join(pairs)}}}'
    return f"{line}}}\n".encode()


def _refuse_constant(text: str) -> object:
    raise ValueError(f"{text} is not JSON")


def _integer(text: str) -> int | float:
    """An integer, or a float where it is too long for Python's own bound on digits."""
    return int(text) if len(text) < 4000 else float(text)


_decoder = Decoder(parse_constant=_refuse_constant, parse_int=_integer)


def parse(line: bytes) -> dict[str, Any] | None:
    """A stored line (without its newline) as an object; None where it is not strict JSON, and so never shown.

    Strict: UTF-8, no NaN or Infinity, no lone surrogate, and at most ``MAX_DEPTH`` objects and
    lists within each other. NUL bytes are dropped first, and so is the byte order mark of an editor.
    """
    if b"\0" in line:
        line = line.replace(b"\0", b"")
    if line.startswith(BOM_UTF8):
        line = line.removeprefix(BOM_UTF8)
    try:
        value = _decoder.decode(line.decode("utf-8"))
        if not isinstance(value, dict):
            return None
        if line.count(b"{") + line.count(b"[") > MAX_DEPTH and is_deeper(value, MAX_DEPTH):
            return None
        if b"\\u" in line:
            import json

            json.dumps(value, ensure_ascii=False).encode("utf-8")
    except (ValueError, RecursionError):
        return None
    return value


def is_deeper(value: Any, depth: int) -> bool:
    """Whether more than ``depth`` objects and lists are within each other. Not recursive."""
    level = [value]
    for _ in range(depth):
        level = [
            inner
            for outer in level
            for inner in (outer.values() if isinstance(outer, dict) else outer)
            if isinstance(inner, (dict, list))
        ]
        if not level:
            return False
    return True


def is_strange(line: bytes) -> bool:
    """Whether a stored line has content that is never shown; pruned lines are blank."""
    return parse(line) is None and line.strip(b"\0 \t\r") != b""


def counts(line: bytes, handle: str) -> bool:
    """Whether a stored line is unread mail for a handle: directed to it and not by it; one with a NUL never is.

    :param handle: or the key of another mailbox, whose owner is the sender that the node has found.
    """
    if b"\0" in line:
        return False
    value = parse(line)
    if value is None or value.get("to") != handle or value.get("from") == handle:
        return False
    more = value.get("sotbus")
    origin = more.get("origin") if isinstance(more, dict) else None
    if not isinstance(origin, dict) or "via" in value["sotbus"]:  # another node may have a recipient of the same name
        return True
    return str(origin.get("id")).lower() != handle.lower()


def attested_sender(value: Mapping[str, Any], nickname: Callable[[str], str] = str) -> str:
    """The sender of a message to an address, ``label · id@node``; ``""`` for any other.

    :param nickname: what the reader calls a node.
    """
    more = value.get("sotbus")
    origin = more.get("origin") if isinstance(more, dict) else None
    if not isinstance(origin, dict):
        return ""
    from sotbus.label import clean
    from sotbus.label import shown as labelled

    return labelled(clean(origin.get("label")), shown(f"{origin.get('id')}@{nickname(str(origin.get('node')))}"))


def is_expired(value: dict[str, Any], now: str) -> bool:
    """Whether a message is old news, as its sender has said. :param now: a stamp."""
    more = value.get("sotbus")
    expires = more.get("exp") if isinstance(more, dict) else None
    return isinstance(expires, str) and is_stamp(expires) and expires <= now


def text_of(value: dict[str, Any]) -> Any:
    """The text that a reader shows: the first of ``msg``, ``message``, ``text`` that is neither null nor false."""
    for key in ("msg", "message", "text"):
        found = value.get(key)
        if found is not None and found is not False:
            return found
    return ""


def unicode_of(text: str) -> str:
    """A file name as valid Unicode: bytes that are not UTF-8 become U+FFFD."""
    if text.isascii():
        return text
    try:
        return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    except UnicodeEncodeError:  # a lone surrogate that stands for no byte
        return text.encode("utf-8", "replace").decode("utf-8")


INVISIBLE = (
    (0x00AD, 0x00AD), (0x034F, 0x034F), (0x061C, 0x061C), (0x115F, 0x1160), (0x180B, 0x180F), (0x200B, 0x200B),
    (0x200E, 0x200F), (0x2028, 0x202E), (0x2060, 0x206F), (0x3164, 0x3164), (0xFEFF, 0xFEFF), (0xFFA0, 0xFFA0),
    (0xFFF9, 0xFFFB), (0x1BCA0, 0x1BCA3), (0x1D173, 0x1D17A), (0xE0000, 0xE0FFF),
)  # fmt: skip
"""Ranges of characters that are invisible or change how others are shown: line separators, bidi marks, zero widths,
fillers, tags (Unicode's Default_Ignorable_Code_Point, less what scripts and emoji need: ZWNJ, ZWJ, the first variation
selectors)."""

_CONTROLS = ((0x00, 0x1F), (0x7F, 0x9F), (0xD800, 0xDFFF))
"""C0, DEL and C1, and lone surrogates."""


_ESCAPED = (*_CONTROLS, *INVISIBLE)


def shown(text: str, *, newlines: bool = False) -> str:
    """Text for a terminal: controls, bidi and invisible characters, and lone surrogates, as visible escapes.

    :param newlines: keep newline and tab as they are, as in a message's text.
    """
    if text.isascii() and text.isprintable():
        return text
    codes = map(ord, set(text).difference("\t\n" if newlines else ""))
    unsafe = [code for code in codes if not 0x20 <= code < 0x7F and any(a <= code <= b for a, b in _ESCAPED)]
    return text.translate({code: _escape(code) for code in unsafe}) if unsafe else text


def _escape(code: int) -> str:
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
