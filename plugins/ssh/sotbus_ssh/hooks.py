"""The hooks of the ``ssh`` plugin. The transport is imported only to make a link, so loading the hooks stays fast."""

from __future__ import annotations

from sotbus.api import Addresses, BoxFacts, Delivery, LinkMethod, hookimpl
from sotbus_ssh.address import FORM, SCHEME, SshAddress
from sotbus_ssh.settings import SshSettings


@hookimpl
def sotbus_settings() -> type:
    return SshSettings


@hookimpl
def sotbus_addresses() -> Addresses:
    return Addresses(SCHEME, FORM, SshAddress.parse)


@hookimpl
def sotbus_pairing() -> LinkMethod:
    return LinkMethod(lambda destination, command: str(SshAddress(destination, command)), starts_node=True)


@hookimpl
def sotbus_environment() -> list[str]:
    from sotbus_ssh import variables

    return variables.needed()


@hookimpl
def sotbus_delivery(box: BoxFacts) -> Delivery:
    from sotbus.api import LinkDelivery
    from sotbus_ssh.transport import SshTransport

    return LinkDelivery(SshTransport(box))
