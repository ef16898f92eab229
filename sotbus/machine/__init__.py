"""Facts about this machine: its name and ID, its mounts, its processes."""

import sys

if sys.platform == "win32":  # before anything fails to import fcntl
    raise ImportError("sotbus does not run on Windows; install it in WSL: https://learn.microsoft.com/windows/wsl")

IS_MACOS = sys.platform == "darwin"

HAS_NODE = not IS_MACOS
"""Whether a node can run on this operating system."""

NO_NODE = "the sotbus node needs Linux; on macOS use mail by handle: sotbus join, sotbus send @HANDLE, sotbus poll"
