"""The hooks of the ``nats`` plugin. Each imports the libraries of the extra only when it is called."""

from __future__ import annotations

from importlib.util import find_spec

from sotbus.api import Addresses, BoxFacts, Delivery, Identity, SotbusError, hookimpl, install_hint
from sotbus_nats import spiffe
from sotbus_nats.settings import NatsSettings


@hookimpl
def sotbus_settings() -> type:
    return NatsSettings


@hookimpl
def sotbus_addresses() -> Addresses:
    return Addresses(spiffe.SCHEME, spiffe.address_of(spiffe.FORMS[0]), spiffe.identify, identify=spiffe.identify)


@hookimpl
def sotbus_identity(settings: NatsSettings) -> Identity:
    """An expired certificate still names the node, which then serves only its own box and its other links."""
    if find_spec("nats") is None or find_spec("cryptography") is None:
        raise SotbusError("the plugin 'nats' needs the extra 'nats'", hint=install_hint("nats"))
    from sotbus_nats.credentials import read_certificate

    return read_certificate(settings).identity


@hookimpl
def sotbus_server_config(box: BoxFacts, server: str, folder: str) -> str:
    from sotbus_nats.server_config import server_config

    assert isinstance(box.settings, NatsSettings)
    addresses = [sotbus_identity(box.settings).address, *(peer.address for peer in box.peers if peer.address)]
    return server_config(box.settings, addresses, server, folder)


@hookimpl
def sotbus_delivery(box: BoxFacts) -> Delivery:
    from sotbus.api import LinkDelivery
    from sotbus_nats.transport import NatsTransport

    assert isinstance(box.settings, NatsSettings)
    return LinkDelivery(NatsTransport(box.settings, box.peers))
