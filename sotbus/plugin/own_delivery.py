"""The filing of mail by a process that is no node, such as ``sotbus comm send``. It calls the same hooks as a node."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.config import loader
from sotbus.config.node_name import own_user
from sotbus.errors import ConfigError
from sotbus.folder.context import Context
from sotbus.folder.mailbox.inbox import Appender, Inbox
from sotbus.plugin.guards import GuardedDelivery
from sotbus.plugin.manager import Plugins
from sotbus.protocols import BoxFacts, Destination, Filing

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.errors import SotbusError
    from sotbus.folder.folder import Folder
    from sotbus.plugin.index import Index

WRITE_S = 8.0
"""Seconds that a plugin's ``deliver`` gets besides the wait for the inbox lock."""


class OwnDelivery:
    """The deliveries of one process. A plugin is loaded only if no earlier one in the config takes the message.

    :param context: the comm folder.
    :param config: has the plugins' tables; without it, their hooks get no settings.
    :param index: has the default plugins, which file a message that no configured plugin takes.
    :param loaders: a function that loads it, for each plugin that may have a delivery, in the config's order.
    """

    def __init__(
        self, context: Context, config: loader.Config | None, index: Index, loaders: Sequence[Callable[[], Plugins]]
    ) -> None:
        self._context = context
        self._config = config
        self._facts = _describe_box(context, config or loader.Config())
        self._index = index
        self._loaders = loaders
        self._deliveries: dict[object, GuardedDelivery | None] = {}

    def file(self, sender: str, to: str, repo: str, text: str, *, broadcast: bool, more: Mapping[str, object]) -> None:
        """Put a message into a handle's inbox, and return once it is on disk. See :class:`Filing` for the parameters.

        *Errors*: SotbusError: not filed, unless ``outcome_unknown``.
        """
        filing = Filing(sender, to, repo, text, broadcast, node=self._facts.name, more=more)
        deadline_s = self._context.settings.inbox_lock_wait_s + WRITE_S
        for load in self._loaders:
            if load not in self._deliveries:
                self._deliveries[load] = self._open(load())
            delivery = self._deliveries[load]
            if delivery is not None and delivery.reaches(Destination(filing.node, to)):
                delivery.deliver_blocking(filing, deadline_s)
                return
        _load_storage_plugins(self._index).appenders(self._facts)[0].file(filing, deadline_s)

    def inbox(self, handle: str) -> Inbox:
        """Return a handle's inbox, for lines that are no new mail. *Errors*: CannotAppend, FilingFailed."""
        return Inbox(self._context.folder, handle, self._context.writer_gate.manager())

    def _open(self, plugins: Plugins) -> GuardedDelivery | None:
        """Return a plugin's delivery, unless that is a link. A plugin that fails is reported and passed over."""
        try:
            if self._config is not None:
                plugins.require_settings(self._config)
        except ConfigError as error:
            plugins.faults(error)
            return None
        deliveries = (delivery for _, delivery in plugins.deliveries(self._facts))
        return next((delivery for delivery in deliveries if isinstance(delivery, GuardedDelivery)), None)


def load_appenders(index: Index, folder: Folder) -> list[Appender]:
    """Return the deliveries of the default plugins, which can append to any mailbox. *Errors*: PluginError."""
    return _load_storage_plugins(index).appenders(BoxFacts(os.uname().nodename, "", None, folder.root))


def _load_storage_plugins(index: Index) -> Plugins:
    plugins = Plugins(_raise)
    for name in loader.STORAGE_PLUGINS:
        plugins.add_installed(name, index.points)
    return plugins


def _raise(error: SotbusError) -> None:
    raise error


def _describe_box(context: Context, config: loader.Config) -> BoxFacts:
    """Build the argument of ``sotbus_delivery``. It has no peers, since only a node has links."""
    host = context.box.declared_host
    config_folder = loader.config_folder(context.environ)
    user = ""
    with suppress(ConfigError):  # only a node needs a valid name
        user = own_user(config, host)
    return BoxFacts(
        host,
        user,
        context.box.machine_id,
        context.folder.root,
        config_folder=config_folder,
        key_file=loader.key_path(config.node_key_file, config_folder, host),
        topology=context.topology,
        lock_managers=context.box.lock_managers,
        context=context,
    )
