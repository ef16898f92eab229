"""``sotbus config``: validate the file, show every setting and its source, print which file is read."""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from sotbus.cli import layout, output
from sotbus.cli.context import this_box
from sotbus.client.session.autostart import hosts_set_up
from sotbus.config import loader as configuration
from sotbus.config.key import OWN
from sotbus.config.schema import FORMER_NAMES, PLUGIN
from sotbus.config.table import Problem, is_secret, quoted, shown
from sotbus.errors import EX_FAILED, ConfigError, FolderError, PluginError, SotbusError
from sotbus.folder.settings import ENDPOINT, WAIT_VARIABLES, Topology, config_pair, seconds
from sotbus.machine import installation, system
from sotbus.plugin.defaults import DefaultFolder, harnesses
from sotbus.plugin.entry_points import skipped_among

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Collection, Iterator, Mapping

    from sotbus.cli.parser import Parser
    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.machine.box import Box
    from sotbus.plugin.manager import Plugins

HIDDEN = "(not shown)"
"""The text shown instead of a config value if the key's name suggests that it is a secret."""

_PASSWORD = re.compile(r"(://[^/@:\s]*):[^/@\s]*@")
"""The password of a URL (RFC 3986, 3.2.1)."""

VARIABLES = {
    "session.self_file": "SOT_COMM_SELF_FILE",
    "session.row": "SOT_WORKSPACE_ID",
    "session.name": "SOT_COMM_NAME",
    "session.expertise": "SOT_COMM_EXPERTISE",
    "hub.endpoint": ENDPOINT,
}
"""The environment variable of each setting that has no config key."""

EXTRAS = {"apprise": "notify"}
"""The extra that a bundled plugin needs, if it is not named after the plugin."""


class SettingSource(StrEnum):
    """The origin of a setting's value."""

    FILE = "file"
    ENVIRONMENT = "environment"
    MACHINE = "machine"  # the system itself
    DEFAULT = "default"


@dataclass
class SettingRow:
    """One setting as ``config show`` prints it.

    :param where: the file's path, the variable's name, the system's source (such as /etc/machine-id), or ``""``.
    :param note: an extra remark, such as which source was overridden, or ``""``.
    """

    setting: str
    value: object
    source: SettingSource
    where: str = ""
    line: int | None = None
    note: str = ""

    def as_json(self) -> dict[str, object]:
        """Return the row for ``--json``. Fields that do not apply to its source are null."""
        return {
            "setting": self.setting,
            "value": self.value,
            "source": self.source,
            "file": self.where if self.source == SettingSource.FILE else None,
            "line": self.line,
            "variable": self.where if self.source == SettingSource.ENVIRONMENT else None,
            "note": self.note or None,
        }

    def origin(self) -> str:
        """Describe where the value comes from."""
        if self.source == SettingSource.FILE:
            return self.where if self.line is None else f"{self.where}:{self.line}"
        if self.source == SettingSource.ENVIRONMENT:
            return f"environment variable {self.where}"
        return self.where if self.source == SettingSource.MACHINE else SettingSource.DEFAULT


def declare_config(parser: Parser) -> None:
    parser.describe(
        "Validate the config file, show the effective settings, or show which file is used.",
        "  sotbus config check                    report every error with its line number\n"
        "  sotbus config check conf/*.toml        check other files\n"
        "  sotbus config show                     show each setting's value and source\n"
        "  sotbus config show --json | jq .config\n"
        "  sotbus config path --all               show the search path\n"
        "  sotbus config server > nats.conf       write a NATS server config for this node and its peers\n\n"
        "exit status: 0 success, 1 invalid or unreadable file, 2 usage error",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="{check,show,path,server}")
    check = actions.add_parser(
        "check",
        allow_abbrev=True,
        help="validate the config files; files that they refer to are not read",
    )
    check.add("file", "the files to validate (default: the config file in use)", "file", nargs="*", default=())
    show = actions.add_parser(
        "show", allow_abbrev=True, help="show each setting's value and source; secrets are hidden"
    )
    path = actions.add_parser("path", allow_abbrev=True, help="print the path of the config file in use")
    path.flag("--all", "print every path that is searched, in order")
    for action, form in ((check, "one JSON array"), (show, "one JSON object"), (path, "one JSON array")):
        action.flag("--json", f"print {form}")
    server = actions.add_parser("server", help="print the server config for a transport, such as NATS")
    server.describe(
        "Print a config for nats-server that admits this node and its peers, and restricts each to its own subjects.",
        "  sotbus config server > nats.conf\n"
        "  sotbus config server --folder . --server nats2:4223 desk.peers.toml lab.peers.toml\n\n"
        "Check the exit status before you install the output: a server with an empty config admits any client.",
    )
    server.add(
        "file", "the peers files that list the nodes to admit (default: this box's)", "file", nargs="*", default=()
    )
    server.add(
        "--server", "the server to configure, if the servers use different ports", metavar="HOST:PORT", default=""
    )
    server.add(
        "--folder", "the folder of the server's certificate files (default: /etc/nats)", metavar="DIR", default=""
    )


