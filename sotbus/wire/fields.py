"""Base classes that build a request or a result from annotated fields.

The annotations are read at run time, so a module that declares fields must not use
``from __future__ import annotations``.

A field's type may be a ``StrEnum``, also in a list, as a dict's value or with ``| None``. Its attribute then gives the
enum's member. A value that the enum lacks, as from a newer node, is accepted and stays a plain string.
"""

import dataclasses
from collections.abc import Callable, Mapping
from enum import StrEnum
from functools import reduce
from operator import or_
from types import GenericAlias, NoneType, UnionType
from typing import Any, ClassVar, Generic, Self, TypeVar, dataclass_transform, get_args

from sotbus.errors import BadRequest
from sotbus.machine.text import quoted

TYPE_NAMES: dict[object, str] = {
    str: "a string",
    str | None: "a string",
    int: "an integer",
    float: "a number",
    bool: "true or false",
    list[str]: "a list of strings",
    dict[str, Any]: "an object",
}
"""The name of each field type in error messages."""

MemberReader = Callable[[Any], Any]
"""A function that replaces the strings in a field's JSON value by the members of the field's enum."""


def convert(kind: Any, value: Any) -> Any:
    """Convert a JSON value to the type ``kind``, which has no enum in it. *Errors*: ValueError."""
    if type(value) is kind or (kind is float and type(value) is int):
        return value
    if kind is str and isinstance(value, StrEnum):  # a node also reads results that it has built itself
        return value.value
    inner: tuple[Any, ...] = getattr(kind, "__args__", ())
    if NoneType in inner:  # X | None
        return None if value is None else convert(inner[0], value)
    if getattr(kind, "__origin__", None) is type(value):
        if isinstance(value, list):
            return [convert(inner[0], item) for item in value]
        return value if inner[1] is Any else {key: convert(inner[1], item) for key, item in value.items()}
    if type(value) is dict and hasattr(kind, "fields"):
        return kind.read(value)
    raise ValueError(f"unexpected {quoted(value)}")


def _find_members(kind: Any) -> dict[str, StrEnum]:
    """Return the members of all enums in an annotation, by value."""
    if isinstance(kind, type):
        return {member.value: member for member in kind} if issubclass(kind, StrEnum) else {}
    return {text: member for part in get_args(kind) for text, member in _find_members(part).items()}


def _json_type(kind: Any) -> Any:
    """Return an annotation with ``str`` in place of each enum."""
    if isinstance(kind, UnionType):
        return reduce(or_, map(_json_type, kind.__args__))
    if isinstance(kind, GenericAlias):
        container: Any = kind.__origin__
        return container[tuple(map(_json_type, kind.__args__))]
    return str if isinstance(kind, type) and issubclass(kind, StrEnum) else kind


def _member_reader(kind: Any) -> MemberReader | None:
    """Return the reader for a field with this annotation, or None if it has no enum."""
    members = _find_members(kind)

    def read(value: Any) -> Any:
        if isinstance(value, str):
            return members.get(value, value)
        if isinstance(value, list):
            return [read(item) for item in value]
        if isinstance(value, dict):
            return {key: read(item) for key, item in value.items()}
        return value

    return read if members else None


@dataclass_transform(kw_only_default=True)
class Result(dict[str, Any]):
    """A successful response, as a dict with typed attributes. It keeps any fields that a newer node has added.

    A response may omit a field that has a default. An attribute's trailing underscore is not part of its JSON key:
    ``from_`` reads the key ``from``. The dict keeps an enum's value as the string that was received.
    """

    fields: ClassVar[dict[str, Any]] = {}
    """The JSON type of each key."""
    defaults: ClassVar[dict[str, Any]] = {}

    def __init_subclass__(cls) -> None:
        cls.fields = dict(cls.fields)
        cls.defaults = dict(cls.defaults)
        for name, kind in cls.__annotations__.items():
            key = name.rstrip("_")
            reader = _member_reader(kind)
            cls.fields[key] = _json_type(kind) if reader else kind
            if name in vars(cls):
                cls.defaults[name] = vars(cls)[name]
            setattr(cls, name, _item(key, cls.defaults.get(name), reader))

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> Self:
        """Parse a response's payload. *Errors*: ValueError if a field is missing or has the wrong type."""
        result = cls(payload)
        result.pop("ok", None)
        for name, kind in cls.fields.items():
            if name not in result:
                if name not in cls.defaults:
                    raise ValueError(f"{name} is missing")
            elif type(result[name]) is not kind:  # this saves most calls, in lists of thousands of rows
                result[name] = convert(kind, result[name])
        return result


