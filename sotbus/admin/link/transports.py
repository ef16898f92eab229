"""The transport plugin that ``sotbus link --via`` names, as installed and configured on this box."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from sotbus.admin.link.endpoints import FALLBACK
from sotbus.config.config_edit import DEFAULT
from sotbus.config.loader import Config
from sotbus.config.schema import PLUGIN
from sotbus.config.table import plugin_header
from sotbus.config.typed_table import missing_keys
from sotbus.errors import BadRequest, ConfigError, SotbusError
from sotbus.machine.text import quoted
from sotbus.plugin.entry_points import OWN_DISTRIBUTION, entry_points
from sotbus.plugin.manager import Plugins
from sotbus.protocols import LinkMethod


class LinkTransport(NamedTuple):
    """A plugin's name, its way of pairing, and the address at which others reach this box through it, if any.

    ``address_problem`` returns why the plugin cannot dial an address, or ``""``.
    """

    name: str
    method: LinkMethod
    own_address: str
    address_problem: Callable[[str], str] = lambda _: ""


def load(name: str, config: Config, host: str) -> LinkTransport:
    """Load a transport plugin, which need not be in the config yet. *Errors*: SotbusError."""
    hint = f"use --via {FALLBACK} or --via {DEFAULT}, or see that plugin's manual"
    if all(point.name != name for point in entry_points()):
        raise BadRequest(f"the plugin {quoted(name)} is not installed; nothing was changed", hint=hint)
    plugins = Plugins.load([name], _fail)
    _require_table(name, plugins, config, host)
    plugins.require_settings(config)
    if (method := plugins.link_methods().get(name)) is None:
        raise BadRequest(f"the plugin {quoted(name)} does not support 'sotbus link'; nothing was changed", hint=hint)
    addresses = plugins.addresses(host).get(name)
    return LinkTransport(name, method, (addresses and addresses.own) or "", partial(plugins.address_problem, host))


def load_for_colleague(name: str, config: Config, host: str) -> LinkTransport | None:
    """Load the transport of an invitation. Return None for the default one. *Errors*: SotbusError."""
    if name == DEFAULT:
        Plugins.load([name], _fail).require_settings(config)
        return None
    if all(point.name != name for point in entry_points()):
        hint = f"install it beside sotbus on both boxes, or link with invitations from '--invite --via {DEFAULT}'"
        raise BadRequest(f"the plugin {quoted(name)} is not installed; nothing was changed", hint=hint)
    transport = load(name, config, host)
    if not transport.method.between_users:
        raise BadRequest(
            f"a link over {name} is only for your own boxes; nothing was changed",
            hint=f"invite another person with --via {DEFAULT}, or run 'sotbus link HOST --via {name}'",
        )
    return transport


def choose_for_invitation(config: Config, host: str) -> str:
    """Return the plugin that an invitation offers without ``--via``. *Errors*: SotbusError.

    That is the default one, which linking enables, unless the config has a third party's transport in its place.
    """
    if DEFAULT in config.plugins:
        return DEFAULT
    bundled = {point.name for point in entry_points() if point.distribution == OWN_DISTRIBUTION}
    plugins = Plugins.load([name for name in config.plugins if name not in bundled], _fail)
    plugins.require_settings(config)
    names = sorted({*plugins.link_methods(), *plugins.addresses(host)})
    if len(names) > 1:
        raise BadRequest(f"this box has several transports: {', '.join(names)}", hint="choose one with --via")
    return names[0] if names else DEFAULT


def _fail(error: SotbusError) -> None:
    raise error


def _require_table(name: str, plugins: Plugins, config: Config, host: str) -> None:
    """Check that the plugin's table has every required key, and otherwise say what to write. *Errors*: ConfigError."""
    kind, table = plugins.settings_types().get(name), config.plugin_tables.get(name, {})
    source, header = config.source((PLUGIN, name)), plugin_header(name)
    if kind is None or not (missing := missing_keys(table, kind)):
        return
    lines = ", ".join(f"{key} = <{expected}>" for key, expected in missing.items())
    where = f"under {header} in {source.path}" if source else f"under a new header {header} in {config.own_path}"
    raise ConfigError(
        f"the plugin {quoted(name)} lacks required settings on {host}; nothing was changed",
        hint=f"on {host}, write {lines} {where}. Each of the two boxes needs its own table; 'sotbus link' then "
        "enables the plugin",
    )
