"""Keep a harness's sotbus plugin equal to what this installation would write."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping

from sotbus.hook import plugin_folder
from sotbus.hook.program import Program
from sotbus.plugin.harnesses import harness_named


class AgentPlugin:
    """*Errors* of all methods: SotbusError, OSError."""

    def __init__(self, program: Program, environ: Mapping[str, str]) -> None:
        self.program = program
        self.folder = plugin_folder.folder_of(program.name, environ)
        self.hooks = plugin_folder.hooks_of(harness_named(program.name), has_background=program.has_background)
        self._files = plugin_folder.files_of(self.hooks, program.name)
        self._environ = environ

    def is_current(self, listed: Mapping[str, object]) -> bool:
        """Whether the folder, and the copy that the harness loads, are up to date.

        :param listed: from :meth:`Program.installed`.
        """
        copy = self.program.loaded_from(listed, self._environ)
        return plugin_folder.matches(self.folder, self._files) and (
            copy is None or plugin_folder.matches(copy, self._files, f"{plugin_folder.NAME}/")
        )

    def install(self) -> bool:
        """Install, update or enable the plugin; return whether anything changed."""
        listed = self.program.installed()
        if listed and listed.get("enabled") and self.is_current(listed):
            return False
        plugin_folder.write(self.folder, self._files)
        self.program.install(self.folder, replace=listed is not None)
        return True

    def remove(self) -> bool:
        """Return whether it was installed."""
        program = self.program
        if program.is_there() and program.takes_plugins() and program.installed() is not None:
            program.uninstall()
        elif not os.path.isdir(self.folder):
            return False
        shutil.rmtree(self.folder, ignore_errors=True)
        return True
