"""The process of the ``sotbus`` command: from its first import to its exit status.

Ctrl-C before the command has begun ends the process without a traceback: nothing was done. Ctrl-C after it has ended
changes nothing: the exit status is decided. In between, the command handles it.
"""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]  # without the enums of signal (docs/adr/0002-cold-start.md)
import gc
import os
import sys

gc.disable()  # imports leave nothing to collect; main enables it for the longer commands

_HANDLED = signal.getsignal(signal.SIGINT) is not signal.SIG_IGN
"""False where the process was started with SIGINT ignored (``nohup``): it stays ignored."""

if _HANDLED:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # an interrupted import would print a traceback

from sotbus.cli import fast_import  # noqa: E402

fast_import.install()

try:
    import sotbus.machine  # noqa: F401
except ImportError as unsupported_system:
    sys.exit(str(unsupported_system))

from sotbus.cli.main import main  # noqa: E402
from sotbus.cli.watchdog import interrupts  # noqa: E402


def run() -> int:
    """Run the command of this process's arguments; its exit status. Not for use by other code."""
    if _HANDLED:
        interrupts.after = signal.SIG_IGN
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        status = main()
    except KeyboardInterrupt:  # before the command could handle it
        return 130
    if "atexit" not in sys.modules:  # nobody has asked for anything at exit, so the interpreter's clean-up is skipped
        try:
            sys.stdout.flush()
            sys.stderr.flush()
        except (AttributeError, OSError, ValueError):
            return status
        os._exit(status)
    return status
