"""Validation of a parsed config file against the declared tables and keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.config.table import TableReader, nearest, plugin_header, quoted, shown, similar_name

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from sotbus.config.key import Key
    from sotbus.config.table import Lines, Problem

PLUGIN = "plugin"
"""The parent table of the plugins' tables, ``[plugin.NAME]``."""

DEFAULT_TRANSPORT = "zmq"
"""The transport plugin that identifies a node by its key file."""

FORMER_NAMES = {"node.key_file": (PLUGIN, DEFAULT_TRANSPORT, "key_file")}
"""The aliases of config keys. Both locations are read."""

_awaited: set[str] = set()


def await_plugins(names: Iterable[str]) -> None:
    """Let this process read the tables of plugins that it may add to ``plugins``, before they are listed there."""
    _awaited.update(names)


def validate(
    file: str,
    document: Mapping[str, Any],
    lines: Callable[[], Lines],
    keys: Sequence[Key],
    enabled: Sequence[str],
) -> tuple[dict[str, Any], list[Problem]]:
    """Validate a document. Return its values by attribute name, and all of its problems in line order.

    :param enabled: the plugins that may have a table.
    """

    def elsewhere(name: str) -> str:
        if name in ("host", "hostname"):
            return "; to give this box another name, set the environment variable SOT_SELF_HOST"
        table = next((key.table for key in keys if key.name == name), None)
        if table is None:
            return ""
        return f"; it belongs in [{table}]" if table else "; it belongs at the top level, before the first table"

    reader = TableReader(file, lines, elsewhere)
    tables: dict[str, dict[str, Key]] = {}
    for key in keys:
        tables.setdefault(key.table, {})[key.name] = key
    above = tables.pop("")
    values: dict[str, Any] = {}
    for name, value in document.items():
        if name in above:
            values |= reader.value((name,), name, above[name], value)
        elif name in tables:
            values |= reader.table((name,), f"[{name}]", value, tables[name])
        elif name != PLUGIN:
            instead = elsewhere(name) or nearest(name, [*above, *tables, PLUGIN])
            reader.wrong((name,), f"unknown top-level table or key {quoted(name)}{instead}", is_unknown=True)
    if PLUGIN in document:
        # An invalid list would otherwise be reported again for each table.
        is_readable = all(name in values for name in above if name in document)
        values["plugin_tables"] = _plugin_tables(document, enabled if is_readable else None, reader)
    for key in keys:
        if key.path in FORMER_NAMES:
            _read_former_name(key, document, values, reader)
    return values, reader.by_line()


def _read_former_name(key: Key, document: Any, values: dict[str, Any], reader: TableReader) -> None:
    path, found = FORMER_NAMES[key.path], document
    for part in path:
        if not isinstance(found, dict) or part not in found:
            return
        found = found[part]
    title = f"[{'.'.join(path[:-1])}] {path[-1]}"
    for attribute, value in reader.value(path, title, key, found).items():
        if values.setdefault(attribute, value) != value:
            reader.wrong(path, f"{title} is the former name of [{key.table}] {key.name}, and they differ; remove one")


def _plugin_tables(document: Mapping[str, Any], plugins: Sequence[str] | None, reader: TableReader) -> dict[str, Any]:
    """Return the plugins' tables by name. Each plugin validates its own table's content.

    :param plugins: the names of the configured plugins, or None if they are unknown.
    """
    tables = document[PLUGIN]
    if not isinstance(tables, dict):
        reader.wrong((PLUGIN,), f"plugin is {shown(tables)}; expected a table for each plugin, [plugin.NAME]")
        return {}
    for name, table in tables.items():
        header = plugin_header(name)
        if not isinstance(table, dict):
            reader.table((PLUGIN, name), header, table, {})
        elif plugins is not None and name not in plugins and name not in _awaited:
            if misspelt := _misspelling(name, plugins):
                listing = "extra_plugins" if misspelt in document.get("extra_plugins", ()) else "plugins"
                where = (listing,) if misspelt in document.get(listing, ()) else (PLUGIN, name)
                text = f"'{listing}' has {quoted(misspelt)}, which is not installed; did you mean {quoted(name)}?"
            else:
                where = (PLUGIN, name)
                text = f"{header} has no effect: {quoted(name)} is not enabled{_remedy(name, plugins)}"
            reader.wrong(where, text, is_unknown=True)
    return {name: table for name, table in tables.items() if isinstance(table, dict)}


def _misspelling(name: str, plugins: Sequence[str]) -> str:
    """Return the entry of ``plugins`` that misspells a table's name, or ``""`` if the list is not at fault."""
    from sotbus.machine.installation import installed_plugins

    if not similar_name(name, plugins):  # saves a slow search of the installed packages
        return ""
    installed = installed_plugins()
    return similar_name(name, set(plugins) - installed) if name in installed else ""


def _remedy(name: str, plugins: Sequence[str]) -> str:
    similar = similar_name(name, plugins)
    return f"; did you mean {similar!r}?" if similar else "; add it to 'extra_plugins', or delete the table"
