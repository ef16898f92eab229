"""``sotbus init``: creation of the config file, the comm folder and the wrapper scripts."""

from __future__ import annotations

import os
import shlex
import shutil
from argparse import Namespace
from collections.abc import Mapping
from contextlib import suppress

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.parser import Parser
from sotbus.client.session import former_hosts
from sotbus.client.session.client import Client
from sotbus.config import editing
from sotbus.config import loader as configuration
from sotbus.errors import BadRequest, ConfigError, FilingFailed, FolderError
from sotbus.folder.folder import create_file, make_folder, make_folders, remove_quietly, write_whole
from sotbus.folder.lock import declared, gate, manager_record
from sotbus.machine import installation, system
from sotbus.machine.box import host_problem
from sotbus.machine.files import first_line, is_there
from sotbus.machine.text import quoted
from sotbus.package import FOLDER, __version__
from sotbus.plugin.assembly import assemble
from sotbus.plugin.defaults import shared_files
from sotbus.plugin.entry_points import require_installed
from sotbus.wire.kinds import Role

WRAPPED = ("join", "leave", "send", "poll", "unread", "list")
"""Commands that get a ``comm-<command>.sh`` in the comm folder's ``bin/``."""

MARK = "# Written by sotbus init."
STAMP = "sotbus "
"""The prefix of a ``VERSION`` file that sotbus wrote."""

SOTD_PATHS = (".local/share/sot/bin/sotd", ".cargo/bin/sotd", ".local/bin/sotd")
"""Paths in the home folder at which sot-comm 0.6 clients look for ``sotd``, after ``$SOTD_BIN`` and ``$PATH``."""

SHIM_PATH = SOTD_PATHS[-1]
"""Path, within the home folder, of the ``sotd`` replacement script that runs ``sotbus bridge``.

sot-comm's 0.6 clients reach a daemon only by running ``sotd``, and so do its boxes that link to a hub over ssh. Those
search ``SOTD_PATHS`` in that order, before ``$PATH``.
"""

SHIM = """\
#!/bin/sh
{mark}
# Replaces the Ship of Tools command "sotd" for clients that run it to reach their daemon.
case "$1 $2" in
"stdio-bridge "*) shift; exec {sotbus} bridge "$@" ;;
"session-socket-path "*) exec {sotbus} bridge --print socket ;;
"topology relay-endpoint") exec {sotbus} bridge --print relay ;;
"comm "*) exec {sotbus} "$@" ;;
esac
echo "sotd: the sotbus shim supports only stdio-bridge, session-socket-path, topology relay-endpoint and comm" >&2
exit 2
"""


def declare_init(parser: Parser) -> None:
    parser.describe(
        "Create this box's config file, the comm folder with its lock record, and the wrapper scripts (comm-send.sh "
        "and others) in its bin folder. If there is no 'sotd' command, install one in ~/.local/bin, so that sot-comm's "
        "clients and boxes can reach the node.\n\n"
        "If the machine has no /etc/machine-id, an ID is generated and stored in this host's config file. If the "
        "config names another box as the hub, only that box writes the lock record. Existing files are kept, so it "
        "is safe to run this again.",
        "  sotbus init\n  sotbus init --rename OLD     keep the sessions, config and key after a host name change",
    )
    parser.add("--rename", "first migrate this machine's files from its old host name", metavar="OLD")


def run_init(given: Namespace) -> int:
    if given.rename is not None:
        _rename(given.rename)
    return initialise()


def initialise(*, may_claim: bool = True) -> int:
    """Create what is missing, and return the exit status.

    :param may_claim: false if the comm folder is another box's, although the config names no hub yet.
    """
    client = open_client(new_config=True)
    problem = host_problem(client.box.declared_host)
    if problem:
        raise FolderError(
            f"{problem}, so it cannot be used in a file name", hint="set SOT_SELF_HOST to a plain host name"
        )
    # Without a plugin's lock manager, the lock record would be rewritten to name another kind of lock.
    require_installed(configuration.load_own(os.environ, client.box.declared_host, may_be_missing=True).plugins)
    _write_config(client)
    client.ensure()
    output.answer(f"folder   {client.folder.root}")
    if warning := client.folder.tighten():
        output.err(output.shown(warning))
    status = 0
    if may_claim:
        status = _write_record(client)
        write_wrappers(client)
    write_shim(client.environ)
    return status


