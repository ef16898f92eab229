"""A disguise that makes a forked process look like one on another box."""

from __future__ import annotations

import os
import platform
import socket
from collections.abc import Callable
from typing import Any

import pytest


def pose_as_another_box() -> None:
    """Change the host name and the device numbers that Python reports, for the rest of this process's life.

    Inode numbers stay, because the clients of some file systems agree on them.
    """
    system = os.uname()
    host = system.nodename.swapcase()  # it still resolves, in case a test's server is reached by this name
    if host == system.nodename:
        host = "localhost"
    patch = pytest.MonkeyPatch()
    patch.setattr(socket, "gethostname", lambda: host)
    patch.setattr(platform, "node", lambda: host)
    patch.setattr(os, "uname", lambda: os.uname_result((system[0], host, *system[2:])))
    for name in ("stat", "lstat", "fstat"):
        patch.setattr(os, name, _on_another_device(getattr(os, name)))


def _on_another_device(stat: Callable[..., Any]) -> Callable[..., os.stat_result]:
    def changed(*args: Any, **options: Any) -> os.stat_result:
        _, (fields, named_fields) = stat(*args, **options).__reduce__()
        mode, inode, device, *rest = fields
        return os.stat_result((mode, inode, device + 1, *rest), named_fields)

    return changed
