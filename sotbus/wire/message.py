"""The format of a stored message: one JSON object on one line of a mailbox (sot-comm v1, section "The inbox").

:func:`encode` writes such a line, and :class:`~sotbus.wire.stored_message.StoredMessage` reads it. :func:`counts` says
whether a line counts as mail for the mailbox's owner.
"""

from __future__ import annotations

import json
import time
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from sotbus.errors import FILE_HINT, BadRequest, TooLarge
from sotbus.machine.text import UndecodableTextError, quoted
from sotbus.wire.compact_json import encode_json
from sotbus.wire.kinds import SenderKind

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_TEXT_BYTES = 256 * 1024
"""Default size limit of a message's text, in bytes of UTF-8."""

MAX_SENDER = 256
"""Maximum length of a sender's name, in characters. It fits a 64-character label, an instance ID and a node name."""

MAX_ID_BYTES = 200
"""Maximum size of a message ID, in bytes of UTF-8 (a UUID has 36). An ID is stored in the message's line, and for a day
in the node's store.
"""

MAX_DEPTH = 64
"""Maximum nesting of JSON objects and lists in a stored message, including the outermost.

Python's own limit depends on how much of its stack is in use. Without a fixed limit, two readers could disagree on
whether a message is valid.
"""

STAMP = "%Y-%m-%dT%H:%M:%SZ"
"""The timestamp format on the wire and on disk: UTC, to the second."""


_DIGITS_AS_0 = bytes(0x30 if 0x30 <= byte <= 0x39 else byte for byte in range(256))


