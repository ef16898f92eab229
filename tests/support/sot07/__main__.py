"""The stand-in as a program. ``serve`` runs until it is killed, and prints each change of its link."""

import os
import signal
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
from sot07 import Daemon, comm

del sys.path[0]  # the other modules there must not hide the standard library's
os.umask(0o077)
if sys.argv[1:] == ["serve"]:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Daemon(os.environ, log=lambda line: print(line, flush=True)):
        signal.pause()
else:
    status, out, err = comm(os.environ, os.getcwd(), *sys.argv[1:])
    sys.stdout.write(out)
    sys.stderr.write(err)
    sys.exit(status)
