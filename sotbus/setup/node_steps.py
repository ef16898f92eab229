"""The steps of setup that concern the node: its config, and keeping it running."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from sotbus.comm.folder import remove_quietly
from sotbus.comm.mailbox.state_folder import state_path
from sotbus.comm.session.autostart import stop_marker
from sotbus.config import documents, loader, variables
from sotbus.config.node_name import own_user
from sotbus.errors import ConfigError, PluginError
from sotbus.machine import confinement
from sotbus.machine.mounts import find_mount, of_mount
from sotbus.machine.processes import environ_at_start
from sotbus.node.config import DATABASE
from sotbus.node.store.database import check_folder, make_folder, network_mount, was_last_used_here
from sotbus.plugin.harnesses import is_configured
from sotbus.plugin.manager import Plugins
from sotbus.setup import batch_systems, defaults, drop_ins, launch, node_variables, systemd
from sotbus.setup.control import NodeControl
from sotbus.setup.plan import SetupPlan, SetupStep

USER_FOLDERS = ("/var/lib/sotbus", "/local", "/localhome", "/var/local")
"""Where administrators usually give each user a folder on the local disk."""

STATE_FALLBACK = "/var/tmp"
"""The last resort for the state folder. It survives a reboot (FHS 5.15), but some systems delete its old files."""

LINGER_NOTE = "To keep the node running while you are logged out: loginctl enable-linger"


def install(
    plan: SetupPlan,
    node: NodeControl,
    harnesses: Sequence[str],
    state: str | None,
    *,
    before_start: SetupStep | None = None,
) -> None:
    """Add the steps that configure and start the node. *Errors*: SotbusError.

    :param state: the state folder that the user asked for.
    :param before_start: a step that changes the config further.
    """
    if os.environ.get("SOT_SOCKET"):
        raise ConfigError(
            "SOT_SOCKET names another daemon",
            hint="unset it; to change the node's socket, set node.socket in the config",
        )
    shared = network_mount(loader.config_folder(os.environ), node.box.mountinfo()) is not None
    unit = systemd.unit_path(os.environ) if node.record.systemd else ""
    environ = _node_environ(node)
    keys: dict[str, object] = {}
    if node.config.node_autostart == bool(unit):
        keys["autostart"] = not unit
    if state := _new_state(plan, node, environ, state):
        keys["state"] = state
    plugins = [name for name in harnesses if not is_configured(name, node.config)]
    tables = batch_systems.find(plan, node.config, node.record)
    plugins += [name for name in tables if name not in (*node.config.plugins, *plugins)]
    added = defaults.find_missing(node)
    if keys or added or plugins or any(tables.values()):
        details = [f"node.{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in keys.items()]
        details += defaults.describe(added)
        details += [f'add "{name}" to plugins' for name in plugins]
        details += batch_systems.describe(tables)
        path = _config_path(node, shared)
        copy = f", a new copy of {node.config.path} for this host" if node.config.path not in (None, path) else ""
        configure = partial(_configure, node, shared, keys, added, plugins, tables)
        plan.add("config", f"in {path}{copy}:", configure, details)
    if before_start:
        plan.steps.append(before_start)
    if not unit:
        how = "in the background; hooks and commands restart it when needed"
    else:
        how = f"with {'your own' if systemd.is_foreign(unit) else 'the'} systemd user unit {unit}"
        if unit != node.record.unit:
            plan.notes.append(LINGER_NOTE)
    has_new_settings = drop_ins.add_step(plan, node.record, unit)
    passed = node_variables.describe(node.record, plugin_variables(node))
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
    config = record.node["environ"]["SOTBUS_CONFIG"]

    def stop() -> str:
        node.stop(recorded=True)
        if record.unit:
            systemd.remove(record.unit)
        variables.write(record.path, {})
        return "stopped"

    def restore(document: Any) -> str:
        table = document.get("node", {})
        for key in record.replaced.keys() & table.keys():
            table[key] = record.replaced[key]
            if table[key] is None:
                del table[key]
        if record.added_table and not table:
            document.pop("node", None)
        defaults.undo(document, record)
        batch_systems.undo(document, record)
        for name in record.plugins:
            if name in document.get("plugins", ()) and name not in document.get("plugin", ()):
                document["plugins"].remove(name)
        if record.added_plugin_list and tuple(document.get("plugins", ())) == loader.DEFAULT_PLUGINS:
            del document["plugins"]
        return "restored"

    deletes = record.unit and not systemd.is_foreign(record.unit)
    plan.add("node", f"stop the node, and delete {record.unit}" if deletes else "stop the node", stop)
    undo = partial(documents.edit, config, restore, suffix=".toml")
    plan.add("config", f"remove the settings and plugins that setup added to {config}", undo)
    plan.notes.append(f"Your mail stays in {record.node['environ']['SOT_COMM_HOME']} and {record.node['state']}.")


def restart(node: NodeControl) -> None:
    """Restart the node that ``sotbus setup`` set up, with the config file that is in effect now."""
    node.stop(recorded=True)
    record_config(node)
    node.start()


def record_config(node: NodeControl) -> None:
    """Update setup's saved start command, and any systemd unit, to use the config file that is in effect now.

    The node's other saved environment variables are kept, since this process may run over ssh and lack the user's usual
    ones. Only the variables that plugins need are taken from this process, if it has them.
    """
    node.reload()
    record, renewed = node.record, plugin_variables(node)
    variables.write(record.path, values := node_variables.choose(record, renewed))
    environ = record.node["environ"] | values
    home, state = environ["SOT_COMM_HOME"], record.node["state"]
    record.node = record.node | launch.describe(environ, node.config.path or "", home, state, renewed)
    if not renewed:
        record.node.pop("renewed", None)
    record.save()
    if record.unit:
        systemd.install(record.unit, record.node)


def plugin_variables(node: NodeControl) -> list[str]:
    """Return the names of the environment variables that the configured plugins need in the node."""
    try:
        names = Plugins.load(node.config.plugins, lambda _: None).variables()
    except PluginError:  # the node reports it when it starts
        return []
    return [name for name in dict.fromkeys(names) if name not in launch.FIXED]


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
        wanted = propose_state(own_user(node.config, node.box.declared_host), mounts)
        if os.path.dirname(wanted) == STATE_FALLBACK:
            plan.notes.append(
                f"Your home is on a network mount, so the node keeps its mail in {wanted}. If this system deletes old "
                f"files in {STATE_FALLBACK}, choose another folder: sotbus setup --state DIR"
            )
    if wanted and os.path.lexists(wanted):
        check_folder(wanted)
    return wanted


def _config_path(node: NodeControl, shared: bool) -> str:
    """Return the config file that setup should edit.

    Normally this is the file that is in effect. But if several machines share the home folder and that file is common
    to all of them, return the path of this machine's own config file, so that the others are not affected.
    """
    own = loader.host_file(os.environ, node.box.declared_host)
    way, path = loader.found(os.environ, node.box.declared_host) or (loader.HOST_FILE, own)
    return own if shared and way == loader.COMMON_FILE else path


def _configure(
    node: NodeControl,
    shared: bool,
    keys: Mapping[str, object],
    added: Mapping[str, object],
    plugins: Sequence[str],
    tables: batch_systems.SettingChanges,
) -> str:
    def change(document: Any) -> None:
        for key, value in keys.items():
            if not documents.put(document, ("node", key), value):
                document["node"][key] = value
        defaults.apply(document, added)
        for name in plugins:
            document.setdefault("plugins", list(loader.DEFAULT_PLUGINS)).append(name)
        batch_systems.apply(document, tables)

    if "state" in keys:
        make_folder(str(keys["state"]))
    path = _config_path(node, shared)
    if node.config.path and not os.path.lexists(path):
        documents.write(path, documents.read(node.config.path))
    record, before = node.record, documents.load(path, suffix=".toml")
    table = before.get("node")
    if "autostart" in keys:  # --remove restores only this key. It keeps node.state, because that folder holds mail
        record.replaced.setdefault("autostart", (table or {}).get("autostart"))
    record.added_table |= table is None
    defaults.remember(record, before, added)
    record.plugins = sorted({*record.plugins, *plugins})
    record.added_plugin_list |= bool(plugins) and "plugins" not in node.config.given
    batch_systems.remember(record, tables)
    record.save()
    documents.edit(path, change, suffix=".toml")
    return "updated"


def _run(node: NodeControl, environ: Mapping[str, str], unit: str, has_new_settings: bool) -> str:
    with suppress(OSError):  # without this folder every command would parse the config
        os.makedirs(loader.cache_folder(os.environ), 0o700, exist_ok=True)
    node.reload()
    record, state = node.record, state_path(environ, node.config.node_state)
    values = node_variables.choose(record, renewed := plugin_variables(node))
    wanted = launch.describe(values | dict(environ), node.config.path or "", node.client.folder.root, state, renewed)
    pid = node.pid(recorded=True)
    running = environ_at_start(pid).get(launch.FINGERPRINT) if pid else None
    is_current = running == wanted["environ"][launch.FINGERPRINT] and unit == record.unit
    is_current = is_current and not has_new_settings and values == variables.read(record.path)
    if not is_current:
        node.stop(recorded=True)
    variables.write(record.path, values)
    if record.unit not in ("", unit):
        systemd.remove(record.unit)
    record.node, record.unit = wanted | {"place": confinement.describe(os.getpid())}, unit
    record.save()
    if unit:
        systemd.install(unit, wanted)
    node.start()
    return f"{'up to date' if is_current else 'restarted' if pid else 'started'} (pid {node.pid()})"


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


def _is_durable(path: str, mountinfo: str | None) -> bool:
    """Return whether a path is neither on a network mount nor in memory."""
    kind = of_mount(find_mount(os.path.realpath(path), mountinfo or ""))
    return not (kind.network or kind.volatile)
