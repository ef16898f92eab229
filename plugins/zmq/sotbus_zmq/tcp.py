"""Closing one of a listener's TCP connections, which libzmq does not expose.

A ROUTER has no call that closes a single connection (zeromq/libzmq#2877), and its descriptors belong to libzmq. Calling
shutdown() on a duplicate is safe: libzmq sees it as a disconnect by the peer, and closes the socket itself.
"""

from __future__ import annotations

import os
import socket as sockets
import stat
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import trio
import zmq

MOST_NEWCOMERS = 4096
"""Maximum number of accepted connections to track while they have not yet sent HELLO.

In a flood of connections, the oldest are no longer tracked, and only TCP keep-alive can close them.
"""


class Tcp(NamedTuple):
    """A reference to a TCP socket that libzmq owns.

    It holds the socket's file descriptor, and its inode to detect that the descriptor has been reused.
    """

    fd: int
    inode: int

    @classmethod
    def under(cls, frame: zmq.Frame) -> Tcp | None:
        """Return the TCP socket on which ``frame`` arrived, or None if that socket has closed since."""
        try:
            fd = int(frame.get(zmq.SRCFD))
            with _copy(fd) as copy:
                if _without_zone(copy.getpeername()[0]) != _without_zone(str(frame.get("Peer-Address"))):
                    return None
                return cls(fd, os.fstat(copy.fileno()).st_ino)
        except (OSError, zmq.ZMQError):
            return None

    @classmethod
    def accepted(cls, fd: int, port: int) -> Tcp | None:
        """Return the socket that the listener on ``port`` accepted as ``fd``, or None if it has closed meanwhile."""
        try:
            with _copy(fd) as copy:
                return cls(fd, os.fstat(copy.fileno()).st_ino) if copy.getsockname()[1] == port else None
        except OSError:
            return None

    def hang_up(self) -> None:
        """Shut the TCP connection down if it is still open.

        This acts on a duplicate of the descriptor, because libzmq may close and reuse the original at any time.
        """
        try:
            with _copy(self.fd) as copy:
                if os.fstat(copy.fileno()).st_ino == self.inode:
                    copy.shutdown(sockets.SHUT_RDWR)
        except OSError:
            pass  # already closed


def _copy(fd: int) -> sockets.socket:
    """Return a socket object for a duplicate of ``fd``. *Errors*: OSError if it is not a TCP socket."""
    copy = os.dup(fd)
    try:
        if not stat.S_ISSOCK(os.fstat(copy).st_mode):
            raise OSError("not a socket")
        made = sockets.socket(fileno=copy)
    except BaseException:
        os.close(copy)
        raise
    if made.family not in (sockets.AF_INET, sockets.AF_INET6) or made.type != sockets.SOCK_STREAM:
        made.close()
        raise OSError("not a TCP socket")
    return made


def _without_zone(address: str) -> str:
    """Strip the zone (``%eth0``) from a link-local address (RFC 4007)."""
    return address.partition("%")[0]


class Newcomers:
    """A watchdog that closes accepted connections which do not send HELLO in time.

    :param greeting_s: the timeout, in seconds.
    :param greeted: returns whether the peer on a TCP socket has sent HELLO, and so has become a link.
    """

    def __init__(self, greeting_s: float, greeted: Callable[[Tcp], bool]) -> None:
        self._greeting_s = greeting_s
        self._greeted = greeted
        self._waiting: deque[tuple[float, Tcp]] = deque(maxlen=MOST_NEWCOMERS)
        self._came = trio.Event()
        self.ended = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def note(self, tcp: Tcp) -> None:
        """Start the timeout of a newly accepted connection."""
        self._waiting.append((trio.current_time() + self._greeting_s, tcp))
        self._came.set()

    async def run(self) -> None:
        """Close the connections whose timeout expires, until cancelled."""
        while True:
            await self._came.wait()
            self._came = trio.Event()
            while self._waiting:
                deadline, tcp = self._waiting[0]
                if deadline > trio.current_time():
                    await trio.sleep_until(deadline)
                    continue  # in a flood, this entry may have been evicted meanwhile
                self._waiting.popleft()
                if not self._greeted(tcp):
                    self.ended += 1
                    tcp.hang_up()