def run_config(given: Namespace) -> int:
    here = this_box()
    run = {"check": _check, "show": _show, "path": _path, "server": _server}[given.action]
    return run(given, here)


def _check(given: Namespace, here: Box) -> int:
    """Validate configs, each with its pair of files. Print each problem on standard error, or ``FILE: ok``."""
    results: list[dict[str, object]] = []
    for named in given.file or [given.config or os.environ.get("SOTBUS_CONFIG")]:
        path = named or configuration.host_file(os.environ, here.declared_host)
        try:
            found, problems, ignored = _problems(path, _find_host(path, here), may_be_missing=not named)
        except configuration.UnreadableConfig as error:
            found, problems, ignored = [error.path], [Problem(error.path, None, error.problem)], []
        if not (found or given.json):
            output.out("no config file: ok, using the defaults")
        for file in found:
            own, unknown = (
                [problem for problem in kind if (problem.file if problem.file in found else found[0]) == file]
                for kind in (problems, ignored)
            )
            if all(result["file"] != file for result in results):
                results.append({"file": file, "ok": not own, "problems": _as_json(own), "ignored": _as_json(unknown)})
                if not given.json:
                    _print_result(file, own, unknown)
    if given.json:
        output.out(json.dumps(results))
    return 0 if all(result["ok"] for result in results) else EX_FAILED


def _find_host(path: str, here: Box) -> str:
    """Return the host that reads a config file: another one of this home if it has the file's name, or this one."""
    folder, leaf = os.path.split(os.path.abspath(path))
    host = leaf.removesuffix(".toml")
    return host if host in hosts_set_up(folder) else here.declared_host


def _as_json(problems: list[Problem]) -> list[dict[str, object]]:
    return [{"line": problem.line, "text": problem.text} for problem in problems]


def _print_result(file: str, problems: list[Problem], ignored: list[Problem]) -> None:
    for problem in problems:
        output.err(output.shown(str(problem)))
    for problem in ignored:
        output.err(f"warning: ignored: {output.shown(str(problem))}")
    if not problems:
        output.out(f"{output.shown(file)}: ok")


def _server(given: Namespace, here: Box) -> int:
    """Print the config of a message server, such as NATS, for this node and its peers.

    The peers are read from the files on the command line, or by default from this box's peers file.

    *Errors*: SotbusError.
    """
    from sotbus.state.config import read

    setup = read(os.environ, given.config)
    peers: list[Peer] = []
    for file in given.file:
        if not os.path.exists(file):
            raise ConfigError(f"{file}: no such peers file")
        peers += setup.own.read_peers(file, setup.plugins)
    box = setup.facts(tuple(peers) if given.file else None)
    configs = setup.plugins.server_configs(box, given.server, given.folder)
    if not configs:
        hint = f'for NATS, add "nats" to extra_plugins, and [plugin.nats], in {setup.config.own_path}'
        raise ConfigError("no loaded plugin uses a server", hint=hint)
    for line in "\n".join(configs).splitlines():
        output.out(line)
    return 0


def _problems(path: str, host: str, *, may_be_missing: bool) -> tuple[list[str], list[Problem], list[Problem]]:
    """Return the files of a config, all problems of it and its plugins, and its ignored keys.

    *Errors*: UnreadableConfig.
    """
    from sotbus.plugin.manager import Plugins

    config, problems = configuration.read(path, host, may_be_missing=may_be_missing)

    def report(error: SotbusError, plugin: str = "") -> None:
        text = f"{error}; {error.hint}" if error.hint else str(error)
        problems.append(Problem(*config.locate_plugin(plugin), text))

    plugins = Plugins(report)
    for name in config.plugins:
        try:
            plugins.add_installed(name)
        except PluginError as error:
            report(error, name)
    for found in plugins.read_settings(config).values():
        problems += found
    problems += _missing_extras(config, plugins)
    ignored = [*config.ignored, *plugins.ignored]
    return config.paths, sorted(problems, key=Problem.position), sorted(ignored, key=Problem.position)


def _missing_extras(config: Config, plugins: Plugins) -> Iterator[Problem]:
    """Yield a problem for each optional dependency (extra) that the config needs but that is not installed.

    An enabled plugin that comes with sotbus needs its own extra, if there is one. The HTTP settings need the extra
    ``http``.
    """
    needs = [
        (EXTRAS.get(item.name, item.name), f"the plugin {item.name!r}", config.locate_plugin(item.name))
        for item in plugins.loaded
        if item.distribution == "sotbus"
    ]
    if config.http_socket or config.http_listen:
        key = "socket" if config.http_socket else "listen"
        needs.append(("http", f"[http] {key}", config.locate(("http", key))))
    for extra, setting, place in needs:
        if missing := ", ".join(installation.missing_packages(extra)):
            hint = installation.install_hint(extra)
            text = f"{setting} needs the extra {extra!r} (missing: {missing}); to install it: {hint}"
            yield Problem(*place, text)


