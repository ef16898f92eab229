"""A host's part in a login pool: enrolling it, keeping its card current, and removing it (docs/login-pools.md)."""

from __future__ import annotations

import errno
import os
import re
import signal
import stat
from collections.abc import Collection
from contextlib import closing, suppress
from functools import partial

import tomlkit

from sotbus.admin.link import endpoints, planning, probes
from sotbus.admin.link.facts import write_peers
from sotbus.admin.link.folder_owner import FolderAccess, late_server
from sotbus.admin.link.local import LocalBox
from sotbus.admin.link.memo import memo_path
from sotbus.admin.setup import config_migrations, node_steps
from sotbus.admin.setup.control import START_S, NodeControl
from sotbus.admin.setup.plan import SetupPlan
from sotbus.client.session import autostart
from sotbus.client.state_folder import open_work_path
from sotbus.config import config_edit, documents, editing, key_file, loader, peers, variables
from sotbus.config.config_file import value_at
from sotbus.config.loader import key_path
from sotbus.config.migrations import supplement_of
from sotbus.config.node_name import own_user
from sotbus.config.peers import Peer
from sotbus.config.pool import LoginPool, card_path, cards_folder, members, read_pool
from sotbus.config.pool_cards import read_card, trust_members
from sotbus.errors import ConfigError, SotbusError
from sotbus.folder.folder import remove_quietly
from sotbus.folder.lock import gate, manager_record
from sotbus.folder.lock.managers import is_fallback
from sotbus.machine.box import Box
from sotbus.machine.runtime_folder import runtime_folder
from sotbus.node import systemd
from sotbus.node.preflight import why_not_makeable
from sotbus.plugin.defaults import DefaultBox, shared_files
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode
from sotbus.state.store.database import make_folder, network_mount
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.nodes import KnownNode, select

HOST_KEYS = (
    ("box",),
    ("topology",),
    ("link",),
    ("http", "listen"),
    *(("node", key) for key in ("state", "socket", "agent_socket", "key_file", "autostart")),
)
"""The settings that concern one host, and are not copied from the first host. Nor are transports, which may listen."""

HEADER = """\
# Written for the login pool from {source}. Edit that file, then run 'sotbus setup'.
# Only [box], [topology], transports, http.listen and the paths in [node] are kept from this one.
"""


def config_folder() -> str:
    return loader.config_folder(os.environ)


def ensure_enrolled(box: Box) -> None:
    """Enrol this host as a hook would, if it belongs to a pool and has no node yet. *Errors*: SotbusError, OSError."""
    node, pool = NodeControl(box), read_pool(shared_files, config_folder())
    if node.record.node or pool is None or not autostart.is_in(pool, node.client):
        return
    if not autostart.barrier(pool, node.client):
        autostart.start(autostart.enrolment(pool, node.client), node.client, START_S, force=True)
    if not autostart.is_up(node.client):
        cause, remedy = autostart.refusal(node.client) or autostart.NOT_YET
        raise SotbusError(cause, hint=remedy)


def open_box(box: Box) -> LocalBox:
    """Return this box for linking. A pool's host is enrolled first, so that a link goes to the pool's hub."""
    ensure_enrolled(box)
    return LocalBox(box)


def enrol_on_demand(box: Box) -> None:
    """Enrol this host for :func:`sotbus.client.session.autostart.start`, which passes its lock as standard input.

    *Errors*: SotbusError, OSError. The error is also left where ``why_no_node`` finds it.
    """
    failure = f"{runtime_folder(os.environ)}/pool/{autostart.FAILURE}"
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the mask is inherited from whoever started this process
    try:
        node, pool = NodeControl(box), read_pool(shared_files, config_folder())
        if pool is None or not autostart.is_in(pool, node.client):
            raise ConfigError(f"{box.declared_host} is not in a login pool", hint="run 'sotbus setup --pool PATTERN'")
        if refused := autostart.barrier(pool, node.client):
            raise SotbusError(refused[0], hint=refused[1])
        if not node.record.node:
            node.record.systemd = pool.systemd
        enrol(node, pool)
    except (SotbusError, OSError) as error:
        with suppress(OSError), open(failure, "w", encoding="utf-8", errors="replace") as file:
            file.write(f"{' '.join(str(error).splitlines())}\n{getattr(error, 'hint', '')}")
        raise
    remove_quietly(failure)
    if stat.S_ISREG(os.fstat(0).st_mode):
        with suppress(OSError):
            os.ftruncate(0, 0)  # an empty lock file means success


def enrol(node: NodeControl, pool: LoginPool, state: str | None = None) -> list[str]:
    """Give this host its config, key, card and running node, or bring them up to date. Return notes for the user.

    :param state: the state folder that the user asked for.

    *Errors*: SotbusError, OSError. Another call completes the work.
    """
    record, host = node.record, node.box.declared_host
    if host != pool.first:
        check_guest(node, pool)
        if record.enrolled or not (record.node or os.path.lexists(loader.host_file(os.environ, host))):
            _copy_config(node, pool, needs_state=not state)
            _copy_variables(node, pool)
    connect(node, pool.first, listen_address(node) if host == pool.first else "")
    plan = SetupPlan()
    node_steps.install(plan, node, pool.agents, state)
    for step in plan.steps:
        step.apply()
    record.pool = pool.stamp
    record.save()
    return plan.notes


