"""Construction of a client from the config and the environment, shared by the commands and the Python API."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, TypeVar

from sotbus.client.session.client import Client
from sotbus.config import loader as configuration
from sotbus.folder.settings import Settings, Topology
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.defaults import DefaultFolder

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.errors import SotbusError
    from sotbus.machine.box import Box

AnyClient = TypeVar("AnyClient", bound=Client)


def assemble(
    box: Box,
    environ: Mapping[str, str],
    config: configuration.Config,
    notify: Callable[[str], None],
    kind: Callable[..., AnyClient],
    report: Callable[[SotbusError], None] | None = None,
) -> AnyClient:
    """Build the client that sends and reads mail in the comm folder (``~/.sot-comm``), from config and environment.

    This also registers the harnesses (adapters for agent programs) that the configured plugins provide.

    :param box: the description of this machine. This function sets its lock managers from the plugins, and its machine
        ID from the config if it has none.
    :param notify: receives messages for the user, including the errors of plugins.
    :param kind: the client's class, or a factory that takes the arguments of :class:`Client`.
    :param report: receives the errors of plugins instead of ``notify``.

    *Errors*: ConfigError, FolderError, PluginError.
    """
    if box.machine_id is None:
        box.machine_id = config.machine_id
    box.declare_shared(config.shared_locks)
    report = report or _report_once(notify)
    plugins = Catalog.of(config, environ, box.declared_host, report)
    plugins.report_missing()
    box.lock_managers = plugins.lock_managers()
    box.harnesses.register(plugins.harnesses())
    settings = _settings(box, environ, config)
    folder = DefaultFolder.of(environ, config.comm_home, config.trust_owner)
    topology = Topology.of(environ, config.hub, config.own_folder).at(folder.root, box)

    def peers_path() -> str:
        return configuration.peers_file(configuration.config_folder(environ), box.declared_host)

    def has_others() -> bool:
        return topology.configured or os.path.lexists(peers_path())

    def peer_roles() -> list[str]:
        from sotbus.config import peers

        return [peer.role for peer in peers.read(peers_path())]

    def reread() -> None:
        own = configuration.load_own(environ, box.declared_host, lenient=True)
        if own.path != config.path:
            new = assemble(box, environ, own, notify, Client, report)
            vars(settings).update(vars(new.settings), reread=lambda: None)
            vars(topology).update(vars(new.topology))

    # A program may pass a config file that the environment does not select.
    own = configuration.host_file(environ, box.declared_host)
    settings.may_enrol = config.path is None or config.own_path == own
    settings.config_path, settings.reread, settings.peer_roles = config.path, reread, peer_roles
    client = kind(folder, box, environ, settings=settings, notify=notify, topology=topology, has_others=has_others)
    client.plugins = plugins
    client.register_caller = _register_caller
    return client


def _register_caller(client: Client) -> bool:
    from sotbus.client.session.returning import register_caller  # few commands need it

    return register_caller(client)


def _report_once(notify: Callable[[str], None]) -> Callable[[SotbusError], None]:
    """Return a function that shows each error of a plugin once. One command may call a hook many times."""
    shown: set[str] = set()

    def report(error: SotbusError) -> None:
        if str(error) not in shown:
            shown.add(str(error))
            notify(str(error))

    return report


def _settings(box: Box, environ: Mapping[str, str], config: configuration.Config) -> Settings:
    return Settings.of(
        environ,
        max_text_bytes=config.max_text_bytes,
        lock_wait_s=config.lock_wait_s,
        inbox_lock_wait_s=config.inbox_lock_wait_s,
        inbox_read_wait_s=config.inbox_read_wait_s,
        mount_wait_s=config.mount_wait_s,
        node_socket=config.node_socket,
        agent_socket=config.node_agent_socket,
        node_state=config.node_state,
        terminal=config.spawn_terminal,
        setup_record=configuration.setup_record(environ, box.declared_host),
        autostart_config=config.path if config.node_autostart else None,
        wake_text=config.wake_text,
        wake_budget=config.wake_budget,
        human_inbox=config.human_inbox,
    )