def stamp(now_s: float | None = None) -> str:
    """Format a Unix time, by default the current one, as a ``STAMP`` timestamp."""
    return _format_second(int(time.time() if now_s is None else now_s // 1))


@lru_cache(maxsize=8)
def _format_second(second: int) -> str:
    return time.strftime(STAMP, time.gmtime(second))


def is_stamp(text: str) -> bool:
    """Return whether text has the form ``YYYY-MM-DDTHH:MM:SSZ`` in ASCII digits. The date itself is not validated."""
    return len(text) == 20 and text.isascii() and text.encode().translate(_DIGITS_AS_0) == b"0000-00-00T00:00:00Z"


def check_text(text: str, max_bytes: int = MAX_TEXT_BYTES) -> None:
    """Check that a message's text is non-empty, valid Unicode and at most ``max_bytes`` long.

    *Errors*: :class:`BadRequest`, :class:`TooLarge`.
    """
    if not text:
        raise BadRequest("the text is empty; nothing was sent")
    try:
        size = len(text) if text.isascii() else len(text.encode("utf-8"))
    except UnicodeEncodeError as error:
        raise BadRequest(
            f"the text is not valid Unicode at character {error.start + 1}; nothing was sent", hint=_advise_on(text)
        ) from error
    if size > max_bytes:
        raise too_large(size, max_bytes)


def _advise_on(text: str) -> str:
    """Return the hint for a text with surrogates, which stand for the invalid bytes of a command's argument."""
    try:
        return advise_on_bytes(text.encode("utf-8", "surrogateescape"))
    except UnicodeEncodeError:
        return FILE_HINT


def advise_on_bytes(data: bytes) -> str:
    """Return the hint for a text that is not UTF-8: the remedy if it was cut, or else the way to send a file."""
    try:
        data.decode()
    except UnicodeDecodeError as error:
        fault = UndecodableTextError(*error.args)
        if fault.is_cut:
            return str(fault)
    return FILE_HINT


def wrong_type(name: str, value: object, expected: object = "str") -> TypeError:
    """Build the error for an argument of a send that has the wrong type."""
    error = TypeError(f"{name} is {type(value).__name__}; expected {expected}; nothing was sent")
    if name == "text" and isinstance(value, bytes | bytearray | memoryview):
        error.add_note(FILE_HINT)
    return error


def too_large(size: int, max_bytes: int, *, at_least: bool = False) -> TooLarge:
    """Build the error for a text that exceeds the size limit."""
    more = "more than " if at_least else ""
    return TooLarge(
        f"too_large: the text has {more}{size} bytes and the limit is {max_bytes}; nothing was sent", hint=FILE_HINT
    )


def check_sender(sender: str) -> None:
    """Check that a sender's name is short and safe to print, since every reader shows it.

    *Errors*: :class:`BadRequest`.
    """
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
    """Check that a message ID is printable and 1 to ``MAX_ID_BYTES`` long. *Errors*: :class:`BadRequest`."""
    if not message_id.isprintable() or not 0 < len(message_id.encode("utf-8", "replace")) <= MAX_ID_BYTES:
        raise BadRequest(
            f"the message ID {quoted(message_id)} must be 1 to {MAX_ID_BYTES} bytes of printable text; nothing was "
            "filed"
        )


MAX_ORIGIN_CHARACTERS = 256


NOTICE_SENDER = "sotbus"
"""The reserved service name under which a node sends notices. Only its messages have the field ``notice``."""


def is_from_node(fields: Mapping[str, object]) -> bool:
    """Check whether the origin in a message's ``sotbus`` object is the reserved sender of notices."""
    origin = fields.get("origin")
    return isinstance(origin, dict) and (origin.get("kind"), origin.get("id")) == (SenderKind.SERVICE, NOTICE_SENDER)


OWN_WORDS = "own_words"
"""The field of a notice whose text has nothing from a job, a scheduler, a peer or another user."""


PASSED, AWAITED = "passed", "awaited"
"""The fields of a message that has followed a conversation: the token of that step, and whether it is an answer."""

TO_NAME = "to_name"
"""The field with the recipient's name at the time of filing. Only the filing node sets it."""

NOTIFIED = "notified"
"""The field of a message or a notice whose sender's node notifies the person of it."""


HELD_FOR = "held_s"
"""The field of a message that waited on its sender's node: the seconds from its writing to its delivery.

Unlike a time stamp, it does not depend on the two nodes' clocks agreeing.
"""

MAX_HELD_S = 10**9


MANY, TOPIC = "many", "topic"
"""The fields of a copy of a message to many: that others got it too, and the topic, unless it went to all agents."""


ASK = "ask"
"""The field of a question: a message whose sender waits for a reply, or expects one."""


FROM_SERVICE = "from_service"
"""The field of a service's reply. Each node on its way refunds the question to the asker's rate limit."""


OTHER_USER = "other_user"
"""The field of plain mail, which has no origin, that names the node of another user from which it came."""


NO_FIELDS: Mapping[str, object] = {}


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
    """Encode a message as a line of JSON for a mailbox, including the newline.

    The five keys that sot-comm specifies come first, in their order. Any other fields follow in a ``sotbus`` object.

    :param to: the recipient's handle, or ``""`` for a broadcast copy.
    :param message_id: stored as ``sotbus.id``.
    :param via: the node that forwarded the message; ``""`` if the sender is on this box.
    :param more: the message's other fields (:mod:`sotbus.wire.message_fields`), as JSON values.
    """
    line: dict[str, object] = {"from": sender, "to": to, "repo": repo, "msg": text, "ts": ts}
    if message_id is not None or via or more:
        fields = {"id": message_id, **more, "via": via}
        line["sotbus"] = {key: value for key, value in fields.items() if value}
    return encode_json(line).encode() + b"\n"


def _refuse_constant(text: str) -> object:
    raise ValueError(f"{text} is not JSON")


def _integer(text: str) -> int | float:
    """Parse an integer, as a float if it has too many digits for Python's ``int()``."""
    return int(text) if len(text) < 4000 else float(text)


_decoder = json.JSONDecoder(parse_constant=_refuse_constant, parse_int=_integer)


def line_text(line: bytes) -> str:
    """Decode a stored line. The format fixes UTF-8, and allows an editor's byte order mark. *Errors*: ValueError."""
    return line.decode("utf-8").removeprefix("\ufeff")


def parse(line: bytes) -> dict[str, Any] | None:
    """Parse a line, given without its newline, into a dict. Return None unless it is a strict JSON object.

    Strict means UTF-8, no NaN or Infinity, no lone surrogate, and at most ``MAX_DEPTH`` levels of nesting. Other lines
    are never shown. NUL bytes, and a byte order mark left by an editor, are removed first.
    """
    if b"\0" in line:
        line = line.replace(b"\0", b"")
    try:
        value = _decoder.decode(line_text(line))
        if not isinstance(value, dict):
            return None
        if line.count(b"{") + line.count(b"[") > MAX_DEPTH and is_deeper(value, MAX_DEPTH):
            return None
        if b"\\u" in line:
            json.dumps(value, ensure_ascii=False).encode("utf-8")
    except (ValueError, RecursionError):
        return None
    return value


def is_deeper(value: Any, depth: int) -> bool:
    """Return whether objects and lists are nested more than ``depth`` levels deep, without using recursion."""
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
    """Return whether a stored line is neither a valid message nor blank. Pruned lines are blank."""
    return parse(line) is None and line.strip(b"\0 \t\r") != b""


def counts(line: bytes, handle: str) -> bool:
    """Return whether a line of a mailbox counts as mail for ``handle``.

    It does if it is a valid message without NUL bytes, whose ``to`` is ``handle`` and whose ``from`` is not. Mail to
    one's own address counts, because the node then writes the address into ``from``.

    :param handle: the mailbox's owner: a handle, or another name of a mailbox such as a session ID.
    """
    return parse_mail(line, handle) is not None


def parse_mail(line: bytes, handle: str) -> dict[str, Any] | None:
    """Parse a line of a mailbox. Return None unless it :func:`counts` as mail for ``handle``."""
    value = None if b"\0" in line else parse(line)
    if value is None or value.get("to") != handle or value.get("from") == handle:
        return None
    return value


def is_token(message_id: str) -> bool:
    """Return whether a message ID is safe to print: 1 to 64 letters, digits or characters of ``._-:``.

    A sender can choose the ID, and could otherwise use it to imitate other output.
    """
    return 0 < len(message_id) <= 64 and message_id.isascii() and all(c.isalnum() or c in "._-:" for c in message_id)


def to_valid_unicode(text: str) -> str:
    """Convert text such as a file name to valid Unicode. Bytes that are not UTF-8 become U+FFFD."""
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
"""Ranges of characters that are invisible, or that change how other characters are shown.

They are line separators, bidi marks, zero-width characters, fillers and tags. The list follows Unicode's
Default_Ignorable_Code_Point, but omits what scripts and emoji need: ZWNJ, ZWJ and the first variation selectors.
"""

_CONTROLS = ((0x00, 0x1F), (0x7F, 0x9F), (0xD800, 0xDFFF))
"""The C0 and C1 control characters, DEL, and lone surrogates."""


_ESCAPED = (*_CONTROLS, *INVISIBLE)


def shown(text: str, *, newlines: bool = False) -> str:
    """Make text safe for a terminal by escaping control, bidi and invisible characters and lone surrogates.

    :param newlines: leave newlines and tabs unescaped, as in a message's text.
    """
    if text.isascii() and text.isprintable():
        return text
    codes = map(ord, set(text).difference("\t\n" if newlines else ""))
    unsafe = [code for code in codes if not 0x20 <= code < 0x7F and any(a <= code <= b for a, b in _ESCAPED)]
    return text.translate({code: _escape(code) for code in unsafe}) if unsafe else text


def as_written(text: str) -> str:
    """Return a message's text as its author saw it: with line feeds as line ends, and without byte order marks.

    A shell's ``$(cat FILE)`` keeps the mark, and cuts the last line end in half. Any other carriage return stays, for
    :func:`shown` to escape.
    """
    return text.replace("\ufeff", "").replace("\r\n", "\n").removesuffix("\r")


def shown_text(text: str) -> str:
    """Make a message's text safe for a terminal, and keep its lines."""
    return shown(as_written(text), newlines=True)


def shown_line(text: str) -> str:
    """Make a message's text safe for a terminal, and join its lines with spaces."""
    return shown(" ".join(as_written(text).split()))


def _escape(code: int) -> str:
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
