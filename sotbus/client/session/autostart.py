"""Starting this machine's node on demand, with the command that ``sotbus setup`` recorded (docs/setup.md).

A lock file keeps two processes from starting a node at once. The starting process locks it and passes it to the node as
standard input, so the lock is held without a gap until the node exits.

The same file tracks failed starts. Its size is the number of starts since a node last became ready, and its mtime is
the time of the latest start. Both can be updated on a full disk.
"""

from __future__ import annotations

import fcntl
import os
import time
from typing import TYPE_CHECKING, Any

from sotbus.client.session.session import pin_in
from sotbus.config.loader import pool_path
from sotbus.errors import ConfigError, NeedsNode, SotbusError
from sotbus.folder.folder import SharedFiles, make_folders, refresh_folder
from sotbus.folder.settings import config_pair
from sotbus.machine import NO_NODE, system
from sotbus.machine.files import open_regular, read_to_end
from sotbus.machine.runtime_folder import (
    find_node_sockets,
    find_own_lock_sockets,
    is_locked,
    make_private_folder,
    runtime_folder,
)
from sotbus.machine.runtime_folder import lock_path as socket_lock_path

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.client.node import NodeClient
    from sotbus.client.session.client import Client
    from sotbus.config.pool import LoginPool

RECORD_VERSION = 1
"""The format version of the file in which ``sotbus setup`` records what it did.

A record without a version counts as 0.
"""

RECORD_ENDING = ".setup.json"

RECORD_ERRORS = (SotbusError, OSError, ValueError, LookupError, TypeError, AttributeError)
"""The errors from reading and using a record that may have any content."""

OTHER_SETTINGS = "the node was set up for another config, comm folder or socket"

NOT_YET = ("the node has not started", "if that lasts, run 'sotbus doctor'")

FAILURE, FAILURE_BYTES = "failure", 2000
"""The file in which a failed enrolment leaves its cause and its remedy, on two lines; and how much of it is shown."""

IN_JOB = "a job can send to an agent's @HANDLE, or be started with 'sotbus run --to human' to report its end to you"

START_S = 10.0
"""Seconds after which clients stop waiting for a node that is still starting."""

RETRY_S = (0, 2, 5, 15, 60)
"""The minimum delay between starts, in seconds, indexed by the number of consecutive failed starts."""

UNIT_LOCK, UNIT_GAP_S = "unit.lock", 1.0
"""The file whose mtime is the time at which a command last started the unit, and the seconds until another may."""

POLL_S = 0.05

GRACE_S = 0.25
"""Seconds allowed for a process that has just taken the start lock to update the lock file's mtime."""

LOG_BYTES = 1 << 20
"""The size at which the log is renamed to ``node.log.1``."""

DETACH = 'exec 3<&0; "$@" <&3 3<&- &'
"""A shell script that starts the node in the background and exits, so that the node is not the caller's descendant.

Descriptor 3 preserves standard input, which a plain ``&`` would replace with /dev/null.
"""


def make_node_client(
    client: Client, name: str = "", *, environ: Mapping[str, str] | None = None, starts: bool = True
) -> NodeClient:
    """Return a client for this box's node, which starts the node on demand unless ``starts`` is false.

    :param name: the caller's handle.
    :param environ: the environment that says where the node's socket is; by default the client's.
    """
    from sotbus.client.node import NodeClient

    settings = client.settings
    named = (client.environ.get(name, "") for name in client.box.harnesses.shared_variables())
    node = NodeClient(
        client.environ if environ is None else environ,
        client.box.declared_host,
        socket=settings.node_socket,
        agent_socket=settings.agent_socket,
        comm_home=client.folder.root,
        is_named=client.folder.is_named,
        notify=client.notify,
        name=name,
        conversation=f"@{client.bus_name}" if client.bus_name else next(filter(None, named), ""),
        find_handle=client.saved_handle,
        register=lambda: client.register_caller(client),
        pin="" if client.bus_name else pin_in(client.environ, client.folder, client.box.declared_host),
        start=lambda wait_s: starts and _start_for_request(client, wait_s),
        start_hint=lambda: _hint(client),
        elsewhere=lambda: [*settings.possible_sockets, *_sockets_of_login_session(client)],
        possible_agent_socket=settings.possible_agent_socket,
    )
    return node.as_person(client.answers_to) if client.as_person else node


