"""The check of the login pool, and of agents on other hosts of this home that have no node."""

from __future__ import annotations

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, some, warning
from sotbus.admin.doctor.place import Place
from sotbus.client.session import autostart
from sotbus.config.loader import config_folder
from sotbus.config.pool import LoginPool, members, read_pool
from sotbus.folder.registry.entry import Entry
from sotbus.machine.processes import INITIAL_PID_NAMESPACE
from sotbus.machine.text import quoted
from sotbus.plugin.defaults import file_systems, shared_files


def login_pool(place: Place) -> Check:
    """Describe the pool, and report agents that nothing can wake because their host has no node."""
    folder, host = config_folder(place.environ), place.box.declared_host
    pool, set_up = read_pool(shared_files, folder), autostart.hosts_set_up(folder)
    if host in set_up and (stranded := _stranded_agents(place, set_up)):
        other = next(iter(stranded.values()))
        agents = some([f"@{handle} on {name}" for handle, name in stranded.items()])
        if pool is None:
            remedy = autostart.pool_remedy(host, other)
        elif pool.admits(other):
            remedy = f"run 'sotbus doctor' on {other}, from the agent's shell"
        else:
            remedy = autostart.outside_remedy(pool, other)
        return fault(f"nothing can wake {agents}, because sotbus is not set up there", remedy)
    if pool is None:
        raise NotChecked("there is no login pool")
    return _describe(place, pool, members(folder))


def _describe(place: Place, pool: LoginPool, enrolled: list[str]) -> Check:
    host, hub = place.box.declared_host, place.node.hub
    text = f"hosts {quoted(pool.hosts)}, with the hub {pool.first}; enrolled: {', '.join(enrolled) or 'none'}"
    if pool.first not in enrolled:
        return fault(f"{text}; the hub is not enrolled", f"run 'sotbus setup' on {pool.first}")
    if host == pool.first and place.node.status:
        up = {link.node for link in place.node.links if link.up}
        absent = [peer.host for peer in place.peers if peer.host in enrolled and peer.name not in up]
        return ok(f"{text}; not connected now: {', '.join(absent)}" if absent else text)
    if host in enrolled and hub is not None and not hub.up:
        return warning(
            f"{text}; {pool.first} is unreachable, so mail for addresses on other hosts is held",
            f"run 'sotbus node restart' on {pool.first}; if it runs, check that a firewall lets this host connect",
        )
    return ok(text)


def _stranded_agents(place: Place, set_up: list[str]) -> dict[str, str]:
    """Return the host of each live agent that shares this home from a host without a setup, by handle."""
    mount = place.box.mount_of(config_folder(place.environ))
    if mount is None or mount.point != place.mount.point:  # the other hosts may share only the comm folder
        return {}
    served = {name.lower() for name in (*set_up, *(peer.host for peer in place.peers))}
    is_shared = file_systems.of_mount(mount).network  # otherwise another name may be that of a container on this host
    return {
        handle: entry.host
        for handle, entry in Entry.items(place.agents)
        if entry.harness and entry.host and entry.host.lower() not in served and entry.is_live(place.clock())
        if is_shared or entry.pidns == INITIAL_PID_NAMESPACE
    }
