"""The steps of ``sotbus setup`` that start, renew and end a login pool (docs/login-pools.md)."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from sotbus.admin.link import endpoints, folder_owner, oversight, pool_stamp, probes, report
from sotbus.admin.link import pool as hosts
from sotbus.admin.setup import batch_systems, node_steps
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan, SetupStep
from sotbus.admin.setup.record import SetupRecord
from sotbus.config import loader
from sotbus.config.loader import pool_path
from sotbus.config.pool import HOST_VARIABLES, LoginPool, matches, members, read_pool
from sotbus.errors import ConfigError
from sotbus.folder.folder import remove_quietly
from sotbus.machine import system
from sotbus.machine.text import quoted
from sotbus.node import launch
from sotbus.plugin.defaults import shared_files
from sotbus.state.store.database import network_mount


def install(
    plan: SetupPlan,
    node: NodeControl,
    agents: Sequence[str],
    state: str | None,
    pattern: str | None,
    clusters: Sequence[str] | None = None,
) -> None:
    """Add the steps that run this host's node, in the pool if it belongs to one. *Errors*: SotbusError.

    :param pattern: the pool's hosts; None keeps the current ones, and ``""`` ends the pool.
    :param clusters: see :func:`sotbus.admin.setup.node_steps.install`. Only the first host of a pool can change them.
    """
    host = node.box.declared_host
    old = read_pool(shared_files, hosts.config_folder()) if pattern != "" else None
    if pattern == "":
        remove(plan, node)
    elif pattern is None and old and _uses_own_config(host):
        pattern = old.hosts if old.admits(host) else None
        if pattern is None:
            plan.notes.append(f"{host} is not in the login pool {quoted(old.hosts)}, so the pool does not link it.")
    if not pattern:
        node_steps.install(plan, node, agents, state, clusters=clusters)
        if pattern is None and not (old or node.record.node) and _is_home_shared(node):
            plan.notes.append(
                "If other login hosts share this home, 'sotbus setup --pool PATTERN' gives their agents a node too."
            )
        return
    first = old.first if old else host
    fields = {"hosts": pattern, "first": first, "stamp": old.stamp if old else "", "systemd": True, "permissions": True}
    signs = batch_systems.job_signs(plan, node.config)
    pool = LoginPool.parse(fields | signs | {"node": {}, "agents": sorted({*agents, *(old.agents if old else ())})})
    _check(node, pool, is_new=old is None)
    if leaving := [member for member in members(hosts.config_folder()) if not pool.admits(member)]:
        _plan_dismissal(plan, node, leaving, f"take {', '.join(leaving)} out of the login pool")
    what = f"give a node to each host named {quoted(pattern)} that shares this home, when an agent starts there:"
    if host == first:
        listen = hosts.listen_address(node)
        step = SetupStep("pool", what, partial(_connect, node, listen), list(_describe(pool, listen)))
        node_steps.install(plan, node, agents, state, clusters=clusters, before_start=step)
    else:
        details = [f"set up and run the node of {host}, which connects to {first} and opens no port"]
        if node.config.all_boxes:
            details.append(f"its links with {', '.join(node.config.all_boxes)} stop covering all boxes: it is no hub")
        plan.add("pool", what, partial(_enrol, plan, node, pool, state), details)
    save = partial(_save, plan, node, pool, old.node if old else {}, is_new_host=not node.record.node)
    plan.add("pool", f"save the pool in {pool_path(hosts.config_folder())}", save)


def _is_home_shared(node: NodeControl) -> bool:
    return system.SHARES_FOLDERS and network_mount(hosts.config_folder(), node.box.mountinfo()) is not None


def recall_choices(node: NodeControl) -> None:
    """Put the choices that the user made on another host of the pool into this host's record, without saving it."""
    with suppress(ConfigError):  # install() reports it, unless the pool is being ended
        if (pool := read_pool(shared_files, hosts.config_folder())) and pool.admits(node.box.declared_host):
            node.record.permissions = pool.permissions
            node.record.systemd = node.record.systemd if node.record.node else pool.systemd


def is_guest(node: NodeControl, pattern: str | None) -> bool:
    """Return whether setup will make this host a guest of the pool's first host. *Errors*: ConfigError."""
    host = node.box.declared_host
    pool = read_pool(shared_files, hosts.config_folder()) if pattern != "" else None
    return bool(pool and pool.first != host and _uses_own_config(host) and matches(pattern or pool.hosts, host))


def remove(plan: SetupPlan, node: NodeControl) -> None:
    """Add the step that ends the pool, if there is one."""
    folder = hosts.config_folder()
    enrolled = members(folder)
    if (enrolled or os.path.lexists(pool_path(folder))) and _uses_own_config(node.box.declared_host):
        _plan_dismissal(plan, node, enrolled, "end the login pool", ends=True)