def _show(given: Namespace, here: Box) -> int:
    """Print every setting with its value and source. *Errors*: ConfigError for an invalid file."""
    first = configuration.found(os.environ, here.declared_host, given.config)
    config = configuration.load_own(os.environ, here.declared_host, given.config)
    for note in skipped_among(config.plugins):
        output.report(note)
    rows = [*_file_rows(config, here), *_environment_rows(here)]
    if given.json:
        head = {"config": config.path, "found_by": first[0] if first else None, "files": config.paths}
        output.out(json.dumps(head | {"settings": [row.as_json() for row in rows]}))
        return 0
    output.out(f"config file: {output.shown(first[1])} ({first[0]})" if first else "config file: none")
    if len(config.paths) > 1:
        output.out(f"read: {output.shown(', over '.join(config.paths))}")
    cells = layout.columns([(row.setting, output.shown(_as_text(row.value))) for row in rows])
    for (name, value), row in zip(cells, rows, strict=True):
        output.out(f"{name}  {value}  {output.shown(row.origin() + (f'; {row.note}' if row.note else ''))}")
    return 0


def _file_rows(config: Config, here: Box) -> Iterator[SettingRow]:
    """Yield a row for each config key, then for each key in the plugins' tables."""
    for key in configuration.KEYS:
        path: tuple[str, ...] = (key.table, key.name) if key.table else (key.name,)
        row = SettingRow(key.path, getattr(config, key.attribute), SettingSource.DEFAULT)
        if not config.source(path):
            path = FORMER_NAMES.get(key.path, path)
        if config.source(path):
            row = _row_from_file(config, key.path, row.value, path)
        yield _with_effective_value(row, config, here)
    for plugin, table in config.plugin_tables.items():
        yield from _plugin_rows(config, (PLUGIN, plugin), table)


def _row_from_file(config: Config, setting: str, value: object, path: tuple[str, ...]) -> SettingRow:
    """Return the row of a key that a file sets, with a note on any other file that sets it."""
    first, *others = (
        SettingRow(setting, value, SettingSource.FILE, *file.locate(path))
        for file in config.files
        if file.get(path) is not None
    )
    if others:
        verb = "adds to" if path == ("extra_plugins",) else "overrides"
        first.note = f"{verb} {others[0].origin()}"
    return first


def _overridden(row: SettingRow, value: object, variable: str) -> SettingRow:
    """Return the row with its value overridden by an environment variable."""
    note = f"overrides {row.origin()}" if row.source == SettingSource.FILE else ""
    return SettingRow(row.setting, value, SettingSource.ENVIRONMENT, variable, note=note)


def _with_effective_value(row: SettingRow, config: Config, here: Box) -> SettingRow:
    """Return the row with its effective value, which may also depend on the environment or the machine."""
    match row.setting:
        case "plugins" if config.extra_plugins:
            row.note = "; ".join(filter(None, [row.note, "with extra_plugins"]))
        case "topology.hub" if config.hub is not None:  # the note reveals a misspelt host name
            row.note = "this box" if Topology(config.hub).names(here.declared_host) else "another box"
        case "topology.folder":
            row.value = OWN if config.own_folder else None
        case "box.machine_id" if here.machine_id is not None:
            note = f"{row.origin()} is used only if the machine has no ID" if row.source == SettingSource.FILE else ""
            return SettingRow(row.setting, here.machine_id, SettingSource.MACHINE, system.MACHINE_ID_SOURCE, note=note)
        case "box.machine_id" if config.machine_id is None:
            row.note = "this machine has no ID, so it cannot file mail; run 'sotbus init'"
        case "comm.home":
            try:
                row.value = DefaultFolder.of(os.environ, config.comm_home).root
            except FolderError as error:
                row.value, row.note = None, str(error).removeprefix("FAILED: ")
            if os.environ.get("SOT_COMM_HOME"):
                return _overridden(row, row.value, "SOT_COMM_HOME")
        case "comm.lock_wait_s" | "comm.inbox_lock_wait_s" | "comm.inbox_read_wait_s":
            variable = WAIT_VARIABLES[row.setting.removeprefix("comm.")]
            text = os.environ.get(variable, "")
            wait = seconds(text)
            if wait is not None:
                return _overridden(row, wait, variable)
            if text:
                row.note = f"{variable} is {quoted(text)}, which is not a number of seconds, so it is ignored"
        case "node.state":  # the folder that a node would use, even if it is the default
            from sotbus.state.store.database import state_folder

            try:
                row.value = state_folder(os.environ, config.node_state, here.mountinfo())
            except ConfigError as error:
                row.value, row.note = None, str(error)
        case "node.socket":  # the socket that a node would serve, and where commands would find it
            from sotbus.client.connection import NoDaemonError
            from sotbus.client.node import SOCKET, NodeClient

            if os.environ.get(SOCKET):
                row = _overridden(row, None, SOCKET)
            try:
                row.value = NodeClient(os.environ, here.declared_host, socket=config.node_socket).path
            except NoDaemonError as error:
                row.value, row.note = None, f"{error}; {row.note}" if row.note else str(error)
        case "node.key_file":
            row.value = configuration.key_path(
                config.node_key_file, configuration.config_folder(os.environ), here.declared_host
            )
    return row


