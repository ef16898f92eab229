"""The hooks of the ``zmq`` plugin. ZeroMQ is imported only to make a link, so loading the hooks stays fast."""

from __future__ import annotations

from sotbus.api import Addresses, BoxFacts, Delivery, hookimpl
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.settings import ZmqSettings


@hookimpl
def sotbus_settings() -> type:
    return ZmqSettings


@hookimpl
def sotbus_addresses(host: str, settings: object) -> Addresses:
    """Declare that this plugin supports ``tcp://`` peer addresses.

    This node's own address is the one that it listens on, with a wildcard replaced by the host name.
    """
    own = None
    if isinstance(settings, ZmqSettings) and settings.listen is not None:
        listen = Endpoint.to_listen(settings.listen)
        own = str(Endpoint(host, listen.port) if listen.is_wildcard else listen)
    return Addresses("tcp", "tcp://HOST:PORT", Endpoint.to_dial, own)


@hookimpl
def sotbus_delivery(box: BoxFacts) -> Delivery:
    """Return the ``Delivery`` object that sends messages to this box's peers over ZeroMQ.

    *Errors*: BadRequest for an unusable key file, conflicting peers, or a listener without a key.
    """
    from sotbus.api import LinkDelivery
    from sotbus_zmq.transport import ZmqTransport

    return LinkDelivery(ZmqTransport.of(box))
