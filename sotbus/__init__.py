"""sotbus: a durable message bus for the sessions people run on lab machines.

``docs/upgrading.md`` says what stays compatible.
"""

from typing import TYPE_CHECKING

import sotbus.package
from sotbus.package import __version__ as __version__
from sotbus.package import export_lazily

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


def _default_plugins() -> object:
    from sotbus.plugin.catalog import default_plugins

    return default_plugins()


sotbus.package.default_plugins = _default_plugins

__all__, __getattr__, __dir__ = export_lazily(__name__)