def _start_for_request(client: Client, wait_s: float) -> bool:
    """Wait up to ``wait_s`` seconds for a restart to stop the old node, then do as :func:`ensure_node`."""
    path = client.settings.setup_record
    deadline = time.monotonic() + wait_s
    while path is not None and _is_restarting(path) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    return ensure_node(client, wait_s)


def _hint(client: Client) -> str:
    try:
        found = refusal(client) if system.may_run_node() else None
    except RECORD_ERRORS:
        found = None
    return "; ".join(found) if found else start_hint(client.settings.setup_record)


def _sockets_of_login_session(client: Client) -> list[str]:
    """Return the sockets of a node in an unusual ``$XDG_RUNTIME_DIR``, for a caller without that variable, as in cron.

    The node names its socket in the comm folder if that is on a local disk, and ``sotbus setup`` records the variable.
    """
    if client.environ.get("XDG_RUNTIME_DIR"):
        return []
    found, record = find_own_lock_sockets(client.folder.state, client.box.declared_host), client.settings.setup_record
    if found or record is None or not os.path.exists(record):
        return found
    try:
        return list(find_node_sockets(read_record(record)["node"]["environ"], client.folder.root))
    except RECORD_ERRORS:
        return []


def ensure_node(client: Client, wait_s: float) -> bool:
    """Start the node unless it is running, and return whether it accepts connections. Never raises.

    Without ``sotbus setup`` and autostart, return False at once, even if a node is running. Otherwise a missing node is
    started, through its systemd unit if it has one, except:

    - after ``sotbus node stop`` or ``systemctl --user stop``;
    - shortly after a failed start;
    - if the caller uses a different config file or comm folder (``~/.sot-comm``) than ``sotbus setup`` did;
    - if the caller is in a sandbox that ``sotbus setup`` was not in, where the node could not see the host's agents.
      That does not apply to a unit.

    A host of a login pool is enrolled first, which also starts its node. Nothing starts there from inside a batch job.

    :param wait_s: how long to wait for a starting node, in seconds. 0 starts it without waiting; the result may
        then be True for a node that is still starting, and for a unit False although the node runs.
    """
    path, deadline = client.settings.setup_record, time.monotonic() + wait_s
    if path is None or client.acts_for or not system.may_run_node():
        return False
    try:
        if pool := _own_pool(client):
            if barrier(pool, client):
                return is_up(client)
            is_running = _enrol_if_due(pool, path, client, wait_s)
            client.settings.reread()
            if is_running:
                return True
    except RECORD_ERRORS:
        pass  # a node that is set up can start without the pool
    config = client.settings.autostart_config or client.settings.config_path
    if config is None or not (client.settings.autostart_config or os.path.exists(path)):
        return False
    try:
        if not (wait_s or client.settings.autostart_config) and _has_lock_file(client):
            return False  # a hook need not load the client: systemd restarts a node that was killed and left that file
        if (not wait_s and _holds_its_lock(client)) or is_up(client):
            return True
        launch = (record := read_record(path))["node"]
        if is_stopped(path) or not serves(launch, client, config):
            return False
        wait_s = max(0.0, deadline - time.monotonic())
        if not client.settings.autostart_config:
            return bool(record.get("unit")) and _start_unit(record["unit"], launch, client, wait_s)
        return not wrong_place(launch, client) and start(launch, client, wait_s)
    except RECORD_ERRORS:
        return False


