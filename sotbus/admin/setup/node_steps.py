"""The steps of setup that concern the node: its config, and keeping it running."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from sotbus.admin.setup import batch_systems, config_migrations, drop_ins, inbox_name, node_variables
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan, SetupStep
from sotbus.client.session.autostart import stop_marker
from sotbus.client.state_folder import open_work_path, state_path
from sotbus.config import editing, key_file, loader, peers, variables
from sotbus.config.loader import key_path
from sotbus.config.node_name import own_user
from sotbus.config.schema import DEFAULT_TRANSPORT
from sotbus.errors import ConfigError, PluginError
from sotbus.folder.folder import remove_quietly
from sotbus.machine import confinement
from sotbus.machine.mounts import find_mount
from sotbus.machine.processes import environ_at_start
from sotbus.node import launch, systemd
from sotbus.plugin.defaults import DefaultFolder, file_systems
from sotbus.plugin.entry_points import require_installed
from sotbus.plugin.harnesses import is_configured
from sotbus.plugin.manager import Plugins
from sotbus.state.config import DATABASE
from sotbus.state.store.database import check_folder, make_folder, network_mount, was_last_used_here
from sotbus.wire.label import HUMAN

USER_FOLDERS = ("/var/lib/sotbus", "/local", "/localhome", "/var/local")
"""Where administrators usually give each user a folder on the local disk."""

STATE_FALLBACK = "/var/tmp"
"""The last resort for the state folder. It survives a reboot (FHS 5.15), but some systems delete its old files."""

INBOX = "human.inbox"

LINGER = "/var/lib/systemd/linger"
"""The folder with a file for each user whose units keep running after logout (loginctl(1))."""

LINGER_NOTE = "To keep the node running while you are logged out: loginctl enable-linger"


class _Changes(NamedTuple):
    """The changes to the config: keys of ``[node]``, the schedulers' settings, and plugins to add.

    ``inbox`` is the inbox's new name and ``clusters`` the new list of clusters; each is None if it stays.
    """

    node: Mapping[str, object]
    inbox: str | None
    tables: batch_systems.SettingChanges
    plugins: Sequence[str]
    clusters: Sequence[str] | None

    def settings(self) -> Iterator[tuple[editing.Keys, object, str]]:
        """Yield each key, its new value or None to delete it, and a line that describes the change."""

        def described(*keys: str, value: object) -> tuple[editing.Keys, object, str]:
            name, text = ".".join(keys), json.dumps(value, ensure_ascii=False)
            return keys, value, f"remove {name}" if value is None else f"{name} = {text}"

        yield from (described("node", key, value=value) for key, value in self.node.items())
        if self.inbox:
            yield tuple(INBOX.split(".")), self.inbox, f'{INBOX} = "{self.inbox}"  # your own address; {HUMAN} is taken'
        for name, table in self.tables.items():
            yield from (described("plugin", name, key, value=value) for key, value in table.items())
        if self.clusters is not None:
            yield described(*batch_systems.CLUSTER_KEYS, value=list(self.clusters) or None)


def install(
    plan: SetupPlan,
    node: NodeControl,
    harnesses: Sequence[str],
    state: str | None,
    *,
    clusters: Sequence[str] | None = None,
    before_start: SetupStep | None = None,
) -> None:
    """Add the steps that configure and start the node. *Errors*: SotbusError.

    :param state: the state folder that the user asked for.
    :param clusters: the clusters that the config is to name; None keeps the current ones.
    :param before_start: a step that changes the config further.
    """
    if os.environ.get("SOT_SOCKET"):
        raise ConfigError(
            "SOT_SOCKET names another daemon",
            hint="unset it; to change the node's socket, set node.socket in the config",
        )
    require_installed(node.config.plugins)  # or the running node would be stopped, and none could start
    unit = systemd.unit_path(os.environ) if node.record.systemd else ""
    environ = _node_environ(node)
    keys: dict[str, object] = {}
    if node.config.node_autostart == bool(unit):
        keys["autostart"] = not unit
    if state := _new_state(plan, node, environ, state):
        keys["state"] = state
    plugins = [name for name in harnesses if not is_configured(name, node.config)]
    tables = batch_systems.find(plan, node.config, node.record)
    planned = node.config if clusters is None else batch_systems.with_clusters(node.config, clusters)
    plugins += [
        name for name in dict.fromkeys((*tables, *planned.plugins)) if name not in (*node.config.plugins, *plugins)
    ]
    clusters = None if planned is node.config else planned.clusters
    inbox: str | None = inbox_name.planned(node)
    if inbox == node.config.human_inbox:
        inbox = None
    _plan_merge(plan, node)
    if keys or inbox or plugins or any(tables.values()) or clusters is not None:
        _plan_config(plan, node, _Changes(keys, inbox, tables, plugins, clusters))
    _plan_first_key(plan, node)
    if before_start:
        plan.steps.append(before_start)
    if not unit:
        how = "in the background; hooks and commands restart it when needed"
    else:
        how = f"with {'your own' if systemd.is_foreign(unit) else 'the'} systemd user unit {unit}"
        if unit != node.record.unit:
            plan.notes.append(LINGER_NOTE)
    has_new_settings = drop_ins.add_step(plan, node.record, unit)
    passed = node_variables.describe(node.record, plugin_variables(planned))
    plan.add("node", f"run the node {how}", partial(_run, node, environ, unit, has_new_settings), passed)
    plan.notes += [
        f"Agents use this node only if they are started with {name}={os.environ[name]}"
        for name in ("SOTBUS_CONFIG", "SOT_COMM_HOME")
        if os.environ.get(name)
    ]


def remove(plan: SetupPlan, node: NodeControl) -> None:
    record = node.record
    if not record.node:
        return
    config = loader.load(record.node["environ"]["SOTBUS_CONFIG"], node.box.declared_host, may_be_missing=True)

    def stop() -> str:
        node.stop(recorded=True)
        if record.unit:
            systemd.remove(record.unit)
        variables.write(record.path, {})
        remove_quietly(open_work_path(DefaultFolder(record.node["environ"]["SOT_COMM_HOME"]), node.box.declared_host))
        return "stopped"

    def withdraw(settings: editing.ConfigEdit) -> None:
        for key, before in record.replaced.items():
            if before is None:
                settings.discard(("node", key), keep_table=True)
            elif settings.get_own(("node", key)) is not None:
                settings.set(("node", key), before)
        for key, value in record.defaults.items():
            settings.withdraw(tuple(key.split(".")), value, keep_table=True)
        batch_systems.undo(settings, record)
        for table in (*record.default_tables, *(["node"] if record.added_table else [])):
            settings.withdraw((table,), {})
        for name in record.plugins:
            settings.disable(name)

    def restore() -> str:
        config_migrations.merge(config)
        editing.edit(config, withdraw)
        return "restored"

    deletes = record.unit and not systemd.is_foreign(record.unit)
    plan.add("node", f"stop the node, and delete {record.unit}" if deletes else "stop the node", stop)
    plan.add("config", f"remove the settings and plugins that setup added to {config.own_path}", restore)
    plan.notes.append(f"Your mail stays in {record.node['environ']['SOT_COMM_HOME']} and {record.node['state']}.")


def restart(node: NodeControl) -> None:
    """Restart the node that ``sotbus setup`` set up, with the config file that is in effect now."""
    node.stop(recorded=True, to_restart=True)
    record_config(node)
    node.start()


def is_current(node: NodeControl) -> bool:
    """Return whether the node that ``sotbus setup`` set up runs with the code and the config that are in effect now."""
    node.reload()
    pid, saved = node.pid(recorded=True), node.record.node
    environ, renewed = saved["environ"], plugin_variables(node.config)
    wanted = launch.describe(environ, node.config, environ["SOT_COMM_HOME"], saved["state"], renewed)
    return bool(pid and environ_at_start(pid).get(launch.FINGERPRINT) == wanted["environ"][launch.FINGERPRINT])


def stops_at_logout(node: NodeControl) -> bool:
    """Check whether a node that is set up runs as a unit which systemd stops at the user's last logout."""
    user = node.record.node["environ"].get("USER", "")
    return bool(node.record.unit) and not os.path.isfile(f"{LINGER}/{user}")


