"""A node's private Unix socket: the listener, its streams, and reopening it after it was removed. See unix(7).

A logout, a ``/tmp`` cleaner or a mistake can delete the socket and the lock files. Clients could then not find the
node, and a second node could start. So the node checks every few seconds and recreates them: at the same path, or, if
that folder is gone, at the next path that clients try.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.client.node import agent_socket_beside
from sotbus.errors import FolderError, NoThread, SotbusError
from sotbus.folder.folder import remove_quietly
from sotbus.machine.files import has_no_reader
from sotbus.machine.process_watch import CallingProcess
from sotbus.machine.runtime_folder import (
    PeerProcess,
    check_private_folder,
    check_socket_path,
    peer_credentials,
    runtime_folder,
)
from sotbus.machine.threads import Worker, run_in_thread
from sotbus.machine.ticks import tick
from sotbus.node.sockets.node_lock import PRIVATE_FILE, NodeRunsError, file_identity
from sotbus.state.config import listening_path

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.node.sockets.node_lock import NodeLock
    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog

BACKLOG = 1024
"""The length of the accept queue. When it is full, a client's connect(2) fails at once with EAGAIN."""

FILE_WAIT_S = 1.0
"""Seconds that a cancelled call still waits for the socket file to be created or removed."""

SHORTAGES = frozenset([errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS])
SHORTAGE_PAUSE_S = 0.1

T = TypeVar("T")

MORE_FILES = "clients are waiting; raise the node's open file limit (LimitNOFILE= in its unit, or ulimit -Hn)"

LOOK_S = 5.0
"""Interval between checks that the socket and the lock files still exist, in seconds."""


