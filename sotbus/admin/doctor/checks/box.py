"""Checks of the box itself: its config, plugins, host name and machine ID."""

from __future__ import annotations

import json
import os
import shlex
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, some, warning
from sotbus.admin.doctor.checks.locks import machine_id_remedy
from sotbus.admin.doctor.place import Place
from sotbus.client.session.former_hosts import other_names
from sotbus.config import loader as configuration
from sotbus.config.loader import DEFAULT_PLUGINS
from sotbus.folder.lock.boots import ALIVE_S, PREFIX, REMEDY
from sotbus.machine.box import host_problem
from sotbus.machine.text import duration
from sotbus.plugin.error_text import Flattening, one_line
from sotbus.plugin.faults import PluginFaults
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import may_have_identity

if TYPE_CHECKING:
    from sotbus.config.loader import Config


def config(place: Place) -> Check:
    """Check that the config files are valid, and name the keys that are ignored."""
    problem = place.config_problem
    if problem is not None:
        return fault(str(problem), problem.hint or "run 'sotbus config check' to list all errors")
    files = place.config.paths
    if ignored := Plugins.find_ignored(place.config):
        return warning(f"ignored: {some(list(map(str, ignored)))}", "correct or delete it")
    if not files:
        return ok("no config file; using the defaults")
    return ok(f"{' and '.join(files)} {'are' if files[1:] else 'is'} valid")


def plugins(place: Place) -> Check:
    """Check that the configured plugins load, and that the running node uses their deliveries.

    *Errors*: the SotbusError of a plugin that fails.
    """
    loaded = place.plugins()
    unused = _unused_deliveries(place)
    if not unused:
        return ok(loaded)
    name, earlier = next(iter(unused.items()))
    order = list(dict.fromkeys([name, *place.config.listed_plugins]))
    listing = place.config.source(("plugins",))
    path = listing.path if listing else place.config.own_path
    return warning(
        f"{loaded}; the delivery of {name!r} gets no mail, because {earlier!r} comes first",
        f"to use it instead, set plugins = {json.dumps(order)} at the top of {path}, and run 'sotbus node restart'",
    )


def _unused_deliveries(place: Place) -> dict[str, str]:
    """Return the running node's unused deliveries, each with the plugin that takes its mail."""
    if set(place.plugin_names or ()) <= set(DEFAULT_PLUGINS):  # spares the wait for a node that hangs
        return {}
    status = place.node.status
    return status.unused_deliveries if status else {}


def loadable(config: Config, faults: PluginFaults | None = None) -> str:
    """Load the configured plugins with their settings, and return a line that lists them.

    *Errors*: :class:`PluginError`, naming the plugin and the cause; :class:`ConfigError` if a plugin rejects its table;
    any SotbusError that a plugin's hook raises about the user's settings.
    """
    for failure in Plugins.configured(config, faults or PluginFaults()).faults.current("sotbus_settings"):
        raise failure.error()
    return f"loaded: {some(config.plugins)}" if config.plugins else "none configured"


def identity(place: Place) -> Check:
    """Check that the node's credential is usable and does not expire soon. *Errors*: its plugin's SotbusError."""
    found = place.own_node.identity if may_have_identity(place.config, place.box.declared_host) else None
    if found is None:
        raise NotChecked("no plugin gives this node a certificate")
    with Flattening():
        return ok(one_line(f"{found.name}: {found.check()}") if found.check else found.name)


def host_name(place: Place) -> Check:
    """Check that this box's host name (``$SOT_SELF_HOST``, or else the system's) can be used in file names."""
    problem = host_problem(place.box.declared_host)
    if problem:
        return fault(
            f"{problem}, so it cannot be used in the name of a self file", "set SOT_SELF_HOST to a plain host name"
        )
    return ok(place.box.declared_host)


def former_host(place: Place) -> Check:
    """Check that no sotbus files are still named after a host name that this machine used to have.

    Sessions and the node look only for files with the current host name, so they would not find those.
    """
    config_folder = configuration.config_folder(place.environ)
    names = other_names(place.folder, place.box, config_folder, place.agents)
    if found := [host for host, doubt in names.items() if doubt is None]:
        return fault(
            f"this machine is now named {place.box.declared_host}, but has files under its former name {some(found)}",
            f"run: sotbus init --rename {shlex.quote(found[0])}",
        )
    if doubt := next((doubt for doubt in names.values() if doubt and doubt.passes), None):
        return warning(f"this machine may have been renamed: {doubt.text}", doubt.hint)
    return ok("no files under a former host name")


def machine_id(place: Place) -> Check:
    """Check that the machine has an ID, from /etc/machine-id or the config."""
    if place.box.machine_id is None:
        return fault(
            "this machine has no machine ID, so no mail can be filed here",
            machine_id_remedy(place),
        )
    return ok(place.box.machine_id)


def one_machine(place: Place) -> Check:
    """Check that no other running machine, such as a clone, uses the shared comm folder with this host name."""
    boots = place.boots
    if boots is None:
        return ok("clones are looked for only on a shared mount with current reads, and on a machine with an ID")
    now_s = place.clock()
    found = boots.found()
    if found is not None and found[0] != place.box.boot_id:
        clone = boots.describe(*found, now_s)
        if clone:
            return fault(clone, REMEDY)
    own = os.path.basename(boots.path)
    host = own.removesuffix(place.box.machine_id or "")
    for name in place.names_in("state"):
        if not name.startswith(host) or name == own or ".tmp." in name:
            continue
        path = f"{place.folder.state}/{name}"
        try:
            age_s = now_s - os.stat(path).st_mtime
        except OSError:
            continue
        if age_s < ALIVE_S and not boots.is_over(path, now_s):  # an older one may be from before a reinstallation
            machine = name.removeprefix(host)
            if boots.is_current(path):
                return warning(
                    f"this kernel used the comm folder under the machine ID {machine} {duration(max(0, age_s))} ago: "
                    "this machine has a new ID, or a container has its host name",
                    "after a change of ID, restart the node and the agents; give a container its own host name",
                )
            return fault(
                f"machine {machine} uses this comm folder with the same host name, {place.box.declared_host}; "
                "their sessions share self files, and an NFS server may treat them as one client and drop its "
                'locks (the kernel then logs "lost locks")',
                "rename one of them (hostnamectl set-hostname NAME) and remount the folder there",
            )
    return ok(f"{host.removeprefix(PREFIX).rstrip('.')} is used by only one machine in this comm folder")
