"""The cached scan of the plugins: their entry points, the hooks of those in use, and how to recognise their agents.

Reading the entry points and importing the plugins takes several times as long as a send, so commands keep the result in
``$XDG_CACHE_HOME/sotbus``. A cache that cannot be read or written costs only time.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any

from sotbus.config.document_cache import DocumentCache
from sotbus.config.loader import DEFAULT_PLUGINS, STORAGE_PLUGINS
from sotbus.errors import PluginError
from sotbus.machine import harnesses
from sotbus.machine.mounts import FileSystem
from sotbus.package import __version__
from sotbus.plugin.entry_points import GROUP, EntryPoint, entry_points

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

Folders = dict[str, list[str]]
"""For each entry of ``sys.path``, its version and then the names of its distributions' metadata folders."""

_last: Index | None = None
"""The index that this process has last read. It is checked like a cache file."""


class Index:
    """The result of a scan, from a document of :func:`_scan`. *Errors*: KeyError and others if that is invalid.

    - ``points``: the entry points of all installed plugins.
    - ``hooks``: the names of the hooks of each plugin in use, unless it cannot be loaded.
    - ``harnesses``: the result of :func:`describe_harness` for each of those that has a harness.
    - ``plain_types``: the local file systems of the default plugins whose files are opened with open(2) alone.
    """

    def __init__(self, document: Mapping[str, Any]) -> None:
        self.points = [EntryPoint(*map(str, fields)) for fields in document["points"]]
        self.hooks: dict[str, list[str]] = dict(document["hooks"])
        self.harnesses: dict[str, Mapping[str, Any]] = dict(document["harnesses"])
        self.plain_types: list[str] = list(document["plain_types"])
        self._folders: Folders = dict(document["folders"])
        self._sources: dict[str, str] = dict(document["sources"])
        for row in self.harnesses.values():
            harnesses.HarnessKind.from_row(row, object)  # validates it

    def is_current(self, names: Collection[str]) -> bool:
        """Check that this has the named plugins, and that no distribution or file that it came from has changed."""
        if not self.hooks.keys() >= set(names):
            return False
        if _with_distributions(_list_folders(self._folders)) != _with_distributions(self._folders):
            return False
        return all(_file_version(path) == version for path, version in self._sources.items())

    def may_have(self, name: str, hook: str) -> bool:
        """Check whether a plugin has a hook. One that could not be loaded may; loading it again reports why."""
        return hook in self.hooks.get(name, [hook])


def read_index(names: Iterable[str], cache_folder: str, host: str) -> Index:
    """Return the index of the named and the default plugins. Import them only if the cache is outdated. Never raises.

    :param cache_folder: ``""`` to use no cache file.
    :param host: this machine's host name. Each host has its own cache file.
    """
    global _last
    names = list(dict.fromkeys([*DEFAULT_PLUGINS, *names]))
    if _last is not None and _last.is_current(names):
        return _last
    cache = DocumentCache(cache_folder, _cache_name(host))
    try:
        index = Index((cache_folder and cache.read(__file__)) or {})
        if index.is_current(names):
            _last = index
            return index
    except (LookupError, TypeError, ValueError):
        pass
    document = _scan(names)
    _last = index = Index(document)
    if cache_folder and index.is_current(names):
        cache.write(__file__, document)
    return index


def _scan(names: Iterable[str]) -> dict[str, Any]:
    """Read the entry points, and import the named plugins."""
    from sotbus.plugin.manager import Plugins

    # Before the scan, so that an installation during the scan invalidates its result.
    folders = _list_folders({})
    sources = {path: _file_version(path) for path in _declaring_files(folders)}
    points = entry_points()
    hooks = {}
    rows = {}
    plain_types: list[str] = []
    modules = {harnesses.__name__}
    for name in names:
        errors: list[object] = []
        plugins = Plugins(errors.append)
        try:
            plugins.add_installed(name, points)
            kinds = plugins.file_systems() if name in STORAGE_PLUGINS else []
        except PluginError:
            continue
        for kind in kinds:
            modules.add(type(kind).__module__)
            if not kind.network and type(kind).open is FileSystem.open:
                plain_types += sorted(kind.types)
        for _, harness in plugins.harnesses():
            rows[name] = {**harnesses.describe_harness(harness), "plugin": name}
            modules.update(base.__module__ for base in type(harness.inner).__mro__)
        modules.update(point.module for point in points if point.name == name)
        if not errors:
            hooks[name] = list(plugins.loaded[0].hooks)
    for module in sorted(modules):
        if path := getattr(sys.modules.get(module), "__file__", None):
            sources[path] = _file_version(path)
    fields = [list(point) for point in points]
    return {
        "points": fields,
        "hooks": hooks,
        "harnesses": rows,
        "plain_types": plain_types,
        "folders": folders,
        "sources": sources,
    }


def _cache_name(host: str) -> str:
    """Return the name of the cache file for this host, Python environment and release.

    A process that was started before an upgrade would otherwise fill the new release's cache from its old code.
    """
    environment = int.from_bytes(os.fsencode(f"{host} {sys.prefix} {__version__}")) % 0xFFFF_FFFF_FFFF_FFC5  # a prime
    return f"plugins-{environment:x}"


def _list_folders(known: Folders) -> Folders:
    """Describe the entries of ``sys.path``. Only those that have changed since ``known`` are listed again."""
    folders = {}
    for entry in sys.path:
        try:
            entry = os.path.abspath(entry)
        except OSError:  # the working folder was removed
            continue
        version = _file_version(entry)
        is_unchanged = entry in known and known[entry][0] == version
        folders[entry] = known[entry] if is_unchanged else [version, *_list_distributions(entry)]
    return folders


def _list_distributions(entry: str) -> list[str]:
    try:
        return sorted(name for name in os.listdir(entry) if name.lower().endswith(("dist-info", "egg-info")))
    except OSError:
        return [""] if os.path.isfile(entry) else []  # an archive may have any


def _with_distributions(folders: Folders) -> list[tuple[str, list[str]]]:
    """Return a value that changes only when a distribution is installed, upgraded or removed."""
    return [(entry, names) for entry, (_, *names) in folders.items() if names]


def _declaring_files(folders: Folders) -> Iterable[str]:
    """Yield the files that declare the entry points of plugins."""
    for entry, (_, *names) in folders.items():
        for name in names:
            path = f"{entry}/{name}/entry_points.txt"
            try:
                with open(path, "rb") as file:
                    if f"[{GROUP}".encode() in file.read():
                        yield path
            except OSError:
                continue


def _file_version(path: str) -> str:
    try:
        found = os.stat(path)
    except OSError:
        return ""
    return f"{found.st_mtime_ns} {found.st_size}"
