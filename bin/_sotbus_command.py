"""The first import of the ``sotbus`` command, from the script that pip or uv writes for its entry point.

Ctrl-C during an import prints a traceback, so this module stands outside the package and lets SIGINT end the process
before it imports anything. ``_signal`` is built in; ``signal`` takes a millisecond to import.
"""

import _signal

if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)

from sotbus.cli.entry import run as run