class UnixStream(trio.abc.Stream):
    """A Unix socket connection as a stream, which needs fewer scheduler passes than trio's own.

    A client sends a request and waits, so a read first waits for the socket to become readable. A response usually fits
    in the socket's buffer, so a write does not yield to other tasks.

    The stream owns the socket. One task at a time may read, and one may write.
    """

    def __init__(self, sock: socket.socket, peer: PeerProcess) -> None:
        sock.setblocking(False)
        self.peer = peer
        self._sock = sock

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for data and return it. Return ``b""`` at the end of the stream.

        *Errors*: ``trio.ClosedResourceError`` once this end is closed, ``trio.BrokenResourceError`` for a connection
        that was reset.
        *Cancellation*: nothing was read.
        """
        while True:
            await trio.lowlevel.wait_readable(self._fd())
            try:
                return self._sock.recv(max_bytes or 1 << 16)
            except BlockingIOError:
                continue
            except OSError as error:
                self._fd()  # raises the better error where this end was closed
                raise trio.BrokenResourceError(f"the connection was lost: {error}") from error

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Write all the data. This yields to other tasks only if the socket's buffer is full.

        *Errors*: see :meth:`receive_some`; part of the data may have been sent.
        *Cancellation*: part of it may have been sent.
        """
        rest = memoryview(data)
        while rest:
            self._fd()
            try:
                rest = rest[self._sock.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._sock)
            except OSError as error:
                self._fd()  # raises the better error where this end was closed
                raise trio.BrokenResourceError(f"the connection was lost: {error}") from error

    def send_now(self, data: bytes | bytearray | memoryview) -> int:
        """Write as much as the socket takes at once, and return the number of bytes: 0 if it is full or has failed."""
        try:
            return self._sock.send(data)
        except OSError:
            return 0

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the socket is writable."""
        await trio.lowlevel.wait_writable(self._fd())

    def detach(self) -> socket.socket:
        """Detach the socket and return it. The caller must close it."""
        return socket.socket(fileno=self._sock.detach())

    def calling_process(self) -> CallingProcess:
        """Open a reference to the connecting process. Call this right after accepting, and close the result."""
        return CallingProcess.of(self._sock, self.peer.pid)

    def has_gone(self) -> bool:
        """Check whether the connection is closed at either end.

        A client that has only shut down writing (shutdown(2)) counts as connected.
        """
        return self._sock.fileno() < 0 or has_no_reader(self._sock.fileno())

    async def aclose(self) -> None:
        """Close the socket. A task that is reading or writing gets ``trio.ClosedResourceError``."""
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()
        await trio.lowlevel.checkpoint()

    def _fd(self) -> int:
        fd = self._sock.fileno()
        if fd < 0:
            raise trio.ClosedResourceError("this end of the connection is closed")
        return fd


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
            except ConnectionAbortedError:  # BSD's answer if the client has already disconnected
                continue
            except OSError as error:
                if error.errno not in SHORTAGES:
                    raise
                self._on_shortage(error)
                await trio.sleep(SHORTAGE_PAUSE_S)
                continue
            try:
                peer = peer_credentials(sock)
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
            return file_identity(self.path) != self._inode
        except OSError:
            return True

    async def aclose(self) -> None:
        """Stop listening, and remove the socket file unless another socket has replaced it.

        *Cancellation*: the listener is still closed, within ``FILE_WAIT_S``.
        """
        self._socket.close()
        with trio.move_on_after(FILE_WAIT_S, shield=True):
            try:
                await run_in_thread(self._remove_name, trio.CapacityLimiter(1))
            except NoThread:
                self._remove_name()

    def _remove_name(self) -> None:
        try:
            if file_identity(self.path) == self._inode:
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
    made = await Worker(trio.CapacityLimiter(1), FILE_WAIT_S).run(lambda: _listening(path, backlog))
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
        return sock, file_identity(path)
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
        peer = peer_credentials(probe)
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


class Listening:
    """A node's listening socket, which is recreated if its file disappears.

    :param lock: the node's locks, which the caller has taken and releases.
    """

    def __init__(self, setup: Setup, lock: NodeLock, log: EventLog) -> None:
        self.path = setup.socket
        self._setup = setup
        self._lock = lock
        self._log = log
        self._runtime = setup.runtime
        self._thread = trio.CapacityLimiter(1)
        self._trouble = ""

    async def run(
        self,
        accept: Callable[[UnixListener], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Listen until cancelled.

        :param accept: accepts a listener's connections until it is cancelled.

        *Errors*: see :func:`open_unix_listener`, at startup only. Later errors are logged, with a retry after
        ``LOOK_S``.
        *Cancellation*: the socket is closed and removed.
        """
        listener = await self._open()
        task_status.started()
        while True:
            newer = listener
            try:
                async with trio.open_nursery() as accepting:
                    accepting.start_soon(accept, listener)
                    newer = await self._until_moved(listener)
                    accepting.cancel_scope.cancel()
            finally:
                with trio.CancelScope(shield=True):
                    await listener.aclose()
            listener = newer

    async def _open(self) -> UnixListener:
        log = self._log
        return await open_unix_listener(
            self.path,
            on_refused=lambda peer: log.warning("client refused", uid=peer.uid, pid=peer.pid),
            on_shortage=lambda error: log.error("accept failed", error=os.strerror(error.errno or 0), hint=MORE_FILES),
        )

    async def _until_moved(self, listener: UnixListener) -> UnixListener:
        """Wait until the socket file is removed, and return a new listener. Meanwhile, recreate removed lock files."""
        while True:
            await tick(LOOK_S)
            try:
                lost, lost_locks = await self._in_thread(lambda: (listener.lost_name, self._has_lost_locks()))
                if lost or lost_locks:
                    await self._in_thread(self._claim_again)
                    newer = await self._open() if lost else None
                    self._log.warning(
                        "listens again", socket=self.path, reason="recreated the missing socket or lock file"
                    )
                    if newer is not None:
                        return newer
                self._trouble = ""
            except (SotbusError, OSError) as error:
                if str(error) != self._trouble:
                    self._log.error("cannot listen again", error=str(error), socket=self.path)
                self._trouble = str(error)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await run_in_thread(work, self._thread)

    def _has_lost_locks(self) -> bool:
        return self._lock.lost_name

    def _claim_again(self) -> None:
        """Recreate and lock any of the node's lock files that were deleted. Call this in a worker thread.

        If the socket's folder was deleted, first choose a new path for the socket, because one lock file is next to it.
        """
        environ = self._setup.environ
        if not os.path.isdir(os.path.dirname(self.path)):
            path = listening_path(environ, self._setup.config, self._setup.box.declared_host)
            self._runtime, self.path = runtime_folder(environ), path
        self._lock.renew(self.path, self._runtime)


class AgentListening(Listening):
    """The listener on ``agent.sock``, where sessions and services register and send mail.

    It has no lock files of its own. Unless its path is configured, it is in the main socket's folder, and moves
    with that socket.

    :param node: the listener on the main socket.
    """

    def __init__(self, setup: Setup, lock: NodeLock, log: EventLog, node: Listening) -> None:
        super().__init__(setup, lock, log)
        self._node = node
        self._claim_again()

    def _has_lost_locks(self) -> bool:
        return False

    def _claim_again(self) -> None:
        self.path = self._setup.config.node_agent_socket or agent_socket_beside(self._node.path)
