"""The entry point of the ``sotbus`` command, from its first import to its exit status.

During the imports, Ctrl-C kills the process without a traceback. While the command runs, the command handles it.
Afterwards it is ignored, since the exit status is already decided.
"""

from __future__ import annotations

import gc
import os
import signal
import sys

gc.disable()  # imports leave nothing to collect; main enables it for the longer commands

_HANDLED = signal.getsignal(signal.SIGINT) is not signal.SIG_IGN
"""Whether Ctrl-C (SIGINT) is handled. False if the process started with the signal ignored, as under ``nohup``."""

if _HANDLED:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # an interrupted import would print a traceback

try:
    import sotbus.machine  # noqa: F401
except ImportError as unsupported_system:
    sys.exit(str(unsupported_system))

from sotbus.cli.main import main  # noqa: E402
from sotbus.cli.watchdog import interrupts  # noqa: E402


def run() -> int:
    """Run the command in ``sys.argv``. This is the console script's entry point.

    Do not call it from other code: it usually exits the process directly, instead of returning the exit status.
    """
    if _HANDLED:
        interrupts.after = signal.SIG_IGN
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        status = main()
    except KeyboardInterrupt:  # before the command could handle it
        return 130
    if "atexit" not in sys.modules:  # no exit handler is registered, so skip the interpreter's slow clean-up
        try:
            sys.stdout.flush()
            sys.stderr.flush()
        except (AttributeError, OSError, ValueError):
            return status
        os._exit(status)
    return status
