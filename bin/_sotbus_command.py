"""The first import of the ``sotbus`` command, from the script that pip or uv writes for its entry point.

Ctrl-C during an import prints a traceback, so this module stands outside the package and lets SIGINT end the process
before it imports anything.
"""

import signal

if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
    signal.signal(signal.SIGINT, signal.SIG_DFL)

from sotbus.cli.entry import run as run
