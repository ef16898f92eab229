"""Installs sotbus into Pi: an extension, which also registers the MCP server, and a skill."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from importlib import resources

from sotbus.api import Installer

OLDEST = (1, 2)
"""The first release that tells extensions about the start of a turn that one of them has triggered."""

VERSION = re.compile(r"(\d+)\.(\d+)\.\d+\S*")


class PiInstaller(Installer):
    MCP_REASON = ""
    PROFILE_FILE = "extensions/sotbus.js"

    def __init__(self, name: str, title: str, environ: Mapping[str, str]) -> None:
        super().__init__(name, title, environ)
        folder = environ.get("PI_CODING_AGENT_DIR") or "~/.pi/agent"
        has_tilde = folder.partition("/")[0] == "~"  # Pi expands it
        self.profile_folder = os.path.abspath(self.home + folder[1:] if has_tilde else folder)

    def files(self) -> Mapping[str, str]:
        extension = resources.files("sotbus_pi").joinpath("extension.js").read_text("utf-8")
        return {
            f"{self.profile_folder}/{self.PROFILE_FILE}": self.javascript(extension),
            f"{self.profile_folder}/skills/sotbus/SKILL.md": self.skill,
        }

    def is_there(self) -> bool:
        """Debian's ``pi`` computes digits of pi, so the name alone proves nothing."""
        return super().is_there() and (os.path.isdir(self.profile_folder) or bool(VERSION.fullmatch(self.version())))

    def obstacle(self) -> str:
        found = VERSION.fullmatch(self.version())
        if found and (int(found[1]), int(found[2])) < OLDEST:
            return f"it is older than {OLDEST[0]}.{OLDEST[1]}; run 'pi update'"
        return ""

    def mcp_settings(self, command: Sequence[str]) -> str:
        server = {"command": command[0], "args": command[1:], "exposure": "direct"}
        return json.dumps({"mcpServers": {"sotbus": server}}, indent=2)
