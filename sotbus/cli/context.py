"""The context of the running command: its machine, its client, and whether it is a ``sotbus comm`` command.

The ``sotbus comm`` commands stand in for sot-comm's shell scripts, such as ``comm-send.sh``.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.cli.watchdog import watchdog
from sotbus.machine.box import Box
from sotbus.plugin.defaults import DefaultBox

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.client.session.client import Client
    from sotbus.errors import NotJoined

is_script = False
"""Whether the running command was called as ``sotbus comm``, whose output follows sot-comm's scripts."""

box: Box | None = None
"""The description of this machine that was passed to ``main``, as tests do. If None, it is detected."""

sent_by: str | None = None
"""The address of the person who typed the ``sotbus on`` that runs this command.

It is empty if the caller was not the person, and None if no other box has sent the command.
"""

umask = 0o077
"""The umask that the process had before the command set its own. A job inherits it."""


def this_box(environ: Mapping[str, str] = os.environ) -> Box:
    return box or DefaultBox.here(environ)


def _not_joined(client: Client) -> NotJoined:
    from sotbus.cli.not_joined import explain

    return explain(client)


def is_person(client: Client) -> bool:
    """Check whether the caller is the person: a command typed at a terminal that has not joined (docs/addressing.md).

    This guards against accidents, and is no security boundary: any process of the user can run ``sotbus human``.
    An agent, a joined terminal and a script without a terminal are ruled out without an import or a request.
    """
    if is_script:
        return False
    if sent_by is not None:
        return bool(sent_by)
    session = client.session
    if session.harness or session.guarded or session.ancestry.job or not session.ancestry.terminal:
        return False
    if not session.ancestry.readable or os.path.lexists(session.own_path):
        return False
    from sotbus.cli.person import is_plain_terminal

    return is_plain_terminal(client)


def open_client(*, new_config: bool = False, lenient: bool = False, environ: Mapping[str, str] = os.environ) -> Client:
    """Build a command's client from the config and the environment.

    Also check who owns the comm folder, which holds the registry and the inboxes.

    The config file comes from ``--config``, or else from the usual search (:func:`sotbus.config.loader.found`).

    :param environ: the caller's environment; a server passes the one for the request that it is handling.
    :param new_config: allow the named config file to be missing, because the command will create it.
    :param lenient: ignore unknown keys in the config, as processes that outlive an upgrade must.

    *Errors*: ConfigError, FolderError, PluginError.
    """
    from sotbus.cli import output

    client = load_client(
        lambda line: output.err(output.shown(line)), new_config=new_config, lenient=lenient, environ=environ
    )
    if not is_script:
        client.not_joined = _not_joined
    client.answers_to = sent_by or ""
    watchdog.bound(client.settings, client.folder.root)
    client.folder.check_owner()
    if os.path.lexists(client.folder.registry_lock):  # checked here, to save importing the registry
        client.registry.lock.free_dead()  # sot-comm promises that any command frees the lock of a dead holder
    return client


def open_caller() -> Client:
    """Build the client of a command that acts as the person if the caller is that. See :func:`open_client`."""
    client = open_client()
    client.as_person = is_person(client)
    return client


def load_client(
    notify: Callable[[str], None],
    *,
    new_config: bool = False,
    lenient: bool = False,
    environ: Mapping[str, str] = os.environ,
) -> Client:
    """Build a client from the config and the environment.

    Unlike :func:`open_client`, this does not access the comm folder, which holds the registry and the inboxes.
    """
    from sotbus.client.session.client import Client as CommClient
    from sotbus.config import loader as configuration
    from sotbus.plugin.assembly import assemble

    here = this_box(environ)
    config = configuration.load_own(environ, here.declared_host, lenient=lenient, may_be_missing=new_config)
    return assemble(here, environ, config, notify, CommClient)
