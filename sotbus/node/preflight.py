"""The conditions for starting a node: one list, used by ``sotbus serve`` and ``sotbus serve --check``.

A check creates and locks nothing. It returns a description for the user, or raises the error with which ``serve``
refuses to start. Things may change after the check, so each startup step still handles its own errors.
"""

from __future__ import annotations

import errno
import os
import shlex
import socket
import stat
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.node import NodeClient
from sotbus.client.session.former_hosts import former_hosts
from sotbus.client.session.relay import has_boxes
from sotbus.config.loader import config_folder
from sotbus.config.peers import BOTH_LINKED
from sotbus.errors import FolderError, RegistryUnreadable, SotbusError
from sotbus.folder.folder import MADE_FOLDERS
from sotbus.folder.lock import declared, gate, manager_record
from sotbus.folder.lock.managers import inbox_lock_manager
from sotbus.folder.settings import ENDPOINT
from sotbus.machine.files import is_there, open_regular
from sotbus.machine.runtime_folder import (
    check_private_folder,
    check_socket_path,
    find_node_sockets,
    is_locked,
    lock_path,
)
from sotbus.node.http.settings import check_http
from sotbus.node.sockets.listener import LOOK_S, check_listener, is_left_over, is_listening
from sotbus.node.sockets.node_lock import NodeRunsError, check_unlocked, folder_lock_paths, read_running
from sotbus.state.config import NEEDED_HOOKS, own_lock, read
from sotbus.state.store import database
from sotbus.state.store.database import StoreError, check_folder, check_unheld
from sotbus.state.store.migrations import MIGRATIONS
from sotbus.wire.kinds import Role
from sotbus.wire.operations import StatusRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.node.sockets.node_lock import RunningNode
    from sotbus.state.config import Setup


WILL_BE_MADE = "(will be created)"


TCP = "tcp://"

ASK_S = 2.0
"""Timeout for asking a running node about its links, in seconds."""


class Severity(StrEnum):
    """The severity of a line of the check's report."""

    NONE = ""
    FAULT = "FAULT"  # the node would not start
    WARNING = "WARNING"  # it would start, but fail to deliver some mail


def comm_folder(setup: Setup) -> str:
    """Check that the comm folder (``~/.sot-comm`` by default) and its subfolders are this user's or can be created.

    Return the folder's path for the check's report, with a note if it does not exist yet.

    *Errors*: FolderError.
    """
    folder = setup.make_client().folder
    folder.check_owner()
    hint = "choose another folder with SOT_COMM_HOME, or comm.home in the config"
    if not _is_folder(folder.root, "the comm folder", hint):
        return f"{folder.root} {WILL_BE_MADE}"
    for name in MADE_FOLDERS:
        path = f"{folder.root}/{name}"
        _is_folder(path, f"the {name} folder", hint)
    if not os.path.lexists(folder.registry) and not _may_write(folder.root):
        raise FolderError(f"cannot create the registry {folder.registry}: its folder is not writable", hint=hint)
    return folder.root


def socket_folders(setup: Setup) -> str:
    """Check that the node's socket can be created in a private folder, and return its path. *Errors*: FolderError."""
    check_socket_path(setup.socket)
    hint = "set node.socket in the config, or set XDG_RUNTIME_DIR to a folder that you own"
    for folder in dict.fromkeys((os.path.dirname(setup.socket), setup.runtime)):
        if os.path.lexists(folder):
            check_private_folder(folder)
            if not _may_write(folder):
                raise FolderError(f"the socket folder {folder} is not writable", hint=hint)
        elif not _may_write(os.path.dirname(folder)):  # the node does not create missing parents
            above = os.path.dirname(folder)
            why = "is not writable" if is_there(above) else "does not exist"
            raise FolderError(f"cannot create the socket folder {folder}: {above} {why}", hint=hint)
    is_left_over(setup.socket)
    return setup.socket


def state(setup: Setup) -> str:
    """Check that the node's state folder and database are usable. Return the folder's path for the check's report.

    An existing folder must be private and writable. A missing folder must be possible to create, and a note that says
    so follows the path. The database need not exist yet.

    *Errors*: StoreError, FolderError.
    """
    folder = os.path.dirname(setup.store)
    hint = "choose another folder with node.state in the config"
    if not _is_folder(folder, "the state folder", hint):
        return f"{folder} {WILL_BE_MADE}"
    check_folder(folder)
    if not _may_write(folder):
        raise StoreError(f"the state folder {folder} is not writable", hint=hint)
    check_store(setup.store)
    return folder


CONDITIONS: Sequence[tuple[str, Callable[[Setup], str]]] = (
    ("folder", comm_folder),
    ("socket", socket_folders),
    ("state", state),
    ("http", lambda setup: check_http(setup.config)),
)
"""The startup checks as (name, function) pairs, in the order in which the node needs them."""


