"""Test how two boxes can reach each other, and whether they share a comm folder.

The tests open a port and create a file, both of which are removed afterwards.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from contextlib import suppress

from sotbus.admin.link import endpoints
from sotbus.admin.link.planning import DialRoute, Options
from sotbus.admin.link.side import Side
from sotbus.admin.link.transports import LinkTransport
from sotbus.config.peers import is_address
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.text import quoted
from sotbus.plugin.error_text import one_line


def share_folder(first: Side, second: Side) -> bool:
    """Return whether two boxes share a comm folder: the second must see a token that the first writes there."""
    name, token = secrets.token_hex(8), secrets.token_hex(16)
    first.do("mark_folder", name, token)
    seen = second.sees_mark(name, token)
    first.do("end_probes")
    return seen


def routes(first: Side, second: Side, options: Options) -> dict[str, DialRoute]:
    """Test whether each box accepts connections from the other. Return the route to each that does, by node name.

    *Errors*: SotbusError if neither can be reached and one of them failed to open its test port.
    """
    found, errors = {}, []
    for box, caller in ((second, first), (first, second)):
        try:
            if (box.ssh or options.listen) and (route := _route(box, caller, options)):
                found[box.facts.name] = route
        except SotbusError as error:
            errors.append(error)
    if errors and not found:
        raise errors[0]
    return found


def plugin_routes(first: Side, second: Side, transport: LinkTransport, way: Sequence[str]) -> dict[str, DialRoute]:
    """Return the route to each box that a plugin's transport can dial, by node name. *Errors*: SotbusError.

    :param way: the ssh destination and the remote command that the user gave, by which ``first`` reaches ``second``.
    """
    own = {side.facts.name: side.own_address(transport.name) for side in (first, second)}
    if transport.method.dial is not None:
        try:
            own = {second.facts.name: transport.method.dial(*way)}
        except ValueError as error:
            raise BadRequest(f"cannot link with {way[0]} over {transport.name}: {one_line(str(error))}") from None
    if not any(own.values()):
        hint = f"set its address in [plugin.{transport.name}] on one box"
        raise BadRequest(f"neither box listens for links over {transport.name}; nothing was changed", hint=hint)
    if invalid := [address for address in own.values() if address and not is_address(address)]:
        raise BadRequest(f"{quoted(invalid[0])} cannot be a peer's address; nothing was changed")
    return {name: DialRoute("", address) for name, address in own.items() if address}


def _route(box: Side, caller: Side, options: Options) -> DialRoute | None:
    listen, token = box.choose_listen(options.port), secrets.token_hex(16)
    bound, port = endpoints.split(listen)
    addresses = [endpoints.join(host, port) for host in ([options.address] if options.address else [bound, *box.hosts])]
    known = caller.facts.entry_for(box.facts)
    if known and known.address and not options.address:
        addresses.insert(0, known.address)
    addresses = [address for address in dict.fromkeys(addresses) if endpoints.can_dial(address)]
    if box.facts.listen and ":" not in bound:  # the probe accepts IPv6, and that listener does not
        addresses = [address for address in addresses if "[" not in address]
    try:
        address = caller.reach(addresses, token if box.open_port(listen, token) else "")
    finally:
        with suppress(SotbusError):
            box.do("end_probes")
    if not address:
        return None
    return DialRoute(endpoints.join("::", port) if "[" in address and not box.facts.listen else listen, address)
