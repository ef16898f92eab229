"""Base classes that build a request or a result from annotated fields.

``dataclasses`` and ``typing`` each take longer to import than the interpreter takes to start
(docs/adr/0002-cold-start.md). The annotations are read at run time, so a module that declares fields must not use
``from __future__ import annotations``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.errors import BadRequest
from sotbus.machine.text import quoted

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any, ClassVar, Generic, Self, TypeVar, dataclass_transform

    R = TypeVar("R", bound="Result", covariant=True)
else:
    R = None

    def dataclass_transform(**_):
        return lambda cls: cls

    class Generic:
        __class_getitem__ = classmethod(type(list[int]))


TYPE_NAMES: dict[object, str] = {
    str: "a string",
    str | None: "a string",
    int: "an integer",
    float: "a number",
    bool: "true or false",
    list[str]: "a list of strings",
    dict[str, "Any"]: "an object",
}
"""The name of each field type in error messages."""


def convert(kind: Any, value: Any) -> Any:
    """Convert a JSON value to the annotated type ``kind``. *Errors*: ValueError."""
    if type(value) is kind or (kind is float and type(value) is int):
        return value
    inner = getattr(kind, "__args__", [])
    if type(None) in inner:  # X | None
        return None if value is None else convert(inner[0], value)
    if getattr(kind, "__origin__", None) is type(value):
        if isinstance(value, list):
            return [convert(inner[0], item) for item in value]
        return value if inner[1] == "Any" else {key: convert(inner[1], item) for key, item in value.items()}
    if type(value) is dict and hasattr(kind, "fields"):
        return kind.read(value)
    raise ValueError(f"unexpected {quoted(value)}")


@dataclass_transform(kw_only_default=True)
class Result(dict[str, "Any"]):
    """A successful response, as a dict with typed attributes. It keeps any fields that a newer node has added.

    A response may omit a field that has a default. An attribute's trailing underscore is not part of its JSON key:
    ``from_`` reads the key ``from``.
    """

    fields: ClassVar[dict[str, Any]] = {}
    defaults: ClassVar[dict[str, Any]] = {}

    def __init_subclass__(cls) -> None:
        own = cls.__annotations__
        cls.fields = cls.fields | {name.rstrip("_"): kind for name, kind in own.items()}
        cls.defaults = cls.defaults | {name: vars(cls)[name] for name in own if name in vars(cls)}
        for name in own:
            setattr(cls, name, _item(name.rstrip("_"), cls.defaults.get(name)))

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


def _item(key: str, default: object) -> property:
    return property(lambda result: result.get(key, default))


@dataclass_transform()
class Request(Generic[R]):
    """The base class of the requests that a node accepts.

    A subclass names its result and operation, as in ``class SendRequest(Request[SendResult], op="send")``, and declares
    its fields as annotations.

    A node has two sockets. The request goes to ``agent.sock`` by default, and to the main socket, which speaks the
    sot-comm protocol, if the subclass passes ``for_agents=False``.

    ``is_mail=True`` marks a request that sends a message. Only its errors may say that nothing was sent or filed: any
    other request may be about a message that was.
    """

    op: ClassVar[str]
    for_agents: ClassVar[bool]
    is_mail: ClassVar[bool]
    fields: ClassVar[dict[str, Any]]
    required: ClassVar[frozenset[str]]
    result: type[R]

    def __init_subclass__(cls, op: str, for_agents: bool = True, is_mail: bool = False) -> None:
        cls.op, cls.for_agents, cls.is_mail, cls.fields = op, for_agents, is_mail, cls.__annotations__
        cls.required = frozenset(cls.fields.keys() - vars(cls).keys())
        (cls.result,) = vars(cls)["__orig_bases__"][0].__args__

    def __init__(self, *values: object, **named: object) -> None:
        self.__dict__ = given = dict(zip(self.fields, values, strict=False))
        if not named and len(self.required) <= len(values) == len(given):
            return  # the required fields come first
        given.update(named)
        if len(given) != len(values) + len(named) or not self.required <= given.keys() <= self.fields.keys():
            raise TypeError(f"{type(self).__name__} takes {', '.join(self.fields) or 'no arguments'}")

    def may_cross(self) -> bool:
        """Return whether this request may involve other nodes. If so, it gets a longer deadline."""
        return False

    def replace(self, **changes: object) -> Self:
        """Return a copy with some fields changed."""
        return type(self)(**vars(self) | changes)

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
        return cls(**payload)

    def payload(self) -> dict[str, Any]:
        """Return the payload to send. Defaults are omitted, so that a node refuses only what it cannot do."""
        return {name: value for name, value in vars(self).items() if value != getattr(type(self), name, ...)}