def require(setup: Setup) -> None:
    """Run all startup checks; call this in a worker thread. *Errors*: SotbusError from the first check that fails."""
    for _, condition in CONDITIONS:
        condition(setup)


def socket_unclaimed(setup: Setup) -> None:
    """Check that no other process is serving this node's sockets or its comm folder (``~/.sot-comm`` by default).

    *Errors*: NodeRunsError, which names the node that is already running; FolderError for an unusable lock file.
    """
    client = setup.make_client()
    root = client.folder.root
    check_unlocked(lock_path(setup.socket), f"the socket {setup.socket}", root)
    if os.path.isdir(root):
        own = own_lock(client.folder, client.box)
        for path in (*folder_lock_paths(setup.runtime, root), *([own] if own is not None else [])):
            check_unlocked(path, f"the comm folder {root}", root)
    check_listener(setup.socket)
    if agents := setup.config.node_agent_socket:
        check_socket_path(agents)
        # the node creates those two folders itself
        if (folder := os.path.dirname(agents)) not in (os.path.dirname(setup.socket), setup.runtime):
            check_private_folder(folder)
        is_left_over(agents)
        check_listener(agents)


def store_unclaimed(setup: Setup) -> None:
    """Check that no other process has the store open. *Errors*: StoreHeld, StoreError."""
    check_unheld(setup.store)


CLAIMS: Mapping[str, Callable[[Setup], None]] = {"socket": socket_unclaimed, "state": store_unclaimed}
"""The checks that no other process holds the node's locks, keyed by their names in ``CONDITIONS``.

Only ``sotbus serve --check`` needs them: a real start takes the locks, and gets the same errors that way.
"""


def _is_folder(path: str, what: str, hint: str) -> bool:
    """Return True if the folder exists, or False if it is missing but can be created.

    *Errors*: FolderError if the path is not a folder, or can be neither read nor created.
    """
    try:
        if stat.S_ISDIR(os.stat(path).st_mode):
            return True
        raise FolderError(f"{what} {path} is not a folder", hint=hint)
    except (FileNotFoundError, NotADirectoryError):
        pass
    except OSError as error:
        raise FolderError(f"cannot read {what} {path}: {error.strerror}", hint=hint) from error
    why = why_not_makeable(path)
    if why:
        raise FolderError(f"cannot create {what} {path}: {why}", hint=hint)
    return False


def why_not_makeable(path: str) -> str:
    """Return the reason why a folder and its missing parents cannot be created, or ``""`` if they can.

    That depends on the nearest parent that exists (mkdir(2): ENOTDIR, EACCES, EROFS).
    """
    if os.path.islink(path):
        return f"{path} is a broken symbolic link"
    above = os.path.dirname(path)
    while not os.path.lexists(above) and above != os.path.dirname(above):
        above = os.path.dirname(above)
    try:
        found = os.stat(above)
    except OSError as error:
        return f"{above}: {error.strerror}"
    if not stat.S_ISDIR(found.st_mode):
        return f"{above} is not a folder"
    if _may_write(above):
        return ""
    if os.statvfs(above).f_flag & os.ST_RDONLY:
        return f"{above}: {os.strerror(errno.EROFS)}"
    return f"{above} is not writable by uid {os.geteuid()}"


def _may_write(folder: str) -> bool:
    """Return whether the folder's permissions and mount allow creating files in it (access(2): W_OK and X_OK)."""
    return os.access(folder, os.W_OK | os.X_OK, effective_ids=os.access in os.supports_effective_ids)


def check_store(path: str) -> None:
    """Check an existing store's schema and integrity, without changing it.

    *Errors*: StoreError.
    """
    try:
        # Do this before SQLite opens the file: closing any descriptor drops the process's fcntl(2) locks.
        os.close(open_regular(path, os.O_RDWR))
    except FileNotFoundError:
        return
    except OSError as error:
        raise StoreError(f"cannot open the node's store {path}: {error.strerror or error}") from error
    with database.read_only(path) as connection:
        database.check(connection, path, len(MIGRATIONS), whole=True)


class Line(NamedTuple):
    """One line of the ``serve --check`` report: a check's name, result, severity and suggested fix.

    ``level``, the severity, is ``""`` if the check passed.
    """

    name: str
    text: str
    level: Severity = Severity.NONE
    hint: str = ""


def check(environ: Mapping[str, str], option: str | None) -> Iterator[Line]:
    """Run the checks of ``sotbus serve --check`` in startup order, and yield the lines of the report.

    If the node's configuration cannot be loaded, only that error is reported.

    :param option: the config file of the command line, or None.
    """
    step = ["box"]
    try:
        setup = read(environ, option, step=step.append)
    except SotbusError as error:
        yield Line(step[-1], str(error), Severity.FAULT, error.hint)
    else:
        yield from _checks(setup)


