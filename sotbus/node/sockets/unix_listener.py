"""A node's private Unix socket. See unix(7)."""

from __future__ import annotations

import errno
import os
import socket
import stat
from typing import TYPE_CHECKING

import trio

from sotbus.comm.folder import remove_quietly
from sotbus.errors import FolderError, NoThread
from sotbus.machine.runtime_folder import PeerProcess, check_private_folder, check_socket_path, peer_of
from sotbus.node.sockets.node_lock import PRIVATE_FILE, NodeRunsError, inode_of
from sotbus.node.sockets.unix_stream import UnixStream
from sotbus.runtime.threads import Worker, run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

BACKLOG = 1024
"""The length of the accept queue. When it is full, a client's connect(2) fails at once with EAGAIN."""

END_S = 1.0
"""Seconds that a cancelled call still waits for the socket file to be created or removed."""

SHORTAGES = frozenset([errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS])
SHORTAGE_PAUSE_S = 0.1


class UnixListener(trio.abc.Listener[UnixStream]):
    """A listener on a private Unix socket. It accepts only this user's connections, and rejects even root's.

    ``accepted`` and ``refused`` count since it was opened.

    :param on_refused: called for each connection of another user, which is closed.
    :param on_shortage: called for each accept(2) that failed with one of ``SHORTAGES``. The connections wait, and the
        next try is ``SHORTAGE_PAUSE_S`` later.
    """

    def __init__(
        self,
        sock: trio.socket.SocketType,
        path: str,
        inode: tuple[int, int],
        on_refused: Callable[[PeerProcess], object],
        on_shortage: Callable[[OSError], object],
    ) -> None:
        self.path = path
        self.accepted = 0
        self.refused = 0
        self._socket = sock
        self._inode = inode
        self._on_refused = on_refused
        self._on_shortage = on_shortage

    async def accept(self) -> UnixStream:
        """Wait for the next connection from this user. The stream's ``peer`` identifies the client process.

        *Errors*: OSError from accept(2). A lack of descriptors or memory is retried instead.
        *Cancellation*: no connection is lost; it waits for the next accept.
        """
        while True:
            try:
                sock, _ = await self._socket.accept()
            except OSError as error:
                if error.errno not in SHORTAGES:
                    raise
                self._on_shortage(error)
                await trio.sleep(SHORTAGE_PAUSE_S)
                continue
            try:
                peer = peer_of(sock)
            except OSError:  # the client has already disconnected
                sock.close()
                continue
            if peer.is_this_user:
                self.accepted += 1
                return UnixStream(socket.socket(fileno=sock.detach()), peer)
            sock.close()
            self.refused += 1
            self._on_refused(peer)

    @property
    def lost_name(self) -> bool:
        """Whether the socket file was removed or replaced, so that clients can no longer reach this listener."""
        try:
            return inode_of(self.path) != self._inode
        except OSError:
            return True

    async def aclose(self) -> None:
        """Stop listening, and remove the socket file unless another socket has replaced it.

        *Cancellation*: the listener is still closed, within ``END_S``.
        """
        self._socket.close()
        with trio.move_on_after(END_S, shield=True):
            try:
                await run_in_thread(self._remove_name, trio.CapacityLimiter(1))
            except NoThread:
                self._remove_name()

    def _remove_name(self) -> None:
        try:
            if inode_of(self.path) == self._inode:
                os.unlink(self.path)
        except OSError:
            pass


async def open_unix_listener(
    path: str,
    *,
    on_refused: Callable[[PeerProcess], object] = lambda _peer: None,
    on_shortage: Callable[[OSError], object] = lambda _error: None,
    backlog: int = BACKLOG,
) -> UnixListener:
    """Listen on a new socket with mode 0600 in a private folder. The caller must hold a :class:`NodeLock`.

    A stale socket at the path is replaced; any other file is left alone.

    *Errors*: :class:`NodeRunsError` naming the process that listens there; FolderError.
    """
    made = await Worker(trio.CapacityLimiter(1), END_S).run(lambda: _listening(path, backlog))
    return UnixListener(trio.socket.from_stdlib_socket(made[0]), path, made[1], on_refused, on_shortage)


def _listening(path: str, backlog: int) -> tuple[socket.socket, tuple[int, int]]:
    """Create a listening socket, and return it with its file's device and inode. Call this in a worker thread."""
    check_socket_path(path)
    check_private_folder(os.path.dirname(path))
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    bound = False
    try:
        _clear(path)
        sock.bind(path)
        bound = True
        os.chmod(path, PRIVATE_FILE)  # nobody can connect before it listens
        sock.listen(backlog)
        return sock, inode_of(path)
    except BaseException as error:
        sock.close()
        if bound:
            remove_quietly(path)
        if isinstance(error, OSError):
            raise FolderError(f"cannot open the socket {path}: {error.strerror or error}") from error
        raise


def is_left_over(path: str) -> bool:
    """Return whether a socket file exists at a path. *Errors*: FolderError if it is another type of file; OSError."""
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return False
    if not stat.S_ISSOCK(found.st_mode):
        raise FolderError(f"{path} exists and is not a socket", hint=f"move or remove {path}")
    return True


def check_listener(path: str) -> None:
    """Check that no process listens on a socket, by connecting without sending. *Errors*: NodeRunsError, OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except (ConnectionRefusedError, FileNotFoundError):
            return
        except BlockingIOError:  # its backlog is full
            raise NodeRunsError(f"another process is listening on {path} but not accepting connections") from None
        peer = peer_of(probe)
    raise NodeRunsError(
        f"another process is listening on {path}: pid {peer.pid}, uid {peer.uid}",
        hint="stop it first, or set node.socket in the config to another path",
    )


def is_listening(path: str) -> bool:
    """Return whether a process is listening on a socket."""
    try:
        check_listener(path)
    except NodeRunsError:
        return True
    except OSError:
        pass
    return False


def _clear(path: str) -> None:
    """Remove a socket that nobody listens on. *Errors*: NodeRunsError, FolderError, OSError."""
    if is_left_over(path):
        check_listener(path)
        remove_quietly(path)
