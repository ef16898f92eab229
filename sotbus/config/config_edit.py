"""Add the settings of a link to the config, and remove them."""

from __future__ import annotations

from collections.abc import Collection

from sotbus.config.editing import ConfigEdit
from sotbus.config.schema import DEFAULT_TRANSPORT

DEFAULT = DEFAULT_TRANSPORT
"""The name of the default transport plugin, which ``sotbus link`` sets up.

It also validates the peer addresses that no other plugin handles.
"""

PLUGIN, HUB_HOST, LISTEN, FOLDER = "plugin", "hub", "listen", "folder"
"""The names of the config settings that ``sotbus link`` can add."""

_KEYS = {HUB_HOST: ("topology", "hub"), LISTEN: ("plugin", DEFAULT, "listen"), FOLDER: ("topology", "folder")}


def plugin_setting(plugin: str) -> str:
    """Return the name of the setting that enables a transport plugin."""
    return PLUGIN if plugin == DEFAULT else f"{PLUGIN} {plugin}"


def add(hub: str, listen: str, config: ConfigEdit, *, own_folder: bool = False, plugin: str = DEFAULT) -> list[str]:
    """Add the settings of a link to the config, and return the names of the new settings.

    This enables the transport ``plugin``, sets ``topology.hub`` to ``hub`` and the listen address to ``listen``,
    and declares the comm folder this box's own if ``own_folder`` is true. An argument that is ``""`` is skipped.
    """
    added = [plugin_setting(plugin)] if config.enable(plugin) else []
    for setting, value in ((HUB_HOST, hub), (LISTEN, listen), (FOLDER, "own" if own_folder else "")):
        before = config.get(_KEYS[setting])
        if value and str(before or "").lower() != value.lower():
            config.set(_KEYS[setting], value)
            added += [setting] if before is None else []
    return added


def remove(settings: Collection[str], config: ConfigEdit) -> None:
    """Remove the named settings, which :func:`add` added, from the config.

    A transport plugin is not disabled while its table still has other settings, which the user wrote.
    """
    for setting in settings:
        if setting in _KEYS:
            config.discard(_KEYS[setting])
    for kind, _, plugin in (setting.partition(" ") for setting in settings):
        if kind == PLUGIN:
            config.disable(plugin or DEFAULT)