def _checks(setup: Setup) -> Iterator[Line]:
    client = setup.make_client()
    yield Line("node", setup.name)
    yield from _former_hosts(setup, client)
    yield Line("config", setup.config.path or "none (using defaults)")
    yield from _plugins(setup)
    running = _own_node(setup, client)
    yield from _conditions(setup, client, running)
    yield from _peers(setup, client)
    if running is not None:
        yield from _clashes(setup, running.socket)


def _former_hosts(setup: Setup, client: Client) -> Iterator[Line]:
    """Warn about files, such as the key and the peers file, stored under a former host name of this machine."""
    try:
        agents = client.registry.agents()
    except RegistryUnreadable:
        agents = {}
    for host in former_hosts(client.folder, setup.box, config_folder(setup.environ), agents):
        text = f"files under this machine's former name {host} are not used by this node"
        yield Line("host", text, Severity.WARNING, f"run 'sotbus init --rename {shlex.quote(host)}'")


def _plugins(setup: Setup) -> Iterator[Line]:
    names = setup.try_hooks()
    loaded = ", ".join(plugin.name for plugin in setup.plugins.loaded) or "none"
    yield Line("plugins", f"{loaded}; delivery by {', '.join(names)}" if names else loaded)
    for fault in setup.faults.current():
        if fault.method in NEEDED_HOOKS:
            yield Line("plugins", str(fault.error()), Severity.FAULT, fault.hint)
        else:
            yield Line("plugins", fault.text, Severity.WARNING, fault.hint)


def _record(client: Client) -> Line:
    folder, box = client.folder, client.box
    manager = inbox_lock_manager(folder.inboxes, box)
    if manager is None:
        return Line("record", "will be created with the comm folder")
    try:
        record = manager_record.read(folder)
    except OSError as error:
        text = f"cannot read {folder.manager_record}, so every send will fail: {error.strerror or error}"
        return Line(
            "record", text, Severity.WARNING, f"check its permissions with 'ls -l {shlex.quote(folder.manager_record)}'"
        )
    if manager_record.allows(record, manager.identity):
        return Line("record", f"names this box's lock manager, {manager.identity}")
    if client.topology.role_on(manager.identity, box) == Role.GUEST:
        return Line(
            "record", f"names another box's lock manager; this box ({manager.identity}) forwards mail to the hub"
        )
    if record is None or gate.may_replace(folder, box, record):
        return Line("record", f"will be written: {manager.identity}")
    hint = gate.refusal_hint(folder, box, manager.identity, record, client.topology)
    return Line(
        "record", gate.refusal(folder, box, manager.identity, record, Role.HUB, client.topology), Severity.WARNING, hint
    )


def _conditions(setup: Setup, client: Client, running: RunningNode | None) -> Iterator[Line]:
    """Check each startup condition, and that no other process holds the node's locks."""
    named = False  # report a competing node once, not for each lock that it holds
    for name, condition in CONDITIONS:
        try:
            text = condition(setup)
            if name in CLAIMS and running is None and not named:
                CLAIMS[name](setup)
            elif name == "socket":
                text = f"{running.socket if running else text}: in use by the running node ({running})"
            yield Line(name, text)
            if name == "folder":
                if refused := declared.refusal(client.folder.inboxes, client.box):
                    yield Line("locks", refused[0], Severity.WARNING, refused[1])
                yield _record(client)
        except NodeRunsError as error:
            named = True
            yield Line(name, str(error) + _unnamed(error.node), Severity.FAULT, error.hint)
        except SotbusError as error:
            yield Line(name, str(error).removeprefix("FAILED: "), Severity.FAULT, error.hint)
        except OSError as error:
            yield Line(name, f"cannot be checked: {error}", Severity.FAULT)
        if name == "socket" and running is None:
            yield from _listeners(setup)


def _unnamed(node: RunningNode | None) -> str:
    """Return a note that the running node's socket file is missing, to append to an error message.

    Return ``""`` if the file exists or the node is unknown.
    """
    if node is None or os.path.lexists(node.socket):
        return ""
    return f"; its socket {node.socket} is missing and will be recreated within {LOOK_S:g}s"


def _own_node(setup: Setup, client: Client) -> RunningNode | None:
    """Return the node that is already serving this user's comm folder, or None.

    ``serve --check`` does not report that node's locks as faults.
    """
    root = os.path.realpath(client.folder.root)
    for path in (setup.socket, *find_node_sockets(setup.environ, root)):
        running = running_node(path)
        if running is not None and running.comm_home == root:
            return running
    return None


def running_node(path: str) -> RunningNode | None:
    """Return the node that is serving a socket, or None if there is none (a killed node may leave its files)."""
    lock = lock_path(path)
    try:
        return read_running(lock) if is_listening(path) and is_locked(lock) else None
    except OSError:
        return None