def _enrol_if_due(pool: LoginPool, record_path: str, client: Client, wait_s: float) -> bool:
    """Enrol this host unless it has the pool's current settings. Return True if it was enrolled and its node runs.

    An enrolment may restart the node, so this waits for its end even if a node answers or is marked as stopped.
    """

    def is_enrolled() -> bool:
        return read_record(record_path).get("pool") == pool.stamp

    return not is_enrolled() and start(enrolment(pool, client), client, wait_s, is_done=is_enrolled)


def _has_lock_file(client: Client) -> bool:
    return any(find_node_sockets(client.environ, client.folder.root))


def _holds_its_lock(client: Client) -> bool:
    """Check whether a node of the comm folder runs or is starting. Unlike :func:`is_up`, this loads no client."""
    sockets = find_node_sockets(client.environ, client.folder.root)
    return any(is_locked(socket_lock_path(path)) for path in sockets)


def _start_unit(unit: str, launch: Mapping[str, Any], client: Client, wait_s: float) -> bool:
    from sotbus.client.session.unit_start import start_unit

    def may_start() -> bool:
        """Allow one start in ``UNIT_GAP_S`` seconds, for all commands together."""
        lock = open_regular(f"{launch['state']}/{UNIT_LOCK}", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            if not _try_lock(lock):
                return False
            last = os.fstat(lock)
            if last.st_size and abs(time.time() - last.st_mtime) < UNIT_GAP_S:
                return False
            os.ftruncate(lock, 1)
            os.utime(lock)
            return not is_stopped(client.settings.setup_record or "")
        finally:
            os.close(lock)

    is_owed = _was_restart_abandoned(client.settings.setup_record or "")
    return start_unit(unit, launch["environ"], lambda: is_up(client), may_start, wait_s, is_owed=is_owed)


def _read_pool(files: SharedFiles, record_path: str) -> LoginPool | None:
    config_folder = os.path.dirname(record_path)
    refresh_folder(config_folder)
    if not os.path.exists(pool_path(config_folder)):
        return None
    from sotbus.config.pool import read_pool  # most boxes are in no pool

    return read_pool(files, config_folder)


def _own_pool(client: Client) -> LoginPool | None:
    """Return the login pool, if the client belongs to one and may enrol its host. *Errors*: ConfigError."""
    path = client.settings.setup_record
    pool = _read_pool(client.folder.files, path) if path and client.settings.may_enrol else None
    return pool if pool and is_in(pool, client) else None


def is_in(pool: LoginPool, client: Client) -> bool:
    """Check that the client's host matches the pool's pattern, and that it uses the pool's config and comm folder."""
    own = (client.settings.setup_record or "").removesuffix(RECORD_ENDING) + ".toml"
    launch = {"environ": pool.node["environ"] | {"SOTBUS_CONFIG": own}}
    return serves(launch, client, client.environ.get("SOTBUS_CONFIG") or own) and pool.admits(client.box.declared_host)


def barrier(pool: LoginPool, client: Client) -> tuple[str, str] | None:
    """Return the cause and the remedy if a process on a pool's host must not start the node, or else None."""
    if sign := pool.job_sign(client.environ):
        return (
            f"this process is part of a batch job ({sign}), and does not start a node there",
            f"run 'sotbus node restart' on {client.box.declared_host} outside the job",
        )
    return wrong_place(pool.node, client)


def enrolment(pool: LoginPool, client: Client) -> dict[str, Any]:
    """Return the launch with which :func:`start` enrols this host in a pool. *Errors*: FolderError.

    Its lock and its log are in the runtime folder, the only one that is known to be local to this host.
    """
    from sotbus.config.pool import HOST_VARIABLES

    make_private_folder(folder := runtime_folder(client.environ))
    return pool.node | {"state": f"{folder}/pool", "arguments": ["setup", "--enrol"], "renewed": HOST_VARIABLES}


def why_no_node(client: Client) -> str:
    """Return why no node runs on this host, followed by "; " and the remedy. Return ``""`` if one runs.

    The text is a lower-case clause without a final period. This starts nothing, and never raises.
    """
    if not system.may_run_node():
        return NO_NODE
    try:
        return "" if is_up(client) else "; ".join(refusal(client) or _not_started(client))
    except RECORD_ERRORS as error:
        return f"the node's setup cannot be read ({error}); run 'sotbus doctor'"


def refusal(client: Client) -> tuple[str, str] | None:
    """Return the cause and the remedy if the caller's host or sandbox keeps it from starting a node, or else None.

    *Errors*: ``RECORD_ERRORS``.
    """
    from sotbus.client.session import node_presence

    path, host = client.settings.setup_record, client.box.declared_host
    if path is None:
        return None
    record, pool = read_record(path), _read_pool(client.folder.files, path)
    if pool and is_in(pool, client):
        return barrier(pool, client) or (None if record.get("pool") == pool.stamp else _failed_enrolment(client))
    if launch := record.get("node"):
        return None if record.get("unit") else wrong_place(launch, client)
    if node_presence.is_contained(client):
        return node_presence.why_out_of_reach(client)
    if pool and not pool.admits(host):
        remedy = IN_JOB if pool.job_sign(client.environ) else outside_remedy(pool, host)
        return f"{host} has no node, because it is not in the login pool '{pool.hosts}'", remedy
    if pool:
        return OTHER_SETTINGS, "run 'sotbus doctor'"
    if others := hosts_set_up(os.path.dirname(path)):
        cause = f"sotbus is set up on {', '.join(others[:3])}, but not on {host}, which shares the home folder"
        return cause, pool_remedy(others[0], host)
    return None


def uses_host_node(client: Client) -> bool:
    """Check whether the caller is in a container whose node runs outside it, and is managed there.

    A restarted container that has a node of its own does not count, although that node last ran in another namespace.
    Nor does a host of a login pool that has yet to enrol again.
    """
    from sotbus.client.session import node_presence

    path = client.settings.setup_record

    def has_own_node() -> bool:
        pool = _read_pool(client.folder.files, path) if path else None
        return bool(path and read_record(path).get("node")) or (pool is not None and is_in(pool, client))

    try:
        return node_presence.is_contained(client) and (is_up(client) or not has_own_node())
    except RECORD_ERRORS:
        return False


def caller_refusal(client: Client) -> tuple[str, str] | None:
    """Return the cause and the remedy if the caller is in a sandbox or job where no node may start, or else None."""
    if pool := _own_pool(client):
        return barrier(pool, client)
    return wrong_place(read_record(client.settings.setup_record or "").get("node", {}), client)


def _failed_enrolment(client: Client) -> tuple[str, str] | None:
    try:
        with open(f"{runtime_folder(client.environ)}/pool/{FAILURE}", encoding="utf-8", errors="replace") as file:
            cause, _, remedy = file.read(FAILURE_BYTES).partition("\n")
    except OSError:
        return None
    return f"{client.box.declared_host} could not join the login pool: {cause}", remedy or "run 'sotbus setup' there"


def _not_started(client: Client) -> tuple[str, str]:
    path = client.settings.setup_record
    config = client.settings.autostart_config or client.settings.config_path
    launch = read_record(path).get("node") if path else None
    if not (path and launch):
        if path and _read_pool(client.folder.files, path):
            return NOT_YET
        return f"sotbus is not set up on {client.box.declared_host}", "run 'sotbus setup'"
    if is_stopped(path):
        return "the node was stopped with 'sotbus node stop'", "run 'sotbus node restart'"
    if config and not serves(launch, client, config):
        return OTHER_SETTINGS, "run 'sotbus doctor'"
    return NOT_YET


def wrong_place(launch: Mapping[str, Any], client: Client) -> tuple[str, str] | None:
    """Return the cause and the remedy if the caller is outside the namespaces that ``sotbus setup`` saw, or else None.

    A record that does not name them allows any.
    """
    from sotbus.machine import confinement

    if not (place := confinement.difference(launch.get("place", {}), confinement.describe(os.getpid()))):
        return None
    return (
        f"this process is in {place} than 'sotbus setup' was, and does not start the node there",
        f"run 'sotbus node restart' on {client.box.declared_host} outside this sandbox or container, or 'sotbus setup' "
        "here if the node belongs here",
    )


def hosts_set_up(config_folder: str) -> list[str]:
    """Return the hosts that have a setup record in a config folder."""
    try:
        names = os.listdir(config_folder)
    except OSError:
        return []
    return sorted(name.removesuffix(RECORD_ENDING) for name in names if name.endswith(RECORD_ENDING))


def outside_remedy(pool: LoginPool, host: str) -> str:
    """Return the advice for a host that does not match a pool's pattern."""
    return f"use a host of the pool, or if {host} is a login host, run: sotbus setup --pool '{pool.hosts},{host}'"


def pool_remedy(first: str, other: str) -> str:
    """Return the advice to give the host ``other`` a node, if ``first`` has one and shares its home folder."""
    stem = first.rstrip("0123456789")
    pattern = f"{stem}*" if stem and other.rstrip("0123456789") == stem else f"{first},{other}"
    command = f"sotbus setup --pool '{pattern}'"
    return f"run 'sotbus setup' on {other}, or for a login pool, on {first} run: {command}"


def read_record(path: str) -> dict[str, Any]:
    """Read the JSON file in which ``sotbus setup`` records what it did. Return ``{}`` if it is missing.

    *Errors*: OSError, ValueError; ConfigError if a newer release wrote it.
    """
    import json

    try:
        with open(path, "rb") as file:
            if os.geteuid() == 0 and os.fstat(file.fileno()).st_uid != 0:
                raise ValueError("it belongs to another user")  # root with a user's HOME must not run that user's node
            record = json.loads(read_to_end(file.fileno(), path))
    except FileNotFoundError:
        return {}
    if not isinstance(record, dict):
        raise ValueError("not a JSON object")
    version = record.get("version", 0)
    if not isinstance(version, int):
        raise ValueError("invalid 'version'")
    if version > RECORD_VERSION:
        raise ConfigError(
            f"{path} was written by a newer sotbus: it has format {version}, and this one reads up to {RECORD_VERSION}",
            hint="upgrade sotbus, or undo the setup with the newer version's 'sotbus setup --remove'",
        )
    return record


def serves(launch: Mapping[str, Any], client: Client, config: str) -> bool:
    """Check whether the node that ``sotbus setup`` configured is the one that this client would connect to.

    Both must use the same config and comm folder, and the client must not set ``$SOT_SOCKET``, except to a
    ``sotd``.
    """
    from sotbus.client.node import is_sotd_socket
    from sotbus.client.served_folder import is_same_folder

    environ = launch["environ"]
    names = map(os.path.realpath, config_pair(config, client.box.declared_host) if config else ())
    return bool(
        os.path.realpath(environ["SOTBUS_CONFIG"]) in names
        and is_same_folder(client.folder.root, environ["SOT_COMM_HOME"])
        and (not (named := client.environ.get("SOT_SOCKET")) or is_sotd_socket(named))
    )


def stop_marker(record_path: str) -> str:
    """Return the path of the marker file that keeps commands from starting the node.

    ``sotbus node stop`` leaves it empty. A command that will start the node again writes :func:`restarter` into it.
    """
    return record_path.removesuffix(".json") + ".stopped"


def restarter() -> str:
    """Identify this process for the stop marker."""
    from sotbus.machine.processes import pid_namespace, start_ticks

    return f"{os.getpid()} {start_ticks(os.getpid())} {pid_namespace(os.getpid())}"


def is_stopped(record_path: str) -> bool:
    """Check whether the user has stopped the node since this machine booted, or a command is restarting it."""
    try:
        is_recent = time.time() - os.stat(stop_marker(record_path)).st_mtime < system.elapsed_s()
    except OSError:
        return False
    return is_recent and not _was_restart_abandoned(record_path)


def _is_restarting(record_path: str) -> bool:
    """Check whether a command is stopping the node in order to start it again."""
    try:
        return os.stat(stop_marker(record_path)).st_size > 0 and is_stopped(record_path)
    except OSError:
        return False


def _was_restart_abandoned(record_path: str) -> bool:
    """Check whether the command that stopped the node in order to restart it has ended without starting it."""
    from sotbus.machine.processes import is_alive, pid_namespace

    try:
        with open(stop_marker(record_path), encoding="ascii") as file:
            pid, start, namespace = file.read(100).split()
        return namespace == str(pid_namespace(os.getpid())) and not is_alive(int(pid), start)
    except (OSError, ValueError):
        return False


def start_hint(record_path: str | None) -> str:
    """Return the hint that tells the user how to start the node."""
    if not system.may_run_node():
        return NO_NODE
    if record_path is None or not os.path.exists(record_path):
        return "run 'sotbus setup' to start the node, or 'sotbus serve' in the foreground"
    stopped = "the node was stopped with 'sotbus node stop'; " if is_stopped(record_path) else ""
    return f"{stopped}run 'sotbus node restart' to start {'it' if stopped else 'the node'}"


def is_up(client: Client) -> bool:
    """Check whether the node accepts connections from agents."""
    try:
        make_node_client(client).connect(0, for_agents=True).close()
    except NeedsNode:
        return False
    return True


def start(
    launch: Mapping[str, Any],
    client: Client,
    wait_s: float,
    *,
    force: bool = False,
    is_done: Callable[[], bool] = lambda: True,
) -> bool:
    """Start the node as ``sotbus setup`` configured it, unless another process is already doing so.

    Return whether the node accepts connections within ``wait_s`` seconds. Nothing is started shortly after a failed
    start, and the wait is cut short if the node has been starting for more than ``START_S`` seconds.

    :param force: start even after a recent failure, and do not cut the wait short.
    :param is_done: whether the started command has done its work. Until then, a running node does not end the wait.

    *Errors*: OSError, for example in an agent's sandbox, where the node's state folder is read-only. That is intended:
    a node should not start in a sandbox.
    """
    began, started = time.monotonic(), False
    make_folders(launch["state"])
    while True:
        lock = open_regular(lock_path(launch), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            is_free = _try_lock(lock)
            last = os.fstat(lock)
            age_s = abs(time.time() - last.st_mtime)
            if is_free:
                failures = 0 if force else min(last.st_size, len(RETRY_S) - 1)
                if started or age_s < RETRY_S[failures] or is_stopped(client.settings.setup_record or ""):
                    return is_up(client)
                os.ftruncate(lock, failures + 1)
                os.utime(lock)
                _spawn(launch, lock, client.environ)
                started = True
            elif age_s > START_S and not force:
                wait_s = min(wait_s, GRACE_S)
        finally:
            os.close(lock)
        if time.monotonic() - began >= wait_s:
            return False
        time.sleep(POLL_S)
        if is_done() and is_up(client):
            return True


def _try_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _spawn(launch: Mapping[str, Any], lock: int, caller: Mapping[str, str]) -> None:
    import subprocess

    path = log_path(launch)
    log = open_log(path)
    try:
        subprocess.run(
            [
                "/bin/sh",
                "-c",
                DETACH,
                "sh",
                *launch["command"],
                *launch.get("arguments", ("serve", "--detached", path)),
            ],
            stdin=lock,
            stdout=subprocess.DEVNULL,
            stderr=log,
            env=launch["environ"] | {name: caller[name] for name in launch.get("renewed", ()) if caller.get(name)},
            cwd="/",
            start_new_session=True,
            check=False,
        )
    finally:
        os.close(log)


def lock_path(launch: Mapping[str, Any]) -> str:
    return f"{launch['state']}/start.lock"


def log_path(launch: Mapping[str, Any]) -> str:
    return f"{launch['state']}/node.log"


def open_log(path: str) -> int:
    """Open the node's log for appending, after rotating it if it is full. *Errors*: OSError."""
    if os.path.exists(path) and os.path.getsize(path) >= LOG_BYTES:
        os.replace(path, f"{path}.1")
    return open_regular(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