def _plugin_rows(config: Config, path: tuple[str, ...], table: Mapping[str, Any]) -> Iterator[SettingRow]:
    """Yield a row for each key of a plugin's table and its nested tables, with secrets hidden."""
    for key, value in table.items():
        inner = (*path, key)
        if isinstance(value, dict) and value and not is_secret(key):
            yield from _plugin_rows(config, inner, value)
        else:
            yield _row_from_file(config, ".".join(inner), _redacted(key, value), inner)


def _redacted(key: str, value: Any) -> object:
    """Convert a TOML value for JSON: hide secrets, and turn dates and times into strings."""
    if is_secret(key):
        return HIDDEN
    if isinstance(value, dict):
        return {name: _redacted(name, item) for name, item in value.items()}
    if isinstance(value, list):
        return [_redacted("", item) for item in value]
    if isinstance(value, str):
        return _PASSWORD.sub(r"\1:***@", value)
    if isinstance(value, bool) or (isinstance(value, (int, float)) and abs(value) < 2**63):
        return value
    return shown(value)


def _environment_rows(here: Box) -> Iterator[SettingRow]:
    """Yield the settings that come only from the environment or the machine."""
    if os.environ.get("SOT_SELF_HOST"):
        yield SettingRow("box.host", here.declared_host, SettingSource.ENVIRONMENT, "SOT_SELF_HOST")
    else:
        yield SettingRow("box.host", here.declared_host, SettingSource.MACHINE, "the host name")
    named = (name for kind in harnesses.known() for name in kind.variables if os.environ.get(name))
    for setting, variable in {**VARIABLES, "session.id": next(named, "")}.items():
        text = os.environ.get(variable)
        yield (
            SettingRow(setting, _redacted("", text), SettingSource.ENVIRONMENT, variable)
            if text
            else SettingRow(setting, None, SettingSource.DEFAULT)
        )


def _as_text(value: object) -> str:
    """Format a value for the table."""
    if value is None:
        return "-"
    if isinstance(value, str):
        return value
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return json.dumps(value, ensure_ascii=False)


def _path(given: Namespace, here: Box) -> int:
    """Print the path of the config file in use, or every candidate with ``--all``. *Errors*: ConfigError."""
    environ = os.environ
    first = configuration.found(environ, here.declared_host, given.config)
    pair = config_pair(first[1], here.declared_host) if first else ()
    missing = first is not None and not any(map(configuration.is_there, pair))
    rows = [
        {"way": way, "file": file, "state": _state(file, (way, file) == first, missing, pair)}
        for way, file in configuration.candidates(environ, here.declared_host, given.config)
        if given.all or (way, file) == first
    ]
    if given.json:
        output.out(json.dumps(rows))
    elif given.all:
        for row in rows:
            output.out(f"{row['way']:<18}{row['state']:<11}{output.shown(row['file'] or '-')}")
    elif first is not None:
        output.out(first[1])
    if first is None:
        output.err("note: no config file found; using the defaults")
    elif missing:
        output.err(f"{output.shown(first[1])}: no such file")
    return EX_FAILED if missing else 0


def _state(file: str | None, is_first: bool, missing: bool, pair: Collection[str]) -> str:
    """Return the word that ``sotbus config path`` prints beside a possible config file.

    - ``read``: this file selects the config (``is_first``) or is the other of its ``pair``, and it exists.
    - ``missing``: this is the file that sotbus uses, but it does not exist, so commands fail.
    - ``there`` or ``absent``: sotbus does not use this file; it exists, or does not.
    - ``unknown``: sotbus does not use this file, and cannot tell whether it exists.
    - ``-``: ``file`` is None, for example because the environment variable that would name it is not set.
    """
    if file is None:
        return "-"
    if is_first:
        return "missing" if missing else "read"
    try:
        if not configuration.is_there(file):
            return "absent"
    except ConfigError:
        return "unknown"
    return "read" if file in pair else "there"
