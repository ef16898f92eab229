"""The check for edits of the common config file that this host does not read."""

from __future__ import annotations

from sotbus.config.common_file import missed_edit
from sotbus.doctor.check import Check, ok, warning
from sotbus.doctor.place import Place


def common_config(place: Place) -> Check:
    """Warn if ``config.toml`` was edited after a command gave this host a config file of its own."""
    if missed := missed_edit(place.environ, place.box.declared_host, place.config.path):
        return warning(f"ignored: {missed.path}: {missed.text}", missed.remedy)
    return ok("this box misses no edit of config.toml")