def record_config(node: NodeControl) -> None:
    """Update setup's saved start command, and any systemd unit, to use the config file that is in effect now.

    The node's other saved environment variables are kept, since this process may run over ssh and lack the user's usual
    ones. Only the variables that plugins need are taken from this process, if it has them.
    """
    node.reload()
    record, renewed = node.record, plugin_variables(node.config)
    variables.write(record.path, values := node_variables.choose(record, renewed))
    environ = record.node["environ"] | values
    home, state = environ["SOT_COMM_HOME"], record.node["state"]
    record.node = record.node | launch.describe(environ, node.config, home, state, renewed)
    if not renewed:
        record.node.pop("renewed", None)
    record.save()
    if record.unit:
        systemd.install(record.unit, record.node)


def plugin_variables(config: loader.Config) -> list[str]:
    """Return the names of the environment variables that the configured plugins need in the node."""
    try:
        names = Plugins.load(config.plugins, lambda _: None).node_variables(config)
    except PluginError:  # the node reports it when it starts
        return []
    return [name for name in names if name not in launch.FIXED]


def forget(node: NodeControl) -> None:
    """Stop a node that :func:`install` has just set up, and delete its systemd unit and the record of the setup."""
    node.stop(recorded=True)
    if node.record.unit:
        systemd.remove(node.record.unit)
    variables.write(node.record.path, {})
    remove_quietly(node.record.path)
    remove_quietly(stop_marker(node.record.path))


