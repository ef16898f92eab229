"""Checks that a hook has returned the right kind of object.

``poll`` imports this module, so the classes of results are imported only when their hook has been called.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Set
from typing import TYPE_CHECKING, Any

from sotbus.machine.mounts import FileSystem
from sotbus.plugin.faults import kind_of

if TYPE_CHECKING:
    from sotbus.plugin.link_delivery import LinkDelivery

REQUIRED = {
    "LockManager": ("identity", "hold"),
    "Delivery": ("reaches", "deliver"),
    "Transport": ("reaches", "request"),
    "Waker": ("wake",),
    "Scheduler": ("name", "query"),
    "Harness": ("name",),
}
"""The members without which an object is of no use. If another one is missing, only the calls of that one fail."""

VALUES = {"sotbus_addresses": "Addresses", "sotbus_pairing": "LinkMethod", "sotbus_identity": "Identity"}
"""The hooks that return a value, each with the name of its class in :mod:`sotbus.protocols`."""


def describe_mistake(hook: str, answer: object) -> str:
    """Describe a hook's result if it is the wrong kind of thing, and otherwise return ``""``."""
    match hook:
        case "sotbus_lock_manager":
            return _protocol_mistake(answer, "LockManager")
        case "sotbus_harness":
            return _protocol_mistake(answer, "Harness")
        case "sotbus_scheduler":
            return _protocol_mistake(answer, "Scheduler")
        case "sotbus_delivery":
            return _delivery_mistake(answer)
        case "sotbus_wake":
            only_notifies = _lacks(answer, "wake") and not _lacks(answer, "notify")
            return "" if only_notifies else _protocol_mistake(answer, "Waker")
        case "sotbus_settings" if not (isinstance(answer, type) and hasattr(answer, "__dataclass_fields__")):
            return f"{kind_of(answer)}, not a class that is a dataclass"
        case "sotbus_environment" if not _are_variables(answer):
            return f"{kind_of(answer)}, not a list of names of variables"
        case _ if hook in VALUES:
            return _value_mistake(answer, VALUES[hook])
    return ""


def _value_mistake(answer: object, class_name: str) -> str:
    from sotbus import protocols

    is_right = isinstance(answer, getattr(protocols, class_name))
    return "" if is_right else f"{kind_of(answer)}, not an instance of {class_name}"


def checked_file_systems(answer: Any) -> list[FileSystem]:
    """Return the result of ``sotbus_file_systems`` as a list. *Errors*: TypeError if it is invalid."""
    kinds = [] if answer is None else list(answer)
    if not all(isinstance(kind, FileSystem) and isinstance(kind.types, Set) for kind in kinds):
        raise TypeError("expected instances of FileSystem, each with a set of types")
    return kinds


def _protocol_mistake(answer: object, protocol: str) -> str:
    """Describe a hook's result if it cannot follow a protocol, and otherwise return ``""``."""
    if missing := [name for name in REQUIRED[protocol] if _lacks(answer, name)]:
        return f"{kind_of(answer)}, not a {protocol}: it has no {' and no '.join(map(repr, missing))}"
    if isinstance(answer, type) and _needs_instance(answer, (*REQUIRED[protocol], "runs_in")):
        return f"{kind_of(answer)}, not an instance of it"
    return ""


def _needs_instance(kind: type, names: Iterable[str]) -> bool:
    members = (inspect.getattr_static(kind, name, None) for name in names)
    return any(inspect.isfunction(member) or isinstance(member, property) for member in members)


def _lacks(answer: object, name: str) -> bool:
    """Return whether an object has no such member. One that raises is there, and is reported when it is used."""
    try:
        getattr(answer, name)
    except Exception as error:
        return isinstance(error, AttributeError) and error.name in (name, None)
    return False


def _are_variables(names: object) -> bool:
    return isinstance(names, list | tuple) and all(isinstance(name, str) and name.isidentifier() for name in names)


def as_link(delivery: object) -> LinkDelivery | None:
    """Return a delivery if it is a ``LinkDelivery``. That class needs trio, which an append does without."""
    if _lacks(delivery, "ask"):
        return None
    from sotbus.plugin.link_delivery import LinkDelivery

    return delivery if isinstance(delivery, LinkDelivery) else None


def _delivery_mistake(answer: object) -> str:
    if link := as_link(answer):
        return _link_mistake(link)
    if _lacks(answer, "deliver") and not _lacks(answer, "request"):
        return f"a Transport ({kind_of(answer)}), not a Delivery; return LinkDelivery(transport) instead"
    return _protocol_mistake(answer, "Delivery")


def _link_mistake(link: LinkDelivery) -> str:
    from sotbus.plugin.link_delivery import LinkDelivery

    mistake = _protocol_mistake(getattr(link, "transport", None), "Transport")
    if mistake and type(link).ask is not LinkDelivery.ask and hasattr(link, "transport"):
        return ""  # this subclass may not use its transport
    return mistake and f"a LinkDelivery around {mistake}"