def _listeners(setup: Setup) -> Iterator[Line]:
    """Check that the HTTP address, and each plugin's TCP address (its ``listen`` setting), can be bound."""
    if http := setup.config.http_listen:
        host, port = http
        if trouble := _unbindable(f"{TCP}{host}:{port}"):
            text = f"cannot listen on {host} port {port}: {trouble}"
            yield Line("http", text, Severity.FAULT, "change [http] listen in the config")
    for name, settings in setup.plugins.settings.items():
        listen = getattr(settings, "listen", None)
        if not isinstance(listen, str) or not listen.startswith(TCP):
            continue
        trouble = _unbindable(listen)
        if trouble:
            hint = f"run 'ss -ltnp' to see what uses the port, or change listen in [plugin.{name}]"
            text = f"cannot listen on {listen}: {trouble}; the node will keep retrying"
            yield Line("listen", text, Severity.WARNING, hint)
        else:
            yield Line("listen", listen)


def _unbindable(listen: str) -> str:
    """Try to bind ``tcp://ADDRESS:PORT`` and close it again. Return the error message, or ``""`` on success."""
    host, _, port = listen.removeprefix(TCP).rpartition(":")
    host = "0.0.0.0" if host == "*" else host.strip("[]")
    try:
        family, kind, protocol, _, where = socket.getaddrinfo(
            host, int(port), type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST | socket.AI_PASSIVE
        )[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignore connections in TIME_WAIT
            probe.bind(where)
    except ValueError as error:
        return str(error)
    except OSError as error:
        return error.strerror or str(error)
    return ""


def _peers(setup: Setup, client: Client) -> Iterator[Line]:
    links = ", ".join(f"{peer.name} ({peer.role})" for peer in setup.peers)
    yield Line("peers", f"{links or 'none'} (in {setup.peers_path})")
    yield from _misplaced(setup, client)
    why = "" if any(peer.role == Role.HUB for peer in setup.peers) else _needs_hub(client)
    relay = None if has_boxes(peer.role for peer in setup.peers) else NodeClient.relay(setup.environ, "")
    if why and relay is not None:
        try:
            yield Line("peers", f"commands send mail for other boxes to the daemon at unix:{relay.path}")
        except SotbusError as error:
            yield Line("peers", f"${ENDPOINT}: {error}, so {why}", Severity.WARNING, error.hint)
    elif why:
        hub = client.topology.hub or "HUB"
        hint = f"run 'sotbus link {hub}', or the 'sotbus keys trust' command that 'sotbus keys show' prints on the hub"
        yield Line("peers", f"no peer has the role hub, so {why}", Severity.WARNING, hint)


def _misplaced(setup: Setup, client: Client) -> Iterator[Line]:
    """Warn if the peers file lists boxes with the role ``linked``, although another box is configured as the hub.

    The hub is the central box. Only the hub passes mail for unknown handles on to ``linked`` boxes, so they would get
    none from this node.
    """
    topology, host = client.topology, setup.box.declared_host
    linked = [peer.name for peer in setup.peers if peer.role == Role.LINKED]
    if linked and topology.configured and not topology.names(host):
        text = f"this box has linked boxes ({', '.join(linked)}), but the hub is {topology.hub_name}: {BOTH_LINKED}"
        yield Line(
            "peers",
            text,
            Severity.WARNING,
            "run 'sotbus keys trust NAME --role peer', or use --role hub for the hub itself",
        )


def _clashes(setup: Setup, socket_path: str) -> Iterator[Line]:
    """Warn about each link whose two ends have incompatible roles, as reported by the running node."""
    try:
        status = NodeClient({}, setup.box.declared_host, socket=socket_path).call(StatusRequest(), ASK_S).status
    except SotbusError:
        return
    hint = "on one of the two boxes, run 'sotbus keys trust NAME --role ROLE'"
    for link in status.links if status else ():
        if link.clash:
            yield Line("links", f"{link.node}: {link.clash}", Severity.WARNING, hint)


def _needs_hub(client: Client) -> str:
    """Describe what would fail if this node had no link to a hub, the central box that it forwards mail to.

    Return ``""`` if this node needs no hub.
    """
    folder, box, topology = client.folder, client.box, client.topology
    manager = inbox_lock_manager(folder.inboxes, box)
    if manager is None:
        return ""  # its role depends on the folder's mount
    if topology.is_linked_on(manager.identity, box):
        return "mail for sessions on other boxes cannot be forwarded"
    try:
        own = manager_record.allows(manager_record.read(folder), manager.identity)
    except OSError:
        own = False
    if own or topology.role_on(manager.identity, box) != Role.GUEST:
        return ""
    return "every send through this guest's node will fail"