def _node_environ(node: NodeControl) -> dict[str, str]:
    """Return this process's environment, but with the ``XDG_STATE_HOME`` that the node has used so far.

    The node stores its mail under that folder. If running setup again changed the variable, the node would no longer
    find the mail.
    """
    pid = node.pid(recorded=True)
    before = node.record.node.get("environ") or (environ_at_start(pid) if pid else None) or os.environ
    return {**os.environ, "XDG_STATE_HOME": before.get("XDG_STATE_HOME", "")}


def _new_state(plan: SetupPlan, node: NodeControl, environ: Mapping[str, str], wanted: str | None) -> str | None:
    """Return the state folder to write to the config as ``node.state``, or None to leave that setting unchanged."""
    mounts, current = node.box.mountinfo(), state_path(environ, node.config.node_state)
    if wanted:
        wanted = state_path(environ, wanted)
        if not _is_durable(wanted, mounts):
            raise ConfigError(f"{wanted} is on a network mount or in memory", hint="choose a folder on a local disk")
        if os.path.exists(f"{current}/{DATABASE}") and not os.path.exists(f"{wanted}/{DATABASE}"):
            raise ConfigError(
                f"the node has mail in {current}",
                hint=f"run 'sotbus node stop', move that folder to {wanted}, and try again",
            )
    elif not node.config.node_state and network_mount(current, mounts) and was_last_used_here(current):
        plan.notes.append(
            f"The node's mail stays in {current}, which is on a network mount. To move it to a local disk: run 'sotbus "
            "node stop', move that folder to DIR, and run 'sotbus setup --state DIR'."
        )
    elif not node.config.node_state and network_mount(current, mounts):
        user, host = own_user(node.config, node.box.declared_host), node.box.declared_host
        wanted = find_earlier_state(user, host, mounts) or propose_state(user, mounts)
        if os.path.dirname(wanted) == STATE_FALLBACK:
            plan.notes.append(
                f"Your home is on a network mount, so the node keeps its mail in {wanted}. If anything but "
                f"systemd-tmpfiles deletes old files in {STATE_FALLBACK}, choose another folder: "
                "sotbus setup --state DIR"
            )
    if wanted and os.path.lexists(wanted):
        check_folder(wanted)
    return wanted


def _plan_merge(plan: SetupPlan, node: NodeControl) -> None:
    """Add the step that brings stored config files into today's form, if they need it."""

    def merge() -> str:
        node.merge_stored_config()
        return "merged"

    if lines := config_migrations.describe(node.config):
        plan.add("config", lines[0], merge, lines[1:])


def _plan_config(plan: SetupPlan, node: NodeControl, changes: _Changes) -> None:
    """Add the step that changes this host's config file."""
    lines = [line for _, _, line in changes.settings()]
    lines += [f'enable the plugin "{name}"' for name in changes.plugins]
    plan.add("config", f"in {node.config.own_path}:", partial(_configure, node, changes), lines)


