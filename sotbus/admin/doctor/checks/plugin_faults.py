"""The check that no plugin fails or is passed over: in the running node, or in this process."""

from __future__ import annotations

from contextlib import suppress

from sotbus.admin.doctor.check import LISTED, Check, fault, ok, warning
from sotbus.admin.doctor.place import Place
from sotbus.errors import SotbusError
from sotbus.machine.text import ago, counted
from sotbus.wire.results import PluginFault

REMEDY = "correct the plugin or send this to its author, or remove it from 'plugins'; then restart the node"


def plugin_faults(place: Place) -> Check:
    """Report the plugins' current faults, and warn of those that have stopped recently."""
    found = list(_in_node(place))
    known = {status.text for status in found if status.current}
    for status in place.faults.statuses():
        if status.current and status.text not in known:
            status.update(count=1, last_s=0.0)  # several checks may have made the same call
            found.append(status)
    found.sort(key=lambda status: status.last_s)
    if current := [status for status in found if status.current]:
        hints = dict.fromkeys(status.hint or REMEDY for status in current[:LISTED])
        return fault(_listed(current), "; ".join(hints))
    if found:
        return warning(f"working again, after: {_listed(found)}", "send this to the plugin's author")
    return ok("no plugin has failed")


def _in_node(place: Place) -> list[PluginFault]:
    """Return the faults that the node has recorded. If it gives no record, call here the hooks that it would call."""
    view = place.node
    if view.status is not None:
        return view.status.plugin_faults
    if not view.problem:
        from sotbus.state.config import read

        with suppress(SotbusError):  # the checks of the config, the plugins and the node report it
            read(place.environ, None, faults=place.faults).try_hooks()
    return []


def _listed(statuses: list[PluginFault]) -> str:
    def describe(status: PluginFault) -> str:
        when = ago(int(status.last_s))
        if status.count > 1:
            return f"{status.text}, {status.count} times, last {when}"
        return status.text if status.last_s < 60 else f"{status.text}, {when}"

    more = [counted(len(statuses) - LISTED, "more fault") + " in 'sotbus node --json'"] if statuses[LISTED:] else []
    return "; ".join([*map(describe, statuses[:LISTED]), *more])
