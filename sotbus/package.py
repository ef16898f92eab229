"""The package's version, folder and default plugins.

Modules import them from here instead of from ``sotbus/__init__.py``, because that file imports the whole API.
"""

import os
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

__version__ = "0.8.0"

FOLDER = os.path.dirname(os.path.abspath(__file__))

default_plugins: "Callable[[], Any]"
"""Returns this process's :class:`sotbus.plugin.catalog.DefaultPlugins`, for the packages below ``sotbus.plugin``.

Importing ``sotbus`` sets it.
"""
