"""Readers of what the setup of earlier releases stored: its record, and the drop-ins of its unit."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from sotbus.node import systemd


def complete_record(saved: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a stored setup record with the values that its format implies.

    The records of 0.2.0 have no version and lack ``replaced``. That release always deleted ``node.autostart`` on
    ``--remove``.
    """
    if saved.get("node") and "version" not in saved:
        return {**saved, "replaced": {"autostart": None}}
    return saved


def read_variables(launch: Mapping[str, Any]) -> dict[str, str]:
    """Return the values of the plugins' variables that 0.3.0 saved in the record, before they had their own file.

    :param launch: the record's ``node``.
    """
    environ = launch.get("environ", {})
    return {name: environ[name] for name in launch.get("renewed", ()) if name in environ}


def find_renamed_unit(unit: str, recorded: str) -> str:
    """Return the path of the unit that 0.3.0 may have renamed without its drop-ins, or ``""``.

    :param unit: the path of this host's unit.
    :param recorded: the path of the unit in the setup record.
    """
    common = f"{os.path.dirname(unit)}/{systemd.NAME}"
    return common if common != recorded and not os.path.lexists(common) else ""
