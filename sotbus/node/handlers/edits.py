"""The edits of the config and the peers file that the running node has not applied."""

from __future__ import annotations

from dataclasses import fields
from typing import TYPE_CHECKING, Any

import trio

from sotbus.config.loader import KEYS
from sotbus.errors import ConfigError
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.manager import Plugins
from sotbus.supervision.notify.switch import NOTIFY_PLUGIN
from sotbus.wire.edits import Edits

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.config.loader import Config
    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.state.config import Setup
    from sotbus.state.values import Caller
    from sotbus.wire.edits import EditsRequest

NOT_FOR_NODE = frozenset({"comm.mount_wait_s", "node.autostart", "spawn.terminal", "wake.text"})
"""The settings that only other processes use."""

COMPARED_BY_EFFECT = frozenset({"plugins", "extra_plugins", "link.all_boxes", "link.roaming"})
"""The settings whose effect is compared: the plugins that are enabled, and the peers' entries."""


class ConfigEdits:
    """The comparison of what a node runs with and what its files say now. Comments and spelling do not count."""

    def __init__(self, setup: Setup, links: Links) -> None:
        self._setup = setup
        self._links = links
        self._thread = trio.CapacityLimiter(1)

    async def find(self, _: EditsRequest, __: Caller, bound_s: float) -> Edits:
        """Read the files again. *Errors*: SotbusError, also if a file is invalid."""
        try:
            with trio.fail_after(bound_s):
                settings, peers = await run_in_thread(self._read, self._thread)
        except trio.TooSlowError:
            raise ConfigError("timed out reading the config and the peers file") from None
        running = self._links.peers
        changed = [name for name in peers.keys() | running.keys() if peers.get(name) != running.get(name)]
        return Edits(settings=settings, peers=sorted(changed))

    def _read(self) -> tuple[list[str], dict[str, Peer]]:
        """Return the names of the changed settings, and the peers by name."""
        setup = self._setup
        config = setup.config.reread()
        settings = [*_changed_keys(setup.config, config), *_changed_plugin_keys(dict(setup.plugins.settings), config)]
        peers = setup.read_peers(config.all_boxes or {}, config.roaming or ())
        return settings, {peer.name: peer for peer in peers}


def _changed_keys(old: Config, new: Config) -> Iterator[str]:
    if _fixed_plugins(old) != _fixed_plugins(new):
        yield "plugins"
    for key in KEYS:
        is_compared = key.path not in NOT_FOR_NODE | COMPARED_BY_EFFECT
        if is_compared and getattr(old, key.attribute) != getattr(new, key.attribute):
            yield key.path


def _fixed_plugins(config: Config) -> list[str]:
    """Return a config's plugins, except the one that a running node enables and disables by itself."""
    return [name for name in config.plugins if name != NOTIFY_PLUGIN]


def _changed_plugin_keys(running: Mapping[str, Any], config: Config) -> Iterator[str]:
    """Yield the changed keys of the plugins that stay enabled. ``running`` has their parsed settings."""
    plugins = Plugins.load([name for name in config.plugins if name in running], lambda _: None)
    plugins.require_settings(config)
    for name, settings in plugins.settings.items():
        for field in fields(running[name]):
            if field.init and getattr(running[name], field.name) != getattr(settings, field.name):
                yield f"plugin.{name}.{field.name}"
