"""The node as a process: notifications for the service manager (sd_notify(3)), and returning freed memory.

A notification (READY, STATUS, RELOADING, STOPPING or WATCHDOG) is one datagram to the socket that ``$NOTIFY_SOCKET``
names; without that variable nothing is sent. Notifying never raises, since mail does not depend on the manager.

The functions for the heap tune glibc's allocator, and do nothing with other C libraries.
"""

from __future__ import annotations

import ctypes
import os
import socket
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.errors import NoThread
from sotbus.machine import system
from sotbus.machine.threads import run_in_thread
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_ARENA_MAX = -1, -3, -8

OPTIONS = {
    M_ARENA_MAX: 1,  # the GIL already serialises nearly all allocations
    M_MMAP_THRESHOLD: 256 << 10,  # above a socket's read buffer, below a block of a mailbox
    M_TRIM_THRESHOLD: 2 << 20,
}

TRIM_EVERY_S = 20.0

SEND_WAIT_S = 1.0
"""Timeout for sending READY, RELOADING or STOPPING when the manager's socket is full, in seconds."""

MAX_STATUS = 500
"""Maximum length of a status line, in characters."""


def limit_arenas() -> None:
    """Make all threads share one heap, and map large blocks separately (mallopt(3)). Call it before any thread starts.

    By default there are up to eight heaps for each core, and each grows to the most that its threads have ever needed.
    """
    if mallopt := _c_function("mallopt"):
        for option, value in OPTIONS.items():
            mallopt(option, value)


async def release_free_pages() -> None:
    """Periodically return free heap pages to the system with malloc_trim(3); free(3) only shrinks the heap's top."""
    malloc_trim = _c_function("malloc_trim")
    while True:
        await trio.sleep(TRIM_EVERY_S)
        if malloc_trim:
            malloc_trim(ctypes.c_size_t(0))


def drop_tracebacks(error: BaseException | None) -> None:
    """Free the frames that an error and its causes have passed through, and with them the request and its text.

    A frame that holds the error forms a cycle with its traceback. The garbage collector counts objects, not bytes, and
    would leave some hundred refused messages in memory.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__


def _c_function(name: str) -> Callable[..., int] | None:
    return getattr(system.libc(), name, None)


class Notifier:
    """The sender of notifications to the service manager. ``sent`` and ``failed`` count the datagrams.

    :param environ: ``NOTIFY_SOCKET`` (a path, or ``@`` and an abstract name), ``WATCHDOG_USEC``, ``WATCHDOG_PID``.
    """

    def __init__(self, environ: Mapping[str, str]) -> None:
        name = environ.get("NOTIFY_SOCKET", "")
        self._name = name if name.startswith(("/", "@")) else ""
        self.watchdog_s = _watchdog_s(environ)
        self._thread = trio.CapacityLimiter(1)
        self.sent = 0
        self.failed = 0

    async def tell(self, state: Callable[..., bool], *words: str) -> None:
        """Call a notification method, such as :meth:`ready`, in a worker thread, since it may block."""
        if self._name:
            with suppress(NoThread):
                await run_in_thread(lambda: state(*words), self._thread)

    def ready(self, status: str = "") -> bool:
        """Report that startup or a reload has finished. Return whether the notification was sent."""
        return self._send(["READY=1", *_status(status)], SEND_WAIT_S)

    def status(self, status: str) -> bool:
        """Set the status line that ``systemctl status`` shows, without blocking."""
        return self._send(_status(status), 0)

    def reloading(self) -> bool:
        """Report to the service manager that a reload has begun. Call :meth:`ready` when it has finished.

        The notification includes a timestamp, which systemd's ``Type=notify-reload`` requires.
        """
        return self._send(["RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}"], SEND_WAIT_S)

    def stopping(self, status: str = "") -> bool:
        """Report that the node is shutting down."""
        return self._send(["STOPPING=1", *_status(status)], SEND_WAIT_S)

    def watchdog(self) -> bool:
        """Send a keep-alive to the service manager's watchdog, without blocking.

        If ``watchdog_s`` is set, call this twice in every ``watchdog_s`` seconds.
        """
        return self._send(["WATCHDOG=1"], 0)

    def _send(self, lines: list[str], wait_s: float) -> bool:
        if not self._name or not lines:
            return False
        address = "\0" + self._name[1:] if self._name.startswith("@") else self._name
        data = "\n".join(lines).encode("utf-8", "replace")
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.settimeout(wait_s)
                sock.connect(address)
                sock.send(data)
        except OSError:
            self.failed += 1
            return False
        self.sent += 1
        return True


def _status(text: str) -> list[str]:
    """Return a list with the ``STATUS=`` line of a notification, or an empty list if ``text`` is empty.

    Newlines are escaped, because each would start another ``NAME=value`` assignment.
    """
    return [f"STATUS={message.shown(text)[:MAX_STATUS]}"] if text else []


def _watchdog_s(environ: Mapping[str, str]) -> float | None:
    """Return the watchdog timeout in seconds, or None if the watchdog is disabled (sd_watchdog_enabled(3))."""
    text, pid = environ.get("WATCHDOG_USEC", ""), environ.get("WATCHDOG_PID", "")
    if not text.isascii() or not text.isdigit() or len(text) > 18 or int(text) == 0:
        return None
    if pid and pid != str(os.getpid()):
        return None
    return int(text) / 1e6