def _plan_dismissal(plan: SetupPlan, node: NodeControl, leaving: list[str], what: str, *, ends: bool = False) -> None:
    def apply() -> str:
        folder = hosts.config_folder()
        if ends:
            remove_quietly(pool_path(folder))  # first, so that no host enrols again
        if has_new_rules:
            node.record.save()
        hosts.dismiss(node, members(folder) if ends else leaving)
        for host in leaving:
            if host != node.box.declared_host and os.path.lexists(loader.setup_record(os.environ, host)):
                plan.notes.append(
                    f"{host} keeps the node that you set up there. On {host}, run 'sotbus node restart' to close any "
                    "port of the pool, or 'sotbus setup --remove'."
                )
        return "ended" if ends else "done"

    has_new_rules = _adopt_rules(node, leaving)
    details = ["stop the nodes that it started on other hosts, and delete their settings and units; their mail stays"]
    if node.record.enrolled and node.box.declared_host in leaving:
        details.append(f"{node.box.declared_host}, where you run this, keeps them, and gets an inbox of its own")
    plan.add("pool", f"{what}:", apply, details)


def _adopt_rules(node: NodeControl, leaving: list[str]) -> bool:
    """Take over the permission rules noted in records that will be deleted, so that ``--remove`` still finds them."""
    others = (host for host in leaving if host != node.box.declared_host)
    records = [SetupRecord.load(loader.setup_record(os.environ, host)) for host in others]
    found = [record.rules for record in records if record.enrolled and record.rules]
    for rules in found:
        for agent, files in rules.items():
            own = node.record.rules.setdefault(agent, {})
            own |= {path: list(dict.fromkeys([*own.get(path, ()), *names])) for path, names in files.items()}
    return bool(found)


def _uses_own_config(host: str) -> bool:
    return os.environ.get("SOTBUS_CONFIG", "") in ("", loader.host_file(os.environ, host))


def _check(node: NodeControl, pool: LoginPool, *, is_new: bool) -> None:
    host = node.box.declared_host
    if not _uses_own_config(host):
        raise ConfigError("each host of a pool needs its own config file", hint="omit --config and SOTBUS_CONFIG")
    if missing := [name for name in (host, pool.first) if not pool.admits(name)]:
        raise ConfigError(
            f"{quoted(pool.hosts)} does not match {'this' if missing[0] == host else 'the first'} host, {missing[0]}",
            hint="quote the pattern, omit the domain, and separate several with commas: --pool 'login*,head'",
        )
    if sign := pool.job_sign(os.environ):
        raise ConfigError(f"this process is part of a batch job ({sign})", hint="run setup outside the job")
    if host != pool.first:
        hosts.check_guest(node, pool)
    if not is_new:
        return
    if owner := folder_owner.find_owner(hosts.config_folder(), loader.host_file(os.environ, host)):
        hint = f"run this command on {owner}. If that host is gone, delete {loader.host_file(os.environ, owner)}"
        raise ConfigError(f"{owner} owns the comm folder, so it must be the pool's first host", hint=hint)
    if (hub := node.config.hub or host).lower() != host.lower():
        raise ConfigError(
            f"the first host of a pool is a hub, but {host} has the hub {hub}",
            hint=f"run 'sotbus unlink {hub}', then this command, then 'sotbus link' again",
        )


def _describe(pool: LoginPool, listen: str) -> Iterator[str]:
    yield "it gets its own config, key, local state folder and, with systemd, unit; never from inside a batch job"
    yield f"{pool.first} is their hub: open TCP port {endpoints.split(listen)[1]} on {report.interfaces(listen)} there"
    if hosts.can_move(listen):
        yield f"if another user takes that port, move to a free one from {probes.FIRST_PORT} to {probes.LAST_PORT}"
    yield "only trusted keys can connect to it, and the other hosts open no port"
    yield oversight.BOTH_WAYS


def _connect(node: NodeControl, listen: str) -> str:
    hosts.connect(node, node.box.declared_host, listen)
    return f"{node.box.declared_host} listens on {listen}"


def _enrol(plan: SetupPlan, node: NodeControl, pool: LoginPool, state: str | None) -> str:
    plan.notes += hosts.enrol(node, pool, state)
    return f"running (pid {node.pid()})"


def _save(plan: SetupPlan, node: NodeControl, pool: LoginPool, before: Mapping[str, Any], *, is_new_host: bool) -> str:
    """Write ``pool.json`` with the way in which this host's node was just started.

    :param before: the pool's present way. A new host keeps it, so that another ``PATH`` there restarts no other node.
        Nor does a guest replace it only because each host has its own namespaces.
    """
    record = node.record
    own = (*HOST_VARIABLES, *record.node.get("renewed", ()), "SOTBUS_CONFIG", launch.FINGERPRINT)
    environ = {name: value for name, value in record.node["environ"].items() if name not in own}
    pool.node = {"command": record.node["command"], "environ": environ, "place": record.node["place"]}
    is_alike = before.get("environ") == environ and node.box.declared_host != pool.first
    if before.get("command") == pool.node["command"] and (is_new_host or is_alike):
        pool.node = dict(before)
    pool.systemd, pool.permissions = record.systemd, record.permissions
    pool_stamp.save(pool, record)
    if node.box.declared_host == pool.first and not record.unit:
        plan.notes.append(
            f"Replies between the pool's hosts pass through {pool.first}. To start its node after a reboot, run "
            "'sotbus node restart' from an @reboot line in its crontab."
        )
    return "saved"
