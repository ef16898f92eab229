"""Windows cannot run a script without an extension, so a wheel that is built there also gets sotbus.cmd."""

import sys
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class WindowsCommand(BuildHookInterface):
    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        if sys.platform == "win32":
            build_data["shared_scripts"]["bin/sotbus.cmd"] = "sotbus.cmd"
