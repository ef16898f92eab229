"""The transport plugin that ``sotbus link --via`` names, as installed and configured on this box."""

from __future__ import annotations

from typing import NamedTuple

from sotbus.config.loader import Config
from sotbus.errors import BadRequest, ConfigError, SotbusError
from sotbus.link.config_edit import DEFAULT
from sotbus.link.endpoints import FALLBACK
from sotbus.plugin.entry_points import entry_points
from sotbus.plugin.manager import Plugins
from sotbus.plugin.protocols import LinkMethod
from sotbus.text import quoted


class LinkTransport(NamedTuple):
    """A plugin's name, its way of pairing, and the address at which others reach this box through it, if any."""

    name: str
    method: LinkMethod
    own_address: str


def load(name: str, config: Config, host: str) -> LinkTransport:
    """Load a transport plugin, which need not be in the config yet. *Errors*: SotbusError."""

    def fail(error: SotbusError) -> None:
        raise error

    hint = f"use --via {FALLBACK} or --via {DEFAULT}, or see that plugin's manual"
    if all(point.name != name for point in entry_points()):
        raise BadRequest(f"the plugin {quoted(name)} is not installed; nothing was changed", hint=hint)
    plugins = Plugins.load([name], fail)
    for problems in plugins.read_settings(config).values():
        raise ConfigError(str(problems[0]))
    if (method := plugins.link_methods().get(name)) is None:
        raise BadRequest(f"the plugin {quoted(name)} does not support 'sotbus link'; nothing was changed", hint=hint)
    addresses = plugins.addresses(host).get(name)
    return LinkTransport(name, method, (addresses and addresses.own) or "")
