"""The table ``[plugin.apprise]``."""

from __future__ import annotations

import os
from dataclasses import dataclass


@dataclass(frozen=True)
class AppriseSettings:
    """The plugin's settings. The URLs have a file of their own, because the config is shown, cached and shared."""

    urls_file: str | None = None

    def __post_init__(self) -> None:
        path = self.urls_file
        if path is not None and ("://" in path or "\0" in path or not os.path.isabs(os.path.expanduser(path))):
            raise ValueError("urls_file is invalid (value not shown); expected the absolute path of a file of URLs")

    def path(self, config_folder: str) -> str:
        """Return the path of the file of URLs."""
        return os.path.expanduser(self.urls_file) if self.urls_file else f"{config_folder}/notify.urls"
