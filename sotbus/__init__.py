"""sotbus: a durable message bus for the sessions people run on lab machines.

``docs/upgrading.md`` lists what is public and stays compatible.
"""

import sys

__version__ = "0.2.0"

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus import aio as aio
    from sotbus import api as api
    from sotbus import errors as errors
    from sotbus import sync as sync
    from sotbus.bus.bus import Bus as Bus
    from sotbus.bus.bus import open_bus as open_bus
    from sotbus.bus.values import Agent as Agent
    from sotbus.bus.values import Message as Message
    from sotbus.bus.values import MessageReceipt as MessageReceipt
    from sotbus.bus.values import Receipt as Receipt
    from sotbus.bus.values import Recipient as Recipient
    from sotbus.bus.values import Sent as Sent
    from sotbus.errors import SotbusError as SotbusError


def public_names(
    package: str, homes: "dict[str, str]"
) -> "tuple[list[str], Callable[[str], object], Callable[[], list[str]]]":
    """A package's ``__all__``, ``__getattr__`` and ``__dir__`` (PEP 562). A name is imported when it is first used, so
    that a command starts fast.

    :param homes: names with blanks between them, by the module that defines them; the package itself for its modules.
    """
    home_of = {name: home for home, names in homes.items() for name in names.split()}

    def find(name: str) -> object:
        if name not in home_of:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        home = home_of[name]
        if home == package:
            __import__(f"{package}.{name}")
            return sys.modules[f"{package}.{name}"]
        __import__(home)
        return getattr(sys.modules[home], name)

    return sorted(home_of), find, lambda: sorted(home_of)


__all__, __getattr__, __dir__ = public_names(
    __name__,
    {
        "sotbus": "__version__ aio api errors sync",
        "sotbus.bus.bus": "Bus open_bus",
        "sotbus.bus.values": "Agent Message MessageReceipt Receipt Recipient Sent",
        "sotbus.errors": "SotbusError",
    },
)