def _rename(old: str) -> None:
    """Move this machine's files from its former host name, ``old``, to the current one.

    *Errors*: BadRequest if nothing shows that this machine was ever named ``old``; any error from moving the files.
    """
    was_kept = _give_up_kept_name(old)
    old_config = configuration.load_own(os.environ, old)  # the old config might set the comm folder
    has_old_config = old_config.own_path in old_config.paths
    client = open_client()
    if has_old_config:
        client = assemble(client.box, os.environ, old_config, client.notify, Client)
        client.folder.check_owner()
    folder, config_folder = client.folder, configuration.config_folder(os.environ)
    agents = client.registry.agents() if is_there(folder.registry) else {}
    names = former_hosts.other_names(folder, client.box, config_folder, agents)
    if (doubt := names.get(old)) and not was_kept:
        raise BadRequest(f"{doubt.text}; nothing was moved", hint=doubt.hint)
    if old not in names and not was_kept:
        known = [host for host, doubt in names.items() if doubt is None]
        raise BadRequest(
            f"found no record that this machine was named {quoted(old)}; nothing was moved",
            hint=f"former host names: {', '.join(known)}" if known else "",
        )
    if has_old_config:  # first, so that an interrupted run can be repeated
        _rename_hub(old_config, old, client.box.declared_host)
    wait_s = client.settings.lock_wait_s
    for path in former_hosts.move(folder, client.registry, client.box, config_folder, old, wait_s):
        output.answer(f"renamed  {output.shown(path)}")


def _give_up_kept_name(old: str) -> bool:
    """If ``old`` is the host name that setup has kept, keep the current one instead. Return whether it was."""
    current = os.uname().nodename
    kept, new = (name.partition(".")[0].lower() for name in (system.kept_host_name(), current))
    if not kept or kept != old or kept == new:
        return False
    system.keep_host_name(current)
    return True


def _rename_hub(config: configuration.Config, old: str, new: str) -> None:
    """Change ``topology.hub`` in this machine's own config file, if this machine is the hub. *Errors*: ConfigError."""
    if (config.hub or "").lower() == old.lower():
        editing.edit(config, lambda settings: settings.set(("topology", "hub"), new))
        output.answer(f"hub      {new} (was {output.shown(old)}); now run 'sotbus link' for each linked box")


def _write_record(client: Client) -> int:
    """Write ``inbox-lock-manager``, the file that says how inboxes are locked, and return the exit status.

    The file is in the comm folder, which holds the inboxes. Only the machine that owns that folder writes it. On a
    machine that mounts the folder, this writes nothing, and prints a hint if the owner must correct the file.
    """
    folder, box, topology = client.folder, client.box, client.topology
    if refused := declared.refusal(folder.inboxes, box):
        return output.report(ConfigError(refused[0], hint=refused[1]), "FAILED: ")
    try:
        done = gate.establish(folder, box, replace=True, topology=topology)
    except FilingFailed as error:
        return output.report(error, "FAILED: ")
    own = gate.own_identity(folder, box)
    if done != gate.RecordOutcome.LEFT:
        role = topology.described_on(own, box)
        output.answer(f"record   {folder.manager_record} ({done}{'; ' if role else ''}{role})")
        return 0
    hint = may = ""
    try:
        record = manager_record.read(folder)
    except OSError as error:
        remedy = gate.mend(topology, Role.GUEST, "inspect the file")
        hint = f"{folder.manager_record} cannot be read: {error.strerror or error}; {remedy}"
    else:
        if manager_record.allows(record, own):
            may = "; this box can file mail directly"
        elif record and _is_linked_with_hub(client):
            may = ", whose node files this box's mail"
        else:
            hint = gate.guest_reason(folder, own, record, topology, box)
    output.answer(f"record   {folder.manager_record} (managed by {topology.hub_name}{may})")
    if hint:
        output.err(f"hint: {output.shown(hint)}")
    return 0


