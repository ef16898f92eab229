"""The harnesses (adapters for agent programs) that plugins provide: their installers, profiles and sessions."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.config.loader import DEFAULT_PLUGINS
from sotbus.plugin.defaults import DefaultBox, harnesses

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.config.loader import Config
    from sotbus.errors import SotbusError
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.plugin.installer import Installer
    from sotbus.protocols import HarnessSession


def harness_named(name: str, environ: Mapping[str, str] = os.environ) -> BaseHarness:
    """Return the harness (agent adapter) with this name, from a default plugin or a plugin in the config.

    *Errors*: :class:`PluginError` if no loaded plugin has it, or a plugin cannot be loaded; :class:`ConfigError`.
    """
    if (kind := harnesses.named(name)) is not None:
        made: BaseHarness = kind.harness
        return made
    from sotbus.config import loader
    from sotbus.errors import PluginError
    from sotbus.machine.text import quoted
    from sotbus.plugin.manager import Plugins

    config = loader.load_own(environ, DefaultBox.here(environ).declared_host, lenient=True)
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
    found = {kind.name: kind.harness.installer(environ) for kind in harnesses.known()}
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

    Only the harness of a default plugin is known without being enabled.
    """
    kind = harnesses.named(name)
    return kind is None or kind.plugin in config.plugins or kind.plugin not in DEFAULT_PLUGINS