def check_guest(node: NodeControl, pool: LoginPool) -> None:
    """Check that this host can be a guest of the pool's first host. *Errors*: ConfigError, OSError."""
    host, folder, hub = node.box.declared_host, node.client.folder, node.config.hub or pool.first
    if hub.lower() != pool.first.lower():
        raise ConfigError(
            f"{host} already has the hub {hub}, so it cannot join the pool of {pool.first}",
            hint=f"remove its links with 'sotbus unlink' on {host}, or leave it out of the pattern",
        )
    if (access := FolderAccess.of(folder, node.box)).on_own_disk and not access.can_file:
        raise late_server(host, pool.first)
    identity = gate.own_identity(folder, node.box)
    if identity and is_fallback(identity) and manager_record.allows(manager_record.read(folder), identity):
        raise ConfigError(
            f"{host} has the machine ID of {pool.first}, and their locks on {folder.root} may not exclude each other",
            hint="give each host its own /etc/machine-id, or use a file system whose locks are shared "
            "(docs/shared-folders.md)",
        )


def _copy_variables(node: NodeControl, pool: LoginPool) -> None:
    """Give this host the variables, such as a proxy, that were saved for the first host's node."""
    values = variables.read(loader.setup_record(os.environ, pool.first))
    if values != variables.read(node.record.path):
        if node.record.node:
            node.stop(recorded=True, to_restart=True)  # a node reads them only when it starts
        variables.write(node.record.path, values)


def _copy_config(node: NodeControl, pool: LoginPool, *, needs_state: bool) -> None:
    """Write this host's config file: the settings in the first host's, and its own that concern only itself."""
    host = node.box.declared_host
    node.merge_stored_config()
    first, path = _host_config(pool.first), loader.host_file(os.environ, host)
    kept = documents.load(path)
    copy = documents.load(first.own_path)
    config_migrations.add_supplement(first, copy)
    kept_plugins = [*kept.get("plugins", ()), *kept.get("extra_plugins", ())]
    transports = _transports({*first.plugins, *kept_plugins}, host)
    for keys in (*HOST_KEYS, *(("plugin", name) for name in transports)):
        documents.discard(copy, keys)
    config = editing.ConfigEdit(copy, documents.load(first.common_path))
    for name in transports:
        config.disable(name)
        if name in kept_plugins:
            config.enable(name)
    for keys in (*HOST_KEYS, *(("plugin", name) for name in transports)):
        if (value := value_at(kept, keys)) is not None:
            config.set(keys, value)
    if "@" not in (inbox := first.human_inbox):  # one inbox, wherever the person logs in next
        config.set(("human", "inbox"), f"{inbox}@{OwnNode.of(first, pool.first).name}")
    if needs_state and not config.get_own(("node", "state")):
        make_folder(state := _choose_state(node, first))
        config.set(("node", "state"), state)
    if not node.box.machine_id:
        config.set(("box", "machine_id"), os.urandom(16).hex())
    node.record.enrolled = True
    node.record.save()
    if copy != kept or not os.path.lexists(path):
        documents.write(path, HEADER.format(source=os.path.basename(first.own_path)) + tomlkit.dumps(copy))
    node.reload()


def _host_config(host: str) -> loader.Config:
    return loader.load(loader.host_file(os.environ, host), host)


def _transports(names: Collection[str], host: str) -> list[str]:
    return list(Plugins.load(sorted(names), lambda _: None).addresses(host))


def _choose_state(node: NodeControl, first: loader.Config) -> str:
    """Choose a state folder beside the path that the first host uses, or else where setup would propose one.

    Its name ends with the host, in case the folder above it is shared after all. An earlier one is kept.
    """
    host, mounts = node.box.declared_host, node.box.mountinfo()
    earlier = node_steps.find_earlier_state(own_user(first, host), host, mounts)
    if first.node_state:
        path = f"{first.node_state.rstrip('/')}-{host}"
        if not network_mount(path, mounts) and (os.path.isdir(path) or not (earlier or why_not_makeable(path))):
            return path
    return earlier or f"{node_steps.propose_state(own_user(first, host), mounts)}-{host}"


def _configured_listen(node: NodeControl) -> str:
    return str(node.config.plugin_tables.get(config_edit.DEFAULT, {}).get("listen", ""))


def listen_address(node: NodeControl) -> str:
    """Return the address on which the first host listens: the configured one, or one with a free port."""
    return _configured_listen(node) or probes.free_listen()


def can_move(listen: str) -> bool:
    """Return whether a node may leave this port for another. One outside the default range was the user's choice."""
    return endpoints.split(listen)[1] - probes.FIRST_PORT in range(probes.PORTS)


