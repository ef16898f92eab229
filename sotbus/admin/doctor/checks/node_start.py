"""Checks that a stopped node could start, that a running one is in no sandbox, and that a unit outlives logins."""

from __future__ import annotations

import os
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import closing

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, warning
from sotbus.admin.doctor.place import Place
from sotbus.admin.setup.record import SetupRecord
from sotbus.client.node import SOCKET
from sotbus.client.session import autostart
from sotbus.client.state_folder import find_state_folder
from sotbus.config.loader import config_folder, setup_record
from sotbus.config.pool import read_pool
from sotbus.errors import SotbusError
from sotbus.machine import confinement, system
from sotbus.machine.files import open_regular
from sotbus.machine.processes import pid_namespace
from sotbus.machine.runtime_folder import peer_credentials
from sotbus.node import keeper, systemd
from sotbus.node.preflight import Severity
from sotbus.plugin.defaults import shared_files

PROGRAM_WAIT_S = 10.0

LOG_END_BYTES = 2000

SETUP = "run 'sotbus setup'"
RESTART = "fix the cause, then run 'sotbus node restart'"

CHECKED_ELSEWHERE = ("box", "folder")
"""The parts of ``sotbus serve --check`` that doctor ignores, because its host name and folder checks cover them."""


def obstacle(place: Place, *, is_needed: bool) -> Check | None:
    """Return a fault or warning if something keeps the stopped node from starting, or else None.

    If the default state folder or socket path is unusable, the result is a fault for a box that needs a node or has
    used one. For any other box it is a warning: the usual cause is a home folder on a network mount, and
    ``sotbus setup`` would solve that by choosing another state folder.

    *Errors*: SotbusError.
    """
    # Sotbus does not start the daemon at a socket that the environment names.
    if not system.may_run_node() or place.environ.get(SOCKET):
        return None
    try:
        client = place.client
    except NotChecked:
        return None
    from sotbus.node.preflight import check

    record, config = _record(place), place.config
    launch = record.node if record.node and autostart.serves(record.node, client, config.path or "") else {}
    if launch and (failure := _run([*launch["command"], "--version"], launch["environ"])[1]):
        return fault(f"the node cannot start, because {shlex.join(launch['command'])} fails: {failure}", SETUP)
    if refused := autostart.refusal(client):
        return (fault if is_needed or launch else warning)(f"no node is running: {refused[0]}", refused[1])
    if not record.node and read_pool(shared_files, config_folder(place.environ)):
        return ok("no node is running yet; the first agent on this host of the login pool starts one")
    is_used = is_needed or launch or find_state_folder(client)[1]
    is_default = {"state": not config.node_state, "socket": not (config.node_socket or config.node_agent_socket)}
    found = None
    for line in check(launch["environ"] if launch else place.environ, None):
        if line.level == Severity.FAULT and line.name not in CHECKED_ELSEWHERE:
            remedy = line.hint or "fix this, then run 'sotbus serve --check'"
            if is_used or not is_default.get(line.name):
                return fault(f"the node cannot start: {line.text}", remedy)
            found = found or warning(f"no node is needed, but none could start: {line.text}", remedy)
    return _last_failure(place, record) if launch else found


def misplaced(place: Place) -> Check | None:
    """Return a fault if the running node is inside a sandbox or container that this process is not in."""
    try:
        with closing(place.node_client.connect(PROGRAM_WAIT_S)) as connection:
            pid = peer_credentials(connection.sock).pid
        client = place.client
    except (SotbusError, OSError, NotChecked):
        return None
    theirs = pid_namespace(pid, place.box.proc) if pid else None  # 0: the node is outside this process's namespace
    if theirs not in (None, pid_namespace(os.getpid(), place.box.proc)):
        where = "another PID namespace"
    elif not pid or (record := _record(place)).unit or autostart.wrong_place(record.node, client):
        return None
    else:
        where = confinement.difference(record.node.get("place", {}), confinement.describe(pid))
    if not where:
        return None
    return fault(
        f"running (pid {pid}), but in {where}, so the agents outside it may have no address and not be woken",
        "run 'sotbus node restart' here",
    )


def _last_failure(place: Place, record: SetupRecord) -> Check | None:
    """Return a fault if the node's last run failed. This catches causes that ``serve --check`` cannot detect."""
    if autostart.is_stopped(record.path):
        return None
    if record.unit:
        unit = os.path.basename(record.unit)
        result = _run(["systemctl", "--user", "show", unit, "--property=Result", "--value"], place.environ)[0].strip()
        if result in ("", "success"):
            return None
        return fault(f"{unit} has failed ({result})", f"see 'journalctl --user -u {unit}', {RESTART}")
    from sotbus.machine.runtime_folder import is_locked

    lock, log = autostart.lock_path(record.node), autostart.log_path(record.node)
    if os.path.exists(keeper.given_up_marker(record.node["state"])):
        return fault(
            f"the node keeps being killed or failing, and stays down: it was started again {keeper.MAX_REVIVALS} times "
            f"in {keeper.PERIOD_S // 60} minutes",
            f"see {log}, check this host's limits on memory and processes, {RESTART}",
        )
    if not os.path.isfile(lock) or not os.path.getsize(lock) or is_locked(lock):
        return None
    return fault(f"the node's last start failed: {_last_lines(log) or 'it logged nothing'}", f"see {log}, {RESTART}")


def _last_lines(path: str) -> str:
    """Return the last two lines of a log, which normally hold an error and its hint."""
    try:
        with open(open_regular(path), "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - LOG_END_BYTES))
            return "; ".join(file.read(LOG_END_BYTES).decode(errors="replace").splitlines()[-2:])
    except OSError:
        return ""


def _record(place: Place) -> SetupRecord:
    return SetupRecord.load(setup_record(place.environ, place.box.declared_host))


def linger(place: Place) -> Check:
    """Warn if systemd stops the node's unit when the user logs out."""
    by_hand = f"{os.path.dirname(config_folder(place.environ))}/systemd/user/default.target.wants/{systemd.NAME}"
    unit = os.path.basename(_record(place).unit or (by_hand if os.path.exists(by_hand) else ""))
    if not unit:
        raise NotChecked("the node has no systemd user unit")
    answer, failure = _run(["loginctl", "show-user", str(os.geteuid()), "--property=Linger"], place.environ)
    if failure and "not logged in or lingering" not in failure:
        raise NotChecked(f"cannot ask loginctl: {failure}")
    if answer.strip() == "Linger=yes":
        return ok(f"{unit} keeps running while you are logged out")
    return warning(
        f"linger is off, so {unit} stops when you log out, and does not start at boot", "run: loginctl enable-linger"
    )


def _run(command: Sequence[str], environ: Mapping[str, str]) -> tuple[str, str]:
    """Return a program's output, and the reason if it failed."""
    try:
        done = subprocess.run(
            command,
            env=environ,
            cwd="/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=PROGRAM_WAIT_S,
            check=False,
        )
    except OSError as error:
        return "", error.strerror or str(error)
    except subprocess.TimeoutExpired:
        return "", f"timed out after {PROGRAM_WAIT_S:g}s"
    if not done.returncode:
        return done.stdout, ""
    return "", done.stderr.strip().rpartition("\n")[2] or f"exit status {done.returncode}"
