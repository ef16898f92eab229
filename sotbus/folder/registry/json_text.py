"""Parsing and encoding registry.json: strict JSON with a two-space indent and a final newline, as all writers use.

Key order, unknown fields and the digits of numbers are kept.
"""

import json
import marshal
from typing import Any, NamedTuple

from sotbus.machine.text import decode_text
from sotbus.wire.compact_json import encode_json

SKELETON = b'{"protocol_version": 1, "agents": {}}\n'
"""The contents of a new, empty registry."""

PROTOCOL_VERSION = 1


class NotARegistryError(ValueError):
    """The text is not one JSON document with an object ``agents``."""


class Number(float):
    """A non-integer or very large JSON number that keeps its source text, so that a rewrite does not change it."""

    text: str

    def __new__(cls, text: str) -> "Number":
        number = super().__new__(cls, text)
        number.text = text
        return number


def _integer(text: str) -> int | Number:
    return int(text) if len(text) < 19 and text != "-0" else Number(text)


def _constant(text: str) -> object:
    raise NotARegistryError(f"{text} is not JSON")


_decoder = json.JSONDecoder(parse_float=Number, parse_int=_integer, parse_constant=_constant)


def parse(data: bytes) -> dict[str, Any]:
    """Parse a registry.

    *Errors*: :class:`NotARegistryError` unless ``data`` is a single JSON object with an ``agents`` object.
    """
    try:
        document = _decoder.decode(decode_text(data))
    except NotARegistryError:
        raise
    except (ValueError, RecursionError) as error:
        raise NotARegistryError(f"it is not JSON ({error})") from error
    if not isinstance(document, dict):
        raise NotARegistryError("it is not a JSON object")
    if not isinstance(document.get("agents"), dict):
        raise NotARegistryError("its 'agents' field is not an object")
    return document


def dump(document: dict[str, Any]) -> bytes:
    """Encode a registry as UTF-8 JSON with a two-space indent and a final newline.

    *Errors*: ValueError, RecursionError.
    """
    if not isinstance(document.get("agents"), dict):
        raise NotARegistryError("its 'agents' field is not an object")
    return _encoded(_encode_value(document, "\n") + "\n")


class RegistryText:
    """The bytes of a registry, in which one entry can be read or replaced without parsing the others.

    That works only if the text is *plain*: it is indented, and contains no JSON objects other than the top-level one,
    ``agents``, and the entries in ``agents``. Any other text must be parsed and encoded as a whole.
    """

    __slots__ = ("_is_plain", "_objects", "_unused", "data")

    def __init__(self, data: bytes, document: dict[str, Any] | None = None, *, is_plain: bool | None = None) -> None:
        """Wrap a registry's bytes, parsing them unless ``document`` or ``is_plain`` is given.

        :param document: the parsed form of ``data``, if the caller has it. It is not retained.
        :param is_plain: the value of :attr:`is_plain`, if it is known.

        *Errors*: see :func:`parse`.
        """
        self.data = data
        self._is_plain = is_plain
        self._objects = 0
        self._unused: list[dict[str, Any]] = []
        if is_plain is None:
            if document is None:
                document = parse(data)
                self._unused.append(document)
            agents = document["agents"]
            self._objects = len(agents) + 2 if set(map(type, agents.values())) <= {dict} else 0

    def document(self) -> dict[str, Any]:
        """Return the parsed document. Each call returns a separate copy, which the caller may modify."""
        try:
            return self._unused.pop()
        except IndexError:
            return parse(self.data)

    @property
    def is_plain(self) -> bool:
        """Whether the layout is simple enough for :meth:`find` to locate entries by a text search."""
        if self._is_plain is None:
            data, opened = self.data, self._objects
            is_written_by_lines = data.startswith(b'{\n  "') and data.endswith(b"\n}\n")
            self._is_plain = is_written_by_lines and data.count(b"{\n") == data.count(b"{") == opened
        return self._is_plain

    def find(self, handle: str, start: int = 0) -> "LocatedEntry | None":
        """Locate a handle's entry in the registry's bytes, searching from the offset ``start``.

        Return None if the entry is missing, or if the layout does not allow a text search (see :attr:`is_plain`).
        """
        name = f"\n    {encode_json(handle)}: ".encode("utf-8", "surrogatepass")
        start = self.data.find(name + b"{\n", start) if self.is_plain else -1
        if start < 0:
            return None
        end = self.data.find(b"\n    }", start) + 6
        try:
            entry = _decoder.decode(self.data[start + len(name) : end].decode())
        except ValueError:
            return None
        return LocatedEntry(self, start, end, handle, entry) if isinstance(entry, dict) else None