def _is_linked_with_hub(client: Client) -> bool:
    from sotbus.config import peers

    path = peers.peers_file(configuration.config_folder(os.environ), client.box.declared_host)
    with suppress(ConfigError):  # doctor reports it
        return any(peer.role == Role.HUB for peer in peers.read(path))
    return False


def _write_config(client: Client) -> None:
    """Create a config file if there is none, and generate a machine ID if this machine has none.

    The ID must be unique, so it goes into this host's own file, which no other machine reads.
    """
    host = client.box.declared_host
    config = configuration.load_own(os.environ, host, may_be_missing=True)
    if not client.box.machine_id and config.own_path == config.common_path:
        raise ConfigError(
            f"FAILED: this machine has no machine ID, and its host config file would be {config.own_path}, which other "
            "boxes also read",
            hint="set SOT_SELF_HOST to another name",
        )
    if config.path:
        output.answer(f"config   {config.path} (kept)")
    else:
        path = os.environ.get("SOTBUS_CONFIG") or config.own_path
        text = template("reference.toml")
        if path == config.own_path and client.box.machine_id:
            text += f"\n# This machine's ID, used to find this file after a host name change: {client.box.machine_id}\n"
        _write_new(path, text)
        output.answer(f"config   {path} (written)")
        if os.path.dirname(os.path.abspath(path)) != configuration.config_folder(os.environ):
            config = configuration.load(path)  # this box's own, also if its host name changes, as in a container
    if not client.box.machine_id:
        _save_machine_id(client, config)


def _save_machine_id(client: Client, config: configuration.Config) -> None:
    new_id = os.urandom(16).hex()
    try:
        editing.edit(config, lambda settings: settings.set(("box", "machine_id"), new_id))
    except ConfigError:
        output.err(
            f"hint: this machine has no machine ID, so no mail can be filed here; add this to {config.own_path}:\n"
            f'[box]\nmachine_id = "{new_id}"'
        )
        return
    client.box.machine_id = new_id
    output.answer(f"machine  this machine has no /etc/machine-id; generated {new_id} and saved it in {config.own_path}")


def _write_new(path: str, text: str) -> None:
    """Create a config file without replacing an existing one. *Errors*: ConfigError."""
    try:
        os.makedirs(os.path.dirname(os.path.abspath(path)), 0o700, exist_ok=True)
        write_file(path, text, 0o600, replace=False)
    except OSError as error:
        raise ConfigError(f"FAILED: {path} cannot be written: {error.strerror or error}") from error


def template(name: str) -> str:
    """Read a template from the ``conf/`` folder of the installed package, or else of the source tree.

    *Errors*: FolderError if the file is missing.
    """
    for folder in (f"{FOLDER}/conf", f"{os.path.dirname(FOLDER)}/conf"):
        try:
            with open(f"{folder}/{name}", encoding="utf-8") as file:
                return file.read()
        except FileNotFoundError:
            continue
    raise FolderError(f"FAILED: conf/{name} is missing from this installation of sotbus")


def write_wrappers(client: Client) -> None:
    """Write the scripts ``bin/comm-*.sh``, which run ``sotbus comm``, and a ``VERSION`` file in the comm folder.

    The comm folder is ``~/.sot-comm`` by default. Nothing is written if another program installed such files there. If
    the folder is mounted from another machine, existing files are kept and only missing ones are written.
    """
    folder = client.folder
    guest = gate.determine_role(folder, client.box, client.topology) == Role.GUEST
    theirs = _other_product(folder.bin, folder.root + "/VERSION")
    if theirs:
        output.answer(f"wrappers skipped: {theirs} belongs to another program")
        return
    command = shlex.join([*installation.command(), "comm"])
    files = {
        f"{folder.bin}/comm-{name}.sh": (f'#!/bin/sh\n{MARK}\nexec {command} {name} "$@"\n', 0o755) for name in WRAPPED
    }
    files[f"{folder.root}/VERSION"] = (f"{STAMP}{__version__}\n", 0o644)
    try:
        make_folder(folder.bin)
        for path, (text, mode) in files.items():
            if not (guest and is_there(path)):
                write_file(path, text, mode)
    except OSError as error:
        raise FolderError(f"FAILED: the wrappers in {folder.bin} cannot be written: {error.strerror}") from error
    output.answer(f"wrappers {folder.bin}/comm-{{{','.join(WRAPPED)}}}.sh")


