"""Bulk reading of a mailbox's lines with regular expressions, six times as fast as a JSON parser.

The patterns match only simple lines, laid out as :func:`sotbus.wire.message.encode` writes them. All other lines are
left to :func:`sotbus.wire.message.parse`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from re import Pattern

WORTH_BYTES = 16 * 1024
"""Minimum size of a block of mailbox lines for which a regular expression is used.

Parsing a smaller block as JSON is faster than compiling the expression.
"""

# A group under a possessive quantifier must be atomic. Otherwise Python 3.11.2 (Debian 12) keeps the part that a
# failed repetition consumed, and a match ends in the middle of a line.
_TEXT = rb'[^"\\\x00-\x1f]*+'
_ESCAPED = rb'%b(?>\\["\\/bfnrt]%b)*+' % (_TEXT, _TEXT)
_ASCII = rb"[ !#-\[\]-~]*+"
"""Patterns for the content of a JSON string: without escapes, with simple escapes, and printable ASCII only."""

_MORE = rb'(?>,"sotbus":\{"[a-z_]++":"%b"(?>,"[a-z_]++":"%b")*+\})?+' % (_TEXT, _TEXT)
_FIELD = rb'"[a-z_]++":(?>"%b"|true|false)' % _TEXT
_ORIGIN = rb'"origin":\{%b(?>,%b)*+\}' % (_FIELD, _FIELD)
_ATTESTED = rb'(?>,"sotbus":\{%b(?>,(?>%b|%b))*+\})?+' % (_FIELD, _FIELD, _ORIGIN)
"""A pattern for a message's optional ``sotbus`` object, including the sender's ``origin`` that a node adds."""

_SHOWN = rb'\{"from":"(%b)","to":"%b","repo":"(%b)","msg":"(%b)","ts":"(%b)"' % ((_ASCII,) * 5)
_SHOWN += _MORE.replace(_TEXT, _ASCII).replace(rb'"[a-z_]++"', rb'(?!"exp"|"other_user")"[a-z_]++"') + rb"\}\n"

_PARTS = rb'\{"from":"([^"]*+)","to":"[^"]*+","repo":"([^"]*+)","msg":"([^"]*+)","ts":"([^"]*+)".*+\n'
"""A pattern that captures the sender, repo, text and timestamp of a line that is known to match ``_SHOWN``.

It is faster than ``_SHOWN``, because it searches for one byte, the closing quote, instead of a set of bytes.
"""

_DAY = rb"(?:0[1-9]|1[0-2])-(?:0[1-9]|1\d|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31"
_TIME = rb'(?!0000)\d{4}-(?:%b)T(?:[01]\d|2[0-3]):[0-5]\d:[0-5]\dZ"' % _DAY
"""A pattern for a valid timestamp and its closing quote. It never matches 29 February."""


_SHOWN_WITHOUT_GROUPS = _SHOWN.replace(b"(%b)" % _ASCII, _ASCII)


def _compiled(pattern: bytes) -> Pattern[bytes]:
    """Compile a regular expression, using the cache of ``re``.

    ``re`` is imported only now, to keep the start of commands fast (docs/adr/0002-cold-start.md).
    """
    import re

    return re.compile(pattern)


def _consecutive(line: bytes) -> Pattern[bytes]:
    return _compiled(rb"(?m)^(?>%b)++" % line)


def _unread(handle: str) -> Pattern[bytes]:
    """Return a pattern for consecutive lines that are addressed to a handle and not sent by it."""
    from re import escape

    name = escape(handle.encode())
    line = rb'\{"from":"(?!%b")%b","to":"%b","repo":"%b","msg":"%b","ts":"%b"%b\}\n'
    line %= (name, _TEXT, name, _TEXT, _ESCAPED, _TEXT, _ATTESTED)
    return _consecutive(line)


def _older(stamp: str) -> Pattern[bytes]:
    """Return a pattern for consecutive lines with a valid timestamp earlier than ``stamp``."""
    before = "|".join(f"{stamp[:at]}[0-{int(digit) - 1}]" for at, digit in enumerate(stamp) if digit in "123456789")
    line = rb'\{"from":"%b","to":"%b","repo":"%b","msg":"%b","ts":"(?=%b)(?:%b)%b"%b\}\n'
    line %= (_TEXT, _TEXT, _TEXT, _ESCAPED, _TIME, before.encode(), _ASCII, _ATTESTED)
    return _consecutive(line)


def count_unread(block: bytes, handle: str) -> int:
    """Count the lines of a block that are mail for a handle, as defined by :func:`sotbus.wire.message.counts`.

    :param block: whole lines, with their newlines.
    """
    count = at = 0
    if len(block) >= WORTH_BYTES and _is_utf8(block):
        for run in _unread(handle).finditer(block):
            count += _count_each(block[at : run.start()], handle)
            at = run.end()
            count += block.count(b"\n", run.start(), at)
    return count + _count_each(block[at:], handle)


def _count_each(lines: bytes, handle: str) -> int:
    return sum(message.counts(line, handle) for line in lines.split(b"\n")) if lines else 0


def _is_utf8(block: bytes) -> bool:
    try:
        return block.isascii() or bool(block.decode("utf-8"))
    except UnicodeDecodeError:
        return False


def runs(block: bytes) -> Iterator[tuple[bytes, bool]]:
    """Split a block of mailbox lines into pieces, so that the simple lines can be shown without a JSON parser.

    Yield ``(piece, plain)`` pairs, in order. If ``plain`` is true, every line of the piece is a simple message in
    printable ASCII, which :func:`as_text` can format. Otherwise the piece must be parsed as JSON.
    """
    return _pieces(block, _consecutive(_SHOWN_WITHOUT_GROUPS)) if len(block) >= WORTH_BYTES else iter([(block, False)])


def by_age(block: bytes, stamp: str) -> Iterator[tuple[bytes, bool]]:
    """Split a block of mailbox lines into pieces, to find old messages quickly without a JSON parser.

    Yield ``(piece, older)`` pairs, in order. If ``older`` is true, every message in the piece is older than the
    timestamp ``stamp``. If it is false, the ages are unknown, and the caller must check each line.
    """
    is_worth_it = len(block) >= WORTH_BYTES and _is_utf8(block)
    return _pieces(block, _older(stamp)) if is_worth_it else iter([(block, False)])


def _pieces(block: bytes, pattern: Pattern[bytes]) -> Iterator[tuple[bytes, bool]]:
    at = 0
    for run in pattern.finditer(block):
        if at < run.start():
            yield block[at : run.start()], False
        at = run.end()
        yield run.group(), True
    if at < len(block):
        yield block[at:], False


def as_text(run: bytes, mark: Callable[[bytes], bytes]) -> bytes:
    """Format mailbox lines as ``sotbus poll`` shows them: ``[ts] [from:repo] text``.

    :param run: lines that :func:`runs` marked as plain.
    :param mark: is called with a message's timestamp, and returns what to show for it.
    """
    found = _compiled(_PARTS).findall(run)
    return b"".join([b"[%b] [%b:%b] %b\n" % (mark(ts), sender, repo, text) for sender, repo, text, ts in found])


def parse_stamp(line: bytes) -> str | None:
    """Return the timestamp (``ts``) of a mailbox line, given without its newline.

    Return None unless the line is a simple message in printable ASCII, which :func:`runs` calls plain.
    """
    found = _compiled(_SHOWN).fullmatch(line + b"\n")
    return found[4].decode() if found else None