def _configure(node: NodeControl, changes: _Changes) -> str:
    def change(config: editing.ConfigEdit) -> None:
        # --remove restores only this key of [node]. It keeps node.state, because that folder holds mail.
        if "autostart" in changes.node:
            record.replaced.setdefault("autostart", config.get_own(("node", "autostart")))
            record.added_table |= config.get_own(("node",)) is None
        record.save()
        for keys, value, _ in changes.settings():
            if value is None:
                config.discard(keys)
            else:
                config.set(keys, value)
        for name in changes.plugins:
            config.enable(name)

    if "state" in changes.node:
        make_folder(str(changes.node["state"]))
    record = node.record
    if changes.inbox:
        record.defaults[INBOX] = changes.inbox
    record.plugins = sorted({*record.plugins, *changes.plugins})
    batch_systems.remember(record, changes.tables)
    if changes.clusters is not None:
        record.clusters = [
            name for name in changes.clusters if name in record.clusters or name not in node.config.clusters
        ]
    editing.edit(node.config, change)
    return "updated"


def _plan_first_key(plan: SetupPlan, node: NodeControl) -> None:
    """Add the step that creates a key pair, if the node cannot listen without one.

    A node with peers gets none: its key was probably lost, and they would refuse a new one.
    """
    folder = loader.config_folder(os.environ)
    host = node.box.declared_host
    path = key_path(node.config.node_key_file, folder, host)
    settings = node.config.plugin_tables.get(DEFAULT_TRANSPORT, {})
    listens = DEFAULT_TRANSPORT in node.config.plugins and "listen" in settings
    if not listens or os.path.lexists(path) or peers.read(peers.peers_file(folder, host)):
        return

    def create() -> str:
        key_file.create(path, key_file.KeyPair.new)
        plan.notes.append("To let another box connect to this node, run 'sotbus link HOST'.")
        return "created"

    plan.add("key", f"create the node's key pair in {path}", create)


def _run(node: NodeControl, environ: Mapping[str, str], unit: str, has_new_settings: bool) -> str:
    with suppress(OSError):  # without this folder every hook would load the plugins
        os.makedirs(loader.cache_folder(os.environ), 0o700, exist_ok=True)
    node.reload()
    record, state = node.record, state_path(environ, node.config.node_state)
    values = node_variables.choose(record, renewed := plugin_variables(node.config))
    wanted = launch.describe(values | dict(environ), node.config, node.client.folder.root, state, renewed)
    pid = node.pid(recorded=True)
    running = environ_at_start(pid).get(launch.FINGERPRINT) if pid else None
    is_same = running == wanted["environ"][launch.FINGERPRINT] and unit == record.unit
    is_same = is_same and not has_new_settings and values == variables.read(record.path)
    is_same = is_same and not node.listen_failure()  # its next attempt may be far off
    if not is_same:
        node.stop(recorded=True, to_restart=True)
    variables.write(record.path, values)
    if record.unit not in ("", unit):
        systemd.remove(record.unit)
    record.node, record.unit = wanted | {"place": confinement.describe(os.getpid())}, unit
    record.save()
    if unit:
        systemd.install(unit, wanted)
    node.start()
    if is_same:
        node.apply_rights()
    return f"{'up to date' if is_same else 'restarted' if pid else 'started'} (pid {node.pid()})"


def propose_state(user: str, mountinfo: str | None) -> str:
    """Choose a state folder on a local disk. *Errors*: ConfigError if there is none."""
    uid = os.geteuid()
    own = [path for base in USER_FOLDERS if os.path.isdir(path := f"{base}/{user}") and os.stat(path).st_uid == uid]
    for path in (*(f"{folder}/sotbus-state" for folder in own), f"{STATE_FALLBACK}/sotbus-state-{uid}"):
        if os.access(os.path.dirname(path), os.W_OK) and _is_durable(path, mountinfo) and not os.path.islink(path):
            return path
    raise ConfigError(
        "the home folder is on a network mount, and no local folder is available for the node's state",
        hint="run 'sotbus setup --state DIR' with a folder on a local disk",
    )


def find_earlier_state(user: str, host: str, mountinfo: str | None) -> str:
    """Return the state folder that was proposed for this host before its config was deleted, or ``""``.

    A login pool adds the host to the name, and deletes the config when the host leaves, as when the hub is moved.
    """
    with suppress(ConfigError):
        plain = propose_state(user, mountinfo)
        for path in (f"{plain}-{host}", plain):
            if was_last_used_here(path) and os.stat(path).st_uid == os.geteuid():
                return path
    return ""


def _is_durable(path: str, mountinfo: str | None) -> bool:
    """Return whether a path is neither on a network mount nor in memory."""
    kind = file_systems.of_mount(find_mount(os.path.realpath(path), mountinfo or ""))
    return not (kind.network or kind.volatile)
