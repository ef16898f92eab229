"""The Python API. New code imports it from :mod:`sotbus`."""

from sotbus.package import public_names

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.bus.bus import Bus as Bus
    from sotbus.bus.bus import open_bus as open_bus
    from sotbus.bus.bus import open_bus_over as open_bus_over
    from sotbus.bus.mail import Mail as Mail
    from sotbus.bus.values import Agent as Agent
    from sotbus.bus.values import Message as Message
    from sotbus.bus.values import Receipt as Receipt

__all__, __getattr__, __dir__ = public_names(
    __name__,
    {
        "sotbus.bus.bus": "Bus open_bus open_bus_over",
        "sotbus.bus.mail": "Mail",
        "sotbus.bus.values": "Agent Message Receipt",
    },
)
