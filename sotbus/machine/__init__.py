"""Asks the operating system about this machine, and runs processes, threads and terminals on it.

Begin with :mod:`~sotbus.machine.box` for the machine's identity and mounts, and :mod:`~sotbus.machine.processes` for
how an agent is recognised among a command's ancestors. Everything that differs between Linux and macOS is behind
``system``, whose functions :mod:`~sotbus.machine.interface` lists.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.machine import linux, macos
    from sotbus.machine.interface import System

    _BACK_ENDS: tuple[System, System] = (linux, macos)
    system: System = _BACK_ENDS[0]
elif sys.platform == "win32":  # before anything fails to import fcntl
    raise ImportError("sotbus does not run on Windows; install it in WSL: https://learn.microsoft.com/windows/wsl")
elif sys.platform == "darwin":
    import sotbus.machine.macos as system
else:
    import sotbus.machine.linux as system

PROC = system.PROC
"""The default of every ``proc`` parameter: the mount point of Linux's proc file system. Other systems ignore it."""

NO_NODE = (
    "the experimental node for macOS is off until 'sotbus setup' passes its self-test; "
    "use mail by handle: sotbus join, sotbus send @HANDLE, sotbus poll"
)
"""The explanation to give if ``system.may_run_node()`` is false."""
