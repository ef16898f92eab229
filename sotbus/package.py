"""The package's version and folder.

Modules import them from here instead of from ``sotbus/__init__.py``, because that file imports the whole API.
"""

import os

__version__ = "0.8.0"

FOLDER = os.path.dirname(os.path.abspath(__file__))
