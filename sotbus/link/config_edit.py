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

PLUGIN, HUB_HOST, LISTEN = "plugin", "hub", "listen"
"""The names of the config settings that ``sotbus link`` can add."""

_KEYS = {HUB_HOST: ("topology", "hub"), LISTEN: ("plugin", DEFAULT, "listen")}


def add(hub: str, listen: str, document: Any) -> list[str]:
    """Add the settings of a link to the parsed config file ``document``, and return the names of the new settings.

    This enables the default transport plugin, sets ``topology.hub`` to ``hub`` unless it is already set, and sets the
    listen address to ``listen``. An argument that is ``""`` is skipped.
    """
    added = []
    if DEFAULT not in document.get("plugins", ()):
        documents.put(document, ("plugins",), list(DEFAULT_PLUGINS))
        document["plugins"].append(DEFAULT)
        added.append(PLUGIN)
    for setting, value in ((HUB_HOST, hub), (LISTEN, listen)):
        if value and documents.put(document, _KEYS[setting], value):
            added.append(setting)
    if listen:
        document["plugin"][DEFAULT]["listen"] = listen
    return added


def remove(settings: Collection[str], document: Any) -> None:
    """Remove the named settings, which :func:`add` added, from the parsed config file ``document``.

    The transport plugin is not disabled while its table still has other settings, which the user wrote.
    """
    for setting in _KEYS.keys() & settings:
        documents.discard(document, _KEYS[setting])
    if PLUGIN in settings and DEFAULT in document.get("plugins", ()) and DEFAULT not in document.get("plugin", ()):
        document["plugins"].remove(DEFAULT)
        if tuple(document["plugins"]) == DEFAULT_PLUGINS:
            del document["plugins"]