def connect(node: NodeControl, first: str, listen: str) -> None:
    """Write this host's key, link settings and card, and trust the other hosts. *Errors*: SotbusError, OSError."""
    with closing(LocalBox(node.box)) as local:
        local.enter_pool(first, listen)
        local.commit()
    node.reload()
    write_card(node)
    trust_members(shared_files, config_folder(), node.box.declared_host)


def write_card(node: NodeControl) -> None:
    """Publish this host's key and address to the other hosts. *Errors*: SotbusError, OSError."""
    host, folder = node.box.declared_host, config_folder()
    own = OwnNode.of(node.config, host)
    role = Role.HUB if node.client.topology.names(host) else Role.GUEST
    key = key_file.load_key_pair(key_path(node.config.node_key_file, folder, host)).public
    address = None
    if role == Role.HUB:
        bound, port = endpoints.split(_configured_listen(node))
        address = endpoints.join(os.uname().nodename if bound in endpoints.ALL_INTERFACES else bound, port)
    card = Peer(
        own.user,
        own.host,
        key,
        role,
        address,
        allow=planning.GRANTS[role],
        same_user=True,
        view=False,
        default_route=role == Role.HUB,
    )
    text = write_peers([card])
    if text != documents.read(card_path(folder, host)):
        documents.write(card_path(folder, host), text)


def prepare_start(box: Box) -> None:
    """Before an enrolled host's node starts, leave a port that another program has taken, and update the card.

    *Errors*: SotbusError, OSError, ValueError.
    """
    node = NodeControl(box)
    if not node.is_recorded or node.pid():
        return
    listen = _configured_listen(node)
    if listen and node.client.topology.names(box.declared_host) and can_move(listen) and _is_taken(listen):
        moved = probes.free_listen(host=endpoints.split(listen)[0])
        node.merge_stored_config()
        editing.edit(node.config, partial(config_edit.add, "", moved))
        node.reload()
    write_card(node)
    trust_members(
        shared_files, config_folder(), box.declared_host
    )  # another host may have replaced a leaked key meanwhile


def _is_taken(listen: str) -> bool:
    try:
        probes.bind(listen).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def dismiss(node: NodeControl, hosts: Collection[str]) -> None:
    """Take hosts out of the pool by editing their files in the shared home. *Errors*: SotbusError, OSError.

    A host that the pool set up loses its setup, and its node then stops by itself. Any other host, and this one, loses
    only its links in the pool. No mail is deleted.
    """
    folder, everyone = config_folder(), members(config_folder())
    names = {}
    for host in everyone:
        with suppress(ConfigError):
            names[host] = card.name if (card := read_card(folder, host)) else ""
    for host in everyone:
        is_here = host == node.box.declared_host
        with closing(LocalBox(node.box if is_here else DefaultBox(host, host, None, None))) as local:
            record = node.record if is_here else local.node.record
            if host in hosts and record.enrolled and not is_here:
                _delete_setup(host, record.unit)
                remove_quietly(open_work_path(node.client.folder, host))
                continue
            if host in hosts:
                if record.enrolled:
                    _stop_following(host, names.values())
                remove_quietly(card_path(folder, host))
                record.pool, record.enrolled = "", False
                record.save()
            local.leave_pool([name for other, name in names.items() if other in hosts or host in hosts])
            local.commit()
    with suppress(OSError):
        os.utime(cards_folder(folder))  # the remaining nodes reload their peers when the folder changes
        os.rmdir(cards_folder(folder))
    node.reload()


def _stop_following(host: str, nodes: Collection[str]) -> None:
    """Make the config that the pool wrote for a host its own: remove the header, and move the inbox to that host."""

    rest = [peer for peer in peers.read(peers.peers_file(config_folder(), host)) if peer.name not in nodes]
    reachable = [KnownNode(peer.user, peer.host, peer.nickname or "") for peer in rest]

    def change(config: editing.ConfigEdit) -> None:
        name, _, node = str(config.get(("human", "inbox")) or "").partition("@")
        if node and not select(node, reachable):
            config.set(("human", "inbox"), name)

    header = re.escape(HEADER).replace(re.escape("{source}"), r"\S+")
    stored = _host_config(host)
    config_migrations.merge(stored)
    if os.path.lexists(stored.own_path):
        documents.write(stored.own_path, re.sub(header, "", documents.read(stored.own_path)))
    editing.edit(stored, change)


def _delete_setup(host: str, unit: str) -> None:
    folder, record = config_folder(), loader.setup_record(os.environ, host)
    if unit:  # that host may know the home folder by another path
        systemd.remove(f"{systemd.units_folder(os.environ)}/{os.path.basename(unit)}")
    trusted, memo = peers.peers_file(folder, host), memo_path(os.environ, host)
    locks = (f"{path}.lock" for path in (trusted, memo))
    of_setup = (record, autostart.stop_marker(record), variables.variables_file(record))
    config = loader.host_file(os.environ, host)
    for path in (*of_setup, config, supplement_of(config), trusted, memo, *locks):
        remove_quietly(path)
    remove_quietly(key_path(None, folder, host))
    remove_quietly(card_path(folder, host))  # last: its node then checks whether the record is gone too
