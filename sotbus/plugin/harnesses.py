"""Loading of the harnesses (adapters for agent programs) that plugins provide.

Their descriptions are cached on disk, so that hooks and sends start quickly.
"""

from __future__ import annotations

import os
import sys

from sotbus.machine import harnesses as table
from sotbus.machine.harnesses import HarnessKind
from sotbus.package import BUNDLED_PLUGINS
from sotbus.plugin.entry_points import cache_name, installed_versions

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

    from sotbus.config.loader import Config
    from sotbus.errors import SotbusError
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.plugin.installer import Installer
    from sotbus.protocols import HarnessSession


def configure(plugins: Sequence[str], cache_folder: str, host: str, report: Callable[[SotbusError], object]) -> None:
    """Register the bundled harnesses (adapters for agent programs), and those of ``plugins``. Never raises.

    The plugins are imported only if the cache is outdated: the config, a distribution or a harness's file has changed.

    :param cache_folder: ``""`` to use no cache.
    :param report: receives the error of a plugin that fails later, when its harness is called.
    """
    from sotbus.config.document_cache import DocumentCache

    others = [name for name in plugins if name not in BUNDLED_PLUGINS]
    cache = DocumentCache(cache_folder, cache_name("harnesses", host))
    key = ascii((table.__file__, table.BUNDLED, others, installed_versions() if others else None))
    try:
        kept = cache.read(key) if cache_folder else None
        if kept is not None and all(_version(path) == version for path, version in kept["sources"].items()):
            _use(kept, report)
            return
    except (KeyError, TypeError, AttributeError):
        pass
    found, is_complete = _collect(others)
    _use(found, report)
    if is_complete and cache_folder:
        cache.write(key, found)


def _use(document: Mapping[str, Any], report: Callable[[SotbusError], object]) -> None:
    def kind(plugin: str, row: Mapping[str, Any]) -> HarnessKind:
        return HarnessKind(row, lambda: _load(plugin, report) or unknown(row["name"]))

    table.bundled(document["bundled"])
    table.register([kind(plugin, row) for plugin, row in document["others"].items()])


def _collect(others: Sequence[str]) -> tuple[dict[str, Any], bool]:
    """Load the bundled harnesses (adapters for agent programs), and those of the plugins in ``others``.

    Return their descriptions as a document to cache, and whether every plugin could be loaded.
    """
    errors: list[SotbusError] = []
    bundled = [kind.harness for kind in table.bundled()]
    added = {name: harness for name in others if (harness := _load(name, errors.append)) is not None}
    unwrapped = [*bundled, *(guard.inner for guard in added.values())]
    classes = [base for harness in unwrapped for base in type(harness).__mro__]
    modules = {table.__name__, *(base.__module__ for base in classes), *_plugin_modules(others)}
    files = [getattr(sys.modules.get(name), "__file__", None) for name in sorted(modules)]
    document = {
        "sources": {path: _version(path) for path in files if path},
        "bundled": list(map(table.describe_harness, bundled)),
        "others": {name: table.describe_harness(harness) for name, harness in added.items()},
    }
    return document, not errors


def _plugin_modules(names: Sequence[str]) -> set[str]:
    """Return the names of the modules that define these plugins' hooks.

    The harness cache must be rebuilt when such a module changes, because the edit may add a harness.
    """
    from sotbus.plugin.entry_points import entry_points

    return {point.module for point in entry_points() if point.name in names} if names else set()


def _load(plugin: str, report: Callable[[SotbusError], object]) -> Any:
    """Load a third-party plugin, and return its harness (agent adapter) in a wrapper that catches its errors.

    Return None if the plugin provides no harness, or fails.
    """
    from sotbus.errors import PluginError
    from sotbus.plugin.manager import Plugins

    try:
        return next((harness for _, harness in Plugins.load([plugin], report).harnesses()), None)
    except PluginError as error:
        report(error)
        return None


def _version(path: str) -> str:
    try:
        found = os.stat(path)
    except OSError:
        return ""
    return f"{found.st_mtime_ns} {found.st_size}"


def unknown(name: str) -> BaseHarness:
    """Return a placeholder harness (agent adapter) for an agent program whose plugin is missing or broken."""
    from sotbus.plugin.base_harness import BaseHarness

    class Unknown(BaseHarness):
        def answer(self, event: str, text: str) -> str:  # noqa: ARG002
            return ""  # the agent's format for hook output is unknown

    harness = Unknown()
    harness.name = name
    return harness


def harness_named(name: str, environ: Mapping[str, str] = os.environ) -> BaseHarness:
    """Return the harness (agent adapter) with this name, from a bundled plugin or a plugin in the config.

    *Errors*: :class:`PluginError` if no loaded plugin has it, or a plugin cannot be loaded; :class:`ConfigError`.
    """
    if (kind := table.named(name)) is not None:
        made: BaseHarness = kind.harness
        return made
    from sotbus.config import loader
    from sotbus.errors import PluginError
    from sotbus.machine.box import Box
    from sotbus.machine.text import quoted
    from sotbus.plugin.manager import Plugins

    config = loader.load_own(environ, Box.here(environ).declared_host, lenient=True)
    errors: list[SotbusError] = []
    for _, harness in Plugins.configured(config, errors.append, if_installed=True).harnesses():
        if harness.name == name:
            return harness
    if errors:
        raise errors[0]
    raise PluginError(
        f"no loaded plugin provides the harness {quoted(name)}",
        hint=f"add its plugin to 'extra_plugins' in {config.own_path}",
    )


def installers(environ: Mapping[str, str]) -> dict[str, Installer]:
    """Return the installer of each known agent program that has an installer, by the name of its harness."""
    found = {kind.name: kind.harness.installer(environ) for kind in table.known()}
    return {name: installer for name, installer in found.items() if installer is not None}


def sessions_in_all_profiles(harness: BaseHarness, environ: Mapping[str, str]) -> list[HarnessSession]:
    """Return the live sessions of an agent program, in all its profiles (folders of settings)."""
    shown = (session for selecting in _profile_environs(harness, environ) for session in harness.sessions(selecting))
    return list({(session.pid, session.conversation): session for session in shown}.values())


def shell_limits_in_all_profiles(harness: BaseHarness, environ: Mapping[str, str]) -> str:
    """Describe the settings that keep an agent program from running sotbus's commands; ``""`` if there are none."""
    limits = (limit for selecting in _profile_environs(harness, environ) for limit in harness.shell_limits(selecting))
    return " and ".join(dict.fromkeys(limits))


def _profile_environs(harness: BaseHarness, environ: Mapping[str, str]) -> list[Mapping[str, str]]:
    """Return ``environ``, and an environment that selects each profile that sotbus was installed into."""
    from sotbus.plugin.installed import installer_folder
    from sotbus.plugin.ledger import Ledger

    try:
        profiles = Ledger(installer_folder(harness.name, environ)).profiles()
    except OSError:
        profiles = []
    others = ({**environ, variable: profile} for variable in harness.settings_variables[:1] for profile in profiles)
    return [environ, *others]


def is_configured(name: str, config: Config) -> bool:
    """Return whether the config enables the plugin of the harness (agent adapter) with this name.

    A third-party harness always counts as enabled, because it is known only if the config lists its plugin.
    """
    return name in config.plugins or table.named(name) not in table.bundled()
