"""The client through which a Python program accesses the registry of handles and the inboxes.

The program acts either as the session that it runs in, or under a name of its own.

A named program is a separate session: the terminal or agent that started it keeps its own handle.
A command that the program starts keeps that handle too. The node, however, attributes a call to the nearest registered
process, so the command's mail to addresses comes from the program's newest bus.
"""

from __future__ import annotations

import hashlib
import os
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.client.node import RELAY_ENDPOINT, SOCKET
from sotbus.client.served_folder import is_same_folder
from sotbus.client.session.client import Client
from sotbus.client.session.conversation import format_uuid4
from sotbus.client.session.service_mark import is_served_elsewhere
from sotbus.client.session.session import Session, find_project, session_here
from sotbus.config import loader as configuration
from sotbus.errors import FolderError, NotJoined, SotbusError
from sotbus.folder.folder import Folder
from sotbus.folder.registry import handles
from sotbus.machine.box import Box, host_problem
from sotbus.machine.processes import start_ticks
from sotbus.plugin.assembly import assemble
from sotbus.plugin.defaults import DefaultBox, DefaultFolder
from sotbus.plugin.entry_points import PluginSkipped
from sotbus.wire.address import PROGRAM_MARK

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.folder.registry.entry import Entry


class ProgramSession(Session):
    """The session of a Python program that opened the bus under its own name.

    It belongs to this process, and inherits no identity from the environment. Its self file (the file that stores a
    session's handle) is named after the program, so a restarted program finds its handle again. Its ``slot`` (the value
    that identifies a session in the registry) includes the process ID and start time, so two running programs with the
    same name can be told apart. Its ID is the same in every run; see :func:`program_id`.
    """

    __slots__ = ()

    @property
    def slot(self) -> str:
        return f"{os.path.basename(self.own_path)}-{self.process.pid}-{self.process.start}"

    @property
    def pin(self) -> str:
        return ""

    @property
    def guarded(self) -> bool:
        return False

    def is_process_of(self, entry: Entry) -> bool:
        return self.recorded_by(entry)

    def taken_by_another(self, entry: Entry | None) -> bool:
        if entry is not None and is_served_elsewhere(entry, self.host):
            return True
        return super().taken_by_another(entry)


class ProgramClient(Client):
    """A :class:`Client` that can act under its own name, or for a given project.

    :param name: the handle, or None for the session's own.
    :param project: a folder in the project to act for, or None for the working directory's.
    """

    def __init__(
        self, name: str | None, project: str | None, folder: Folder, box: Box, environ: Mapping[str, str], **more: Any
    ) -> None:
        super().__init__(folder, box, environ, **more)
        self._name = name
        self.bus_name = name or ""
        if project is not None:
            self._project = find_project(project)

    @property
    def session(self) -> Session:
        if self._session is None and self._name is not None:
            here = session_here(self.folder, self.box, self.environ, self.project.root)
            path = f"{self.folder.selves}/{self_leaf(self.box.declared_host, self._name)}"
            process = (os.getpid(), start_ticks(os.getpid(), self.box.proc) or "")
            self._session = ProgramSession(path, None, "", process, "", here.ancestry, self.box)
            self._session.program_id = program_id(self.folder, self.box.declared_host, self._name)
        return super().session


def program_id(folder: Folder, host: str, name: str) -> str:
    """Return the session ID of the program with this name on this box.

    It is computed, so that nothing need be kept of a program between its runs. The comm folder's path tells the users
    of one host apart.
    """
    parts = (os.path.realpath(folder.root), host.lower(), name)
    uuid = format_uuid4(hashlib.sha256(ascii(parts).encode()).hexdigest())
    return uuid[:13] + PROGRAM_MARK + uuid[19:]


def self_leaf(host: str, name: str) -> str:
    """Return the name of the file that stores a named program's handle (its self file).

    Underscores are replaced with ``%``. Otherwise sot-comm would take a ``__`` in the file name for a separator, and
    misread the rest as the session's ``workspace_id``.
    """
    return f"{host}.program.{name}".replace("_", "%") + ".txt"


def client_maker(
    *,
    name: str | None,
    comm_home: str | None,
    config: str | None,
    project: str | None,
    notify: Callable[[str], None],
) -> Callable[[], Client]:
    """Return a factory of clients for one session, so that each thread can have its own.

    The name is checked here. The file system is read only by the factory, in the thread that calls it.

    *Errors*: BadHandle. The factory raises ConfigError, FolderError and PluginError.
    """
    if name is not None:
        handles.check(name)
    inherited = dict(os.environ)
    environ = dict(inherited)
    if comm_home is not None:
        environ["SOT_COMM_HOME"] = os.path.abspath(comm_home)

    def report(error: SotbusError) -> None:
        if not isinstance(error, PluginSkipped):  # a program's own venv seldom has the node's plugins
            notify(str(error))

    def make() -> Client:
        box = DefaultBox.here(environ)
        problem = host_problem(box.declared_host)
        if problem:
            raise FolderError(
                f"{problem}, so it cannot be used in a file name", hint="set SOT_SELF_HOST to a plain host name"
            )
        settings = configuration.load_own(environ, box.declared_host, config, lenient=True)
        client = assemble(box, environ, settings, notify, partial(ProgramClient, name, project), report)
        client.not_joined = not_joined
        if comm_home is not None and not _is_selected(client.folder, inherited, settings):
            _set_sockets_aside(client)
        return client

    return make


def not_joined(client: Client) -> NotJoined:
    """Build the error for a call that needs a handle, if the program has none."""
    if client.bus_name:
        return NotJoined(f"this program no longer has the handle @{client.bus_name}", hint="open a new bus")
    return NotJoined(
        "this program is not in a session that has joined, so it has no handle or mailbox; "
        'pass a name, as in open_bus("worker")',
        hint="to act as this terminal or agent instead, run 'sotbus join' first",
    )


def _is_selected(folder: Folder, environ: Mapping[str, str], config: configuration.Config) -> bool:
    """Check whether the environment and the config select this comm folder by themselves."""
    try:
        return is_same_folder(folder.root, DefaultFolder.of(environ, config.comm_home).root)
    except FolderError:
        return False


def _set_sockets_aside(client: Client) -> None:
    """Stop relying on the sockets in the environment and the config, which were set for another comm folder.

    The client's topology stays as it is, so that a guest does not become the folder's hub.
    """
    settings = client.settings
    settings.possible_sockets = [path for path in (client.environ.get(SOCKET), settings.node_socket) if path]
    settings.possible_agent_socket = settings.agent_socket
    settings.node_socket = None
    settings.agent_socket = None
    client.environ = {name: value for name, value in client.environ.items() if name not in (SOCKET, RELAY_ENDPOINT)}
