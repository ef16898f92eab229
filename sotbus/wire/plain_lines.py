"""Bulk reading of message lines with regular expressions, six times as fast as a JSON parser.

It matches lines without escapes, as :func:`sotbus.wire.message.encode` writes them; :func:`sotbus.wire.message.parse`
reads the others.
"""

from __future__ import annotations

from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from re import Pattern

WORTH_BYTES = 16 * 1024
"""Minimum block size for using a regular expression. Parsing a smaller block is faster than compiling one."""

# A group under a possessive quantifier must be atomic. Otherwise Python 3.11.2 (Debian 12) keeps the part that a
# failed repetition consumed, and a match ends in the middle of a line.
_TEXT = rb'[^"\\\x00-\x1f]*+'
_ESCAPED = rb'%b(?>\\["\\/bfnrt]%b)*+' % (_TEXT, _TEXT)
_ASCII = rb"[ !#-\[\]-~]*+"
"""Patterns for the content of a JSON string: without escapes, with simple escapes, and printable ASCII only."""

_MORE = rb'(?>,"sotbus":\{"[a-z_]++":"%b"(?>,"[a-z_]++":"%b")*+\})?+' % (_TEXT, _TEXT)
_FIELD = rb'"[a-z_]++":(?>"%b"|true|false)' % _TEXT
_ORIGIN = rb'"origin":\{"kind":"%b","id":"%%b%b"(?>,(?!"id")%b)*+\}' % (_TEXT, _ASCII, _FIELD)
_ATTESTED = rb'(?>,"sotbus":\{%b(?>,(?>%b|%b))*+\})?+' % (_FIELD, _FIELD, _ORIGIN)
"""Like ``_MORE``, but also matches the origin that a node adds. Its ``%b`` takes a condition on the sender's ID."""

_SHOWN = rb'\{"from":"(%b)","to":"%b","repo":"(%b)","msg":"(%b)","ts":"(%b)"' % ((_ASCII,) * 5)
_SHOWN += _MORE.replace(_TEXT, _ASCII).replace(rb'"[a-z_]++"', rb'(?!"exp")"[a-z_]++"') + rb"\}\n"

_PARTS = rb'\{"from":"([^"]*+)","to":"[^"]*+","repo":"([^"]*+)","msg":"([^"]*+)","ts":"([^"]*+)".*+\n'
"""The groups of ``_SHOWN``, for a line already known to match. Searching for one byte is faster than for a set."""

_DAY = rb"(?:0[1-9]|1[0-2])-(?:0[1-9]|1\d|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31"
_TIME = rb'(?!0000)\d{4}-(?:%b)T(?:[01]\d|2[0-3]):[0-5]\d:[0-5]\dZ"' % _DAY
"""A valid timestamp and its closing quote. It never matches 29 February."""


_SHOWN_WITHOUT_GROUPS = _SHOWN.replace(b"(%b)" % _ASCII, _ASCII)


def _compiled(pattern: bytes) -> Pattern[bytes]:
    """Compile a pattern, which ``re`` caches. The import is deferred for a cold start (docs/adr/0002-cold-start.md)."""
    import re

    return re.compile(pattern)


def _consecutive(line: bytes) -> Pattern[bytes]:
    return _compiled(rb"(?m)^(?>%b)++" % line)


def _unread(handle: str) -> Pattern[bytes]:
    """Return a pattern for consecutive lines that are addressed to a handle and not sent by it."""
    from re import escape

    name = escape(handle.encode())
    line = rb'\{"from":"(?!%b")%b","to":"%b","repo":"%b","msg":"%b","ts":"%b"%b\}\n'
    line %= (name, _TEXT, name, _TEXT, _ESCAPED, _TEXT, _ATTESTED % (rb'(?!(?i:%b)")' % name))
    return _consecutive(line)


def _older(stamp: str) -> Pattern[bytes]:
    """Return a pattern for consecutive lines with a valid timestamp earlier than ``stamp``."""
    before = "|".join(f"{stamp[:at]}[0-{int(digit) - 1}]" for at, digit in enumerate(stamp) if digit in "123456789")
    line = rb'\{"from":"%b","to":"%b","repo":"%b","msg":"%b","ts":"(?=%b)(?:%b)%b"%b\}\n'
    line %= (_TEXT, _TEXT, _TEXT, _ESCAPED, _TIME, before.encode(), _ASCII, _ATTESTED % b"")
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
    """Split a block of whole lines into ``(piece, plain)`` pairs. A plain piece has only printable ASCII messages."""
    return _pieces(block, _consecutive(_SHOWN_WITHOUT_GROUPS)) if len(block) >= WORTH_BYTES else iter([(block, False)])


def by_age(block: bytes, stamp: str) -> Iterator[tuple[bytes, bool]]:
    """Split a block of whole lines into ``(piece, older)`` pairs. An older piece has only messages before ``stamp``.

    The other pieces may contain older messages too.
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
    """Format a plain piece from :func:`runs` as a poll shows it: ``[ts] [from:repo] text``.

    :param mark: returns the text to show after a given timestamp.
    """
    found = _compiled(_PARTS).findall(run)
    return b"".join([b"[%b%b] [%b:%b] %b\n" % (ts, mark(ts), sender, repo, text) for sender, repo, text, ts in found])


def stamp_of(line: bytes) -> str | None:
    """Return the ``ts`` of a plain line (see :func:`runs`), given without its newline, or None for any other line."""
    found = _compiled(_SHOWN).fullmatch(line + b"\n")
    return found[4].decode() if found else None