def _other_product(folder: str, version: str) -> str:
    """Return the path of a file that another program, not sotbus, installed; ``""`` if there is none.

    The ``VERSION`` file at the path ``version`` is checked first, then the ``comm-*`` scripts in ``folder``.
    """
    stamp = first_line(version)
    if stamp is not None and not stamp.startswith(STAMP):
        return version
    try:
        names = sorted(os.listdir(folder))
    except OSError:
        return ""
    for name in names:
        if name.startswith("comm-") and not _is_ours(f"{folder}/{name}"):
            return f"{folder}/{name}"
    return ""


def find_scripts(client: Client) -> list[str]:
    """Return the scripts that ``sotbus init`` wrote, except the wrappers in a comm folder of another machine."""
    folder = client.folder
    paths = [os.path.expanduser(f"~/{SHIM_PATH}")]
    if gate.determine_role(folder, client.box, client.topology) != Role.GUEST:
        paths += [f"{folder.bin}/comm-{name}.sh" for name in WRAPPED]
    return list(filter(_is_ours, paths))


def _is_ours(path: str) -> bool:
    """Return whether ``sotbus init`` wrote a script, judging by the marker comment near its start."""
    try:
        return MARK.encode() in shared_files.read_start(path)[:4096]
    except OSError:
        return False


def write_file(path: str, text: str, mode: int, *, replace: bool = True) -> None:
    """Write a small file atomically. With ``replace`` false, fail if it exists.

    *Errors*: OSError; an existing file is then unchanged.
    """
    temp = f"{path}.tmp.{os.getpid()}.{os.urandom(4).hex()}"  # a pid alone is not unique across boxes
    fd = create_file(temp)
    try:
        try:
            os.fchmod(fd, mode)
            write_whole(fd, text.encode("utf-8"))
            system.sync_file(fd)
        finally:
            os.close(fd)
        if replace:
            os.rename(temp, path)
        else:
            os.link(temp, path)
            os.unlink(temp)
    except BaseException:
        remove_quietly(temp)
        raise


def write_shim(environ: Mapping[str, str]) -> None:
    """Write ``~/.local/bin/sotd``, the script through which sot-comm's clients and boxes reach the node.

    Nothing is written if another program's ``sotd`` exists, or if there is no home folder.

    *Errors*: :class:`FolderError`.
    """
    home = os.path.expanduser("~")
    if not os.path.isabs(home):
        return
    path = f"{home}/{SHIM_PATH}"
    named = (environ.get("SOTD_BIN", ""), shutil.which("sotd") or "", *(f"{home}/{path}" for path in SOTD_PATHS))
    theirs = next((sotd for sotd in named if sotd and os.path.lexists(sotd) and not _is_ours(sotd)), "")
    if theirs:
        also = f"; remove {path}, which sotbus installed" if _is_ours(path) else ""
        output.answer(f"sotd     skipped: {output.shown(theirs)} belongs to another program{also}")
        return
    sotbus_command = f"{shlex.quote(installation.python())} -P -m sotbus"
    try:
        make_folders(os.path.dirname(path))
        write_file(path, SHIM.format(mark=MARK, sotbus=sotbus_command), 0o755)
    except OSError as error:
        raise FolderError(f"FAILED: {path} cannot be written: {error.strerror or error}") from error
    output.answer(f"sotd     {path} (lets sot-comm's clients and boxes reach this box's node)")