def _item(key: str, default: object, reader: MemberReader | None) -> property:
    if reader:
        return property(lambda result: reader(result.get(key, default)))
    return property(lambda result: result.get(key, default))


R = TypeVar("R", bound=Result, covariant=True)


@dataclass_transform(eq_default=False, field_specifiers=(dataclasses.field,))
class Request(Generic[R]):
    """The base class of the requests that a node accepts.

    A subclass names its result and operation, as in ``class SendRequest(Request[SendResult], op="send")``, and declares
    its fields as annotations. It becomes a dataclass, without ``==`` and ``repr``: creating those would slow down every
    command, and a request's text must stay out of logs.

    A node has two sockets. The request goes to ``agent.sock`` by default, and to the main socket, which speaks the
    sot-comm protocol, if the subclass passes ``for_agents=False``.

    ``is_mail=True`` marks a request that sends a message. Only its errors may say that nothing was sent or filed: any
    other request may be about a message that was.
    """

    op: ClassVar[str]
    for_agents: ClassVar[bool]
    is_mail: ClassVar[bool]
    fields: ClassVar[dict[str, Any]]
    """The JSON type of each field."""
    defaults: ClassVar[dict[str, Any]]
    required: ClassVar[frozenset[str]]
    _member_readers: ClassVar[dict[str, MemberReader]]
    result: type[R]

    def __init_subclass__(cls, op: str, for_agents: bool = True, is_mail: bool = False) -> None:
        super().__init_subclass__()
        cls.op = op
        cls.for_agents = for_agents
        cls.is_mail = is_mail
        (cls.result,) = get_args(vars(cls)["__orig_bases__"][0])
        cls.fields = {}
        cls.defaults = {}
        cls._member_readers = {}
        made: Any = dataclasses.dataclass(eq=False, repr=False)(cls)
        for field in dataclasses.fields(made):
            cls._declare(field)
        cls.required = frozenset(cls.fields.keys() - cls.defaults.keys())

    @classmethod
    def _declare(cls, field: dataclasses.Field[Any]) -> None:
        cls.fields[field.name] = field.type
        if reader := _member_reader(field.type):
            cls.fields[field.name] = _json_type(field.type)
            cls._member_readers[field.name] = reader
        if field.default is not dataclasses.MISSING:
            cls.defaults[field.name] = field.default
        elif field.default_factory is not dataclasses.MISSING:
            cls.defaults[field.name] = field.default_factory()

    def may_cross(self) -> bool:
        """Return whether this request may involve other nodes. If so, it gets a longer deadline."""
        return False

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> Self:
        """Parse a request's payload. *Errors*: BadRequest, which names the field."""
        if not cls.for_agents:  # sot-comm ignores unknown fields
            payload = {name: payload[name] for name in cls.fields if name in payload}
        for name, value in payload.items():
            if name not in cls.fields:
                valid = ", ".join(cls.fields) or "none"
                refusal = BadRequest(f"{cls.op}: unknown field {quoted(name)}; valid fields: {valid}")
                refusal.unknown_field = name
                raise refusal
            try:
                convert(cls.fields[name], value)
            except ValueError:
                expected = TYPE_NAMES[cls.fields[name]]
                raise BadRequest(f"{cls.op}: '{name}' must be {expected}, not {quoted(value)}") from None
        if not cls.required <= payload.keys():
            raise BadRequest(f"{cls.op}: '{next(name for name in cls.fields if name not in payload)}' is required")
        request = cls(**payload)
        for name, reader in cls._member_readers.items():
            setattr(request, name, reader(getattr(request, name)))
        return request

    def payload(self) -> dict[str, Any]:
        """Return the payload to send. Defaults are omitted, so that a node refuses only what it cannot do."""
        defaults = self.defaults
        return {name: value for name, value in vars(self).items() if name not in defaults or value != defaults[name]}
