"""A reader of what the installer of sotbus 0.2.0 stored."""

from __future__ import annotations

from pathlib import Path


def has_common_grace_mark(folder: str) -> bool:
    """Check whether the installer's folder has one mark for all profiles, which says that sotbus set their grace."""
    return Path(folder, "grace-added").exists()
