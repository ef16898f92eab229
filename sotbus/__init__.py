"""sotbus: a durable message bus for the sessions people run on lab machines.

A program on trio begins with :func:`open_bus` or :func:`send`, and others with :mod:`sotbus.sync` or :mod:`sotbus.aio`.
Plugins use :mod:`sotbus.api`. ``docs/upgrading.md`` says what stays compatible.

Every command imports this file, so each name is imported on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from sotbus.package import __version__ as __version__

if TYPE_CHECKING:
    from sotbus import aio as aio
    from sotbus import api as api
    from sotbus import errors as errors
    from sotbus import sync as sync
    from sotbus.bus.bus import Bus as Bus
    from sotbus.bus.bus import open_bus as open_bus
    from sotbus.bus.mail import Mail as Mail
    from sotbus.bus.send_only import send as send
    from sotbus.bus.values import Agent as Agent
    from sotbus.bus.values import JobInfo as JobInfo
    from sotbus.bus.values import Message as Message
    from sotbus.bus.values import MessageReceipt as MessageReceipt
    from sotbus.bus.values import Outcome as Outcome
    from sotbus.bus.values import Recipient as Recipient
    from sotbus.bus.values import Sent as Sent
    from sotbus.errors import SotbusError as SotbusError

_MODULES = ("aio", "api", "errors", "sync")

_HOMES = {
    "Bus": "sotbus.bus.bus",
    "open_bus": "sotbus.bus.bus",
    "Mail": "sotbus.bus.mail",
    "send": "sotbus.bus.send_only",
    "Agent": "sotbus.bus.values",
    "JobInfo": "sotbus.bus.values",
    "Message": "sotbus.bus.values",
    "MessageReceipt": "sotbus.bus.values",
    "Outcome": "sotbus.bus.values",
    "Recipient": "sotbus.bus.values",
    "Sent": "sotbus.bus.values",
    "SotbusError": "sotbus.errors",
}
"""The module of each name. It must match the imports above, which only type checkers read."""

__all__ = sorted([*_MODULES, *_HOMES])


def __getattr__(name: str) -> object:
    if name in _MODULES:
        return import_module(f"{__name__}.{name}")
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)


def __dir__() -> list[str]:
    return __all__