class LocatedEntry(NamedTuple):
    """A parsed entry and its byte range in the registry, from the newline before its handle to its closing brace."""

    text: RegistryText
    start: int
    end: int
    handle: str
    entry: dict[str, Any]

    def put(self) -> RegistryText:
        """Return a new registry text that contains the entry's current value. *Errors*: ValueError, RecursionError."""
        member = _encode_entry(self.handle, self.entry)
        data = self.text.data
        is_plain = _is_flat_object(member)
        return RegistryText(b"".join((data[: self.start], member, data[self.end :])), is_plain=is_plain)


class RegistryBaseline:
    """The registry as it was before an update, kept so that only the changed entries need to be encoded again."""

    __slots__ = ("_entries", "_text", "_top")

    def __init__(self, text: RegistryText, document: dict[str, Any]) -> None:
        agents = document["agents"]
        self._text = text
        self._entries: dict[str, bytes] = {}
        if text.is_plain:
            try:
                self._top = _serialize_top_level(document)
                self._entries = dict(zip(agents, map(marshal.dumps, agents.values()), strict=True))
            except ValueError:  # marshal cannot serialize a Number
                return

    def put(self, document: dict[str, Any]) -> RegistryText:
        """Encode the changed document, reusing the text of unchanged entries if possible.

        If :func:`dump` wrote the original text, the result and the errors are the same as from ``dump(document)``.
        """
        return self._spliced(document) or RegistryText(dump(document), document)

    def _spliced(self, document: dict[str, Any]) -> RegistryText | None:
        """Splice the changed entries into the original text. Return None if the whole document must be encoded."""
        agents, before = document.get("agents"), self._entries
        if not before or not isinstance(agents, dict):
            return None
        try:
            top, now = (
                _serialize_top_level(document),
                dict(zip(agents, map(marshal.dumps, agents.values()), strict=True)),
            )
        except ValueError:
            return None
        handles, kept = list(agents), [handle for handle in before if handle in agents]
        if not kept or handles[: len(kept)] != kept or top != self._top:
            return None
        if sum(now[handle] != before[handle] for handle in kept) > max(8, len(kept) // 2):
            return None  # finding them takes longer than encoding the others
        added = handles[len(kept) :]
        last = next(reversed(before)) if added else None
        data, done, out, is_plain = memoryview(self._text.data), 0, bytearray(), True
        for handle, was in before.items():
            is_same = now.get(handle) == was
            if is_same and handle != last:
                continue
            found = self._text.find(handle, done)
            if found is None:
                return None
            out += data[done : found.start]
            done = found.end
            if handle in agents:
                member = _encode_entry(handle, agents[handle])
                is_plain = is_plain and _is_flat_object(member)
                out += member
            elif self._text.data.startswith(b",", done):
                done += 1
            else:
                del out[-1:]  # the comma before it
        for handle in added:
            member = _encode_entry(handle, agents[handle])
            is_plain = is_plain and _is_flat_object(member)
            out += b"," + member
        out += data[done:]
        return RegistryText(bytes(out), is_plain=is_plain)


def _is_flat_object(member: bytes) -> bool:
    """Check that an encoded entry is a multi-line object that contains no nested object."""
    return member.count(b"{\n") == member.count(b"{") == 1


def _serialize_top_level(document: dict[str, Any]) -> bytes:
    """Serialize everything in a document except its entries, for comparison. *Errors*: ValueError."""
    return marshal.dumps([(key, value) if key != "agents" else key for key, value in document.items()])


def _encode_entry(handle: str, entry: Any) -> bytes:
    """Encode an entry together with its handle, indented as in the registry."""
    return _encoded(f"\n    {encode_json(handle)}: " + _encode_value(entry, "\n    "))


def _encoded(text: str) -> bytes:
    try:
        return text.encode("utf-8")
    except UnicodeEncodeError:  # UTF-8 cannot encode lone surrogates, so write them as escapes again
        return "".join(f"\\u{ord(c):04x}" if "\ud800" <= c <= "\udfff" else c for c in text).encode("utf-8")


def _encode_value(value: Any, newline: str) -> str:
    """Encode a value as indented JSON. ``newline`` is a line feed plus the indentation of the value's first line."""
    if isinstance(value, dict):
        inner = newline + "  "
        members = [f"{encode_json(key)}: {_encode_value(item, inner)}" for key, item in value.items()]
        return "{" + inner + ("," + inner).join(members) + newline + "}" if members else "{}"
    if isinstance(value, list):
        inner = newline + "  "
        items = [_encode_value(item, inner) for item in value]
        return "[" + inner + ("," + inner).join(items) + newline + "]" if items else "[]"
    if isinstance(value, Number):
        return value.text
    return encode_json(value)
