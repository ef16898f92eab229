"""The plugin hook specifications. Each hook is a synchronous factory; the object that it returns does the work.

The first three are the bus: a delivery files a message, under a lock manager's lock, and a waker tells the recipient.
:mod:`sotbus.core` uses these objects, and :mod:`sotbus.protocols` says what they must do.

Checks such as ``sotbus serve --check`` call the node's hooks too, so a hook only builds its object.
Hooks and their arguments are stable across releases. Each is documented with an example in ``docs/plugins.md``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import pluggy

if TYPE_CHECKING:  # 'poll' imports this module, and needs none of these classes
    from sotbus.machine.mounts import FileSystem, Mount
    from sotbus.protocols import (
        Addresses,
        BoxFacts,
        Delivery,
        Harness,
        Identity,
        LinkMethod,
        LockManager,
        Scheduler,
        Waker,
    )

PROJECT = "sotbus"

hookspec = pluggy.HookspecMarker(PROJECT)

hookimpl = pluggy.HookimplMarker(PROJECT)
"""Marks a function as a plugin's hook."""


@hookspec
def sotbus_delivery(box: BoxFacts) -> Delivery | None:
    """Return the plugin's :class:`Delivery`, which gets messages to mailboxes, or None.

    It appends to this box's inboxes, as those of ``filesystem`` and ``nfs`` do, or it is a ``LinkDelivery`` around a
    transport to other nodes. A message goes to the first one in the config that reaches its destination.

    Called at node start. A command that appends by itself, such as ``sotbus comm send``, calls it too, with no peers.

    :param box: facts about this box, including the plugin's settings.
    """


@hookspec(firstresult=True)
def sotbus_lock_manager(mount: Mount | None, machine_id: str | None, settings: object) -> LockManager | None:
    """Return a lock manager, which locks inbox files, for this mount; None if the plugin does not support the mount.

    Called by commands and by the node whenever they use the comm folder, so it must be quick and open no connection.
    If no plugin supports the mount, flock(2) is used, and only one machine may append.

    :param mount: the mount of the inbox folder, or None if it is unknown.
    :param machine_id: this machine's ID, or None if it has none.
    :param settings: the plugin's own settings.
    """


@hookspec
def sotbus_wake(box: BoxFacts) -> Waker | None:
    """Return a waker, which notifies idle sessions of mail, or None. Called at node start.

    :param box: facts about this box, including the plugin's settings.
    """


@hookspec
def sotbus_harness() -> Harness | None:
    """Return the plugin's :class:`Harness`, the adapter for an agent program, or None.

    Called at node start, and by commands, which cache the result.
    """


@hookspec
def sotbus_scheduler(settings: object) -> Scheduler | None:
    """Return the plugin's :class:`Scheduler`, the adapter for a batch system, or None.

    Called at node start, and by ``sotbus run``, ``sotbus jobs cancel`` and ``sotbus setup``. It must not fail if
    the batch system is absent.

    :param settings: the plugin's own settings; None if ``sotbus setup`` asks before a required one is set.
    """


@hookspec
def sotbus_settings() -> type | None:
    """Return the type of the plugin's settings, or None. Called when the config is read.

    The type is a frozen dataclass. It is filled from the table ``[plugin.<name>]`` and passed back as ``settings`` or
    ``box.settings``. The hook may be in either of a plugin's two modules. A lock manager should have it in its own
    module, or every command imports the whole plugin to find it.
    """


@hookspec
def sotbus_file_systems() -> Sequence[FileSystem] | None:
    """Return a description of each kind of file system that the plugin supports, such as NFS; or None.

    Called at the start of every command and node. Implement this hook in the module that the plugin names in the
    entry-point group ``sotbus.lock_managers``, so that commands and the node both find it.
    """


@hookspec
def sotbus_addresses(host: str, settings: object) -> Addresses | None:
    """Return a description of the peer address format that the plugin's transport supports, or None.

    Called by the node and by ``sotbus keys``.

    :param host: this machine's host name.
    :param settings: the plugin's own settings.
    """


@hookspec
def sotbus_pairing(settings: object) -> LinkMethod | None:
    """Return the :class:`LinkMethod` with which two nodes are paired for the plugin's transport, or None.

    Called by the node, by ``sotbus keys trust`` and by ``sotbus link --via``.

    :param settings: the plugin's own settings.
    """


@hookspec
def sotbus_environment() -> Sequence[str] | None:
    """Return the names of the environment variables that the plugin needs in the node, or None.

    Called by ``sotbus setup``, ``sotbus link`` and ``sotbus node restart``, which save their current values.
    """


@hookspec
def sotbus_identity(settings: object) -> Identity | None:
    """Return this node's :class:`Identity`, if the plugin derives the node's name from a credential; otherwise None.

    Called at node start, and by commands that show the node's name.

    :param settings: the plugin's own settings.
    """


@hookspec
def sotbus_server_config(box: BoxFacts, server: str, folder: str) -> str | None:
    """Return the text of a config file for the server, such as NATS, through which the plugin connects nodes.

    Return None if the plugin uses no server. Called by ``sotbus config server``, which prints the text.

    :param box: facts about this machine, including the peers that the server must accept.
    :param server: the server to configure, if there are several; ``""`` if the user has not chosen one.
    :param folder: where the server keeps its own credentials; ``""`` for the plugin's default.
    """
