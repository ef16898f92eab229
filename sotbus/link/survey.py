"""Run the probes between two boxes. A port and a file exist only while they run."""

from __future__ import annotations

import secrets
from contextlib import suppress

from sotbus.errors import SotbusError
from sotbus.link import endpoints
from sotbus.link.planning import Options, Route
from sotbus.link.side import Side


def share_folder(first: Side, second: Side) -> bool:
    """Whether the second box can read a secret that the first has just written to its comm folder."""
    name, token = secrets.token_hex(8), secrets.token_hex(16)
    first.do("mark_folder", name, token)
    seen = second.sees_mark(name, token)
    first.do("end_probes")
    return seen


def routes(first: Side, second: Side, options: Options) -> dict[str, Route]:
    """By node name, how each box can be reached from the other.

    *Errors*: SotbusError if there is no route and a box could not open its port.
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


def _route(box: Side, caller: Side, options: Options) -> Route | None:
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
    return Route(endpoints.join("::", port) if "[" in address and not box.facts.listen else listen, address)
