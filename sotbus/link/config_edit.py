"""Add the settings of a link to a parsed config file, and remove them."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from sotbus.config import documents
from sotbus.config.loader import DEFAULT_PLUGINS

DEFAULT = "zmq"
"""The name of the default transport plugin, which ``sotbus link`` sets up.

It also validates the peer addresses that no other plugin handles.
"""

PLUGIN, HUB_HOST, LISTEN, FOLDER = "plugin", "hub", "listen", "folder"
"""The names of the config settings that ``sotbus link`` can add."""

_KEYS = {HUB_HOST: ("topology", "hub"), LISTEN: ("plugin", DEFAULT, "listen"), FOLDER: ("topology", "folder")}


def plugin_setting(plugin: str) -> str:
    """Return the name of the setting that enables a transport plugin."""
    return PLUGIN if plugin == DEFAULT else f"{PLUGIN} {plugin}"


def add(hub: str, listen: str, document: Any, *, own_folder: bool = False, plugin: str = DEFAULT) -> list[str]:
    """Add the settings of a link to the parsed config file ``document``, and return the names of the new settings.

    This enables the transport ``plugin``, sets ``topology.hub`` to ``hub`` and the listen address to ``listen``,
    and declares the comm folder this box's own if ``own_folder`` is true. An argument that is ``""`` is skipped.
    """
    added = []
    if plugin not in document.get("plugins", ()):
        documents.put(document, ("plugins",), list(DEFAULT_PLUGINS))
        document["plugins"].append(plugin)
        added.append(plugin_setting(plugin))
    for setting, value in ((HUB_HOST, hub), (LISTEN, listen), (FOLDER, "own" if own_folder else "")):
        if value and documents.put(document, _KEYS[setting], value):
            added.append(setting)
    if hub and document["topology"]["hub"].lower() != hub.lower():
        document["topology"]["hub"] = hub
    if listen:
        document["plugin"][DEFAULT]["listen"] = listen
    return added


def remove(settings: Collection[str], document: Any) -> None:
    """Remove the named settings, which :func:`add` added, from the parsed config file ``document``.

    A transport plugin is not disabled while its table still has other settings, which the user wrote.
    """
    for setting in _KEYS.keys() & settings:
        documents.discard(document, _KEYS[setting])
    for plugin in list(document.get("plugins", ())):
        if plugin_setting(plugin) in settings and plugin not in document.get("plugin", ()):
            document["plugins"].remove(plugin)
            if tuple(document["plugins"]) == DEFAULT_PLUGINS:
                del document["plugins"]
