"""Isolates a test run from whoever started it.

sotbus identifies a session by its environment, its session leader and the agents among its ancestors. Those of the
person or agent who runs the tests must not count.
"""

import os
import signal
import threading
from contextlib import suppress

from sotbus.api import ancestry

INHERITED = ("CLAUDE", "CODEX", "TMUX", "SOT_", "SOTBUS_CONFIG", "NOTIFY_SOCKET", "PYTHONUNBUFFERED")
"""Prefixes of the variables that are removed."""


def isolate(*, is_worker):
    for name in [name for name in os.environ if name.startswith(INHERITED)]:
        del os.environ[name]
    os.environ["SHELL"] = "/bin/sh"  # tmux would use the login shell, which may be nologin
    # nohup and background jobs ignore these, and every child would inherit that (execve(2)).
    for number, usual in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, usual)
    if is_worker:
        os.setsid()
    elif ancestry(os.getpid()).layers():
        _continue_as_orphan()


def _continue_as_orphan():
    """Return in a process that is no descendant of this one, which only waits and exits with its status.

    The process group stays the same, so Ctrl-C works. If this process is killed, the run is interrupted.
    """
    status, report = os.pipe()
    lifeline, held = os.pipe()
    if child := os.fork():
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        os.close(report)
        os.waitpid(child, 0)
        os.write(held, b".")
        os._exit(int(os.read(status, 16) or 1))
    if os.fork():
        os._exit(0)
    os.close(held)
    os.close(status)
    os.read(lifeline, 1)  # the intermediate parent has exited
    if tests := os.fork():

        def interrupt():
            os.read(lifeline, 1)
            with suppress(ProcessLookupError):
                os.kill(tests, signal.SIGINT)

        try:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            threading.Thread(target=interrupt, daemon=True).start()
            os.write(report, b"%d" % os.waitstatus_to_exitcode(os.waitpid(tests, 0)[1]))
        finally:
            os._exit(0)
    os.close(report)
    os.close(lifeline)
