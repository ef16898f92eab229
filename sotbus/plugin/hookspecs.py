"""The hooks and nothing else. Each is a synchronous factory; what it returns has the behaviour.

Hooks and their arguments are stable across releases. Each is documented with an example in ``docs/plugins.md``.
"""

from __future__ import annotations

from collections.abc import Sequence

import pluggy

from sotbus.machine.file_systems import FileSystem
from sotbus.machine.mounts import Mount
from sotbus.plugin.protocols import Addresses, BoxFacts, Delivery, Harness, Identity, LockManager, Waker

PROJECT = "sotbus"

hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)


@hookspec
def sotbus_settings() -> type | None:
    """The type of the plugin's own TOML table, or None. Called when the config is read.

    A frozen dataclass; the table is ``[plugin.<name>]``, and its values come back as ``box.settings``.
    """


@hookspec
def sotbus_file_systems() -> Sequence[FileSystem] | None:
    """The kinds of file system that the plugin describes. Called at the start of every command and node.

    It must be in the module that the plugin names in the entry-point group ``sotbus.lock_managers``.
    """


@hookspec(firstresult=True)
def sotbus_lock_manager(mount: Mount | None, machine_id: str | None) -> LockManager | None:
    """How to exclude on this mount, or None: not this plugin's kind of mount. Called when a folder is first used.

    :param mount: the mount that the inbox folder lies on, None where it cannot be read.
    :param machine_id: this machine's id, None where it has none.
    """


@hookspec
def sotbus_addresses(host: str, settings: object) -> Addresses | None:
    """Which addresses of the peers file the plugin's transport dials, or None: none. Called by a node and by ``keys``.

    :param host: this box's host name.
    :param settings: the plugin's own settings.
    """


@hookspec
def sotbus_identity(settings: object) -> Identity | None:
    """This node's identity, which names it, or None. Called when a node starts, and by commands that show its name.

    :param settings: the plugin's own settings.
    """


@hookspec
def sotbus_server_config(box: BoxFacts, server: str, folder: str) -> str | None:
    """The config for the servers that carry the plugin's transport, or None. Called by ``sotbus config server``.

    :param box: the box that asks, with the peers that the servers are to admit.
    :param server: which server it is for; ``""`` if the user has not chosen one.
    :param folder: where the server keeps its own credentials; ``""`` for the plugin's default.
    """


@hookspec
def sotbus_delivery(box: BoxFacts) -> Delivery | None:
    """A way for mail to reach a mailbox, or None. Called once at the start of a node, and by its check.

    :param box: the box that asks, and the plugin's own settings.
    """


@hookspec
def sotbus_wake(box: BoxFacts) -> Waker | None:
    """How an idle session is notified of mail, or None. Called once at the start of a node.

    :param box: the box that asks, and the plugin's own settings.
    """


@hookspec
def sotbus_harness() -> Harness | None:
    """One kind of session, or None. Called at the start of a node, and by commands, which cache the result."""
