"""The folders of a user's sockets on one box, how private they must be, and who is at a socket's other end.

A node takes the first possible folder when it starts. A cron job or an ssh command without a session has no
``XDG_RUNTIME_DIR``, and logout removes the runtime folder of a login session, so a client looks into every folder.
"""

from __future__ import annotations

import os
import stat
import sys

from sotbus.errors import FolderError
from sotbus.lean_json import Decoder
from sotbus.machine import IS_MACOS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from typing import Protocol

    class HasOptions(Protocol):
        """A socket of any kind: :mod:`_socket`'s, :mod:`socket`'s or trio's."""

        def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...


SOCKET = "sotbus.sock"
"""The socket of the sot-comm protocol."""

LOCK_ENDING = ".lock"
"""The end of a lock file's name; a node writes into it which comm folder it serves and where it listens."""

NODE_LOCK = "sotbus-node."
"""The beginning of the names of lock files that nodes make in the ``state/`` of a comm folder on a local mount."""

LOCK_FILE_BYTES = 1 << 16
"""The most that is read of a node's lock file."""

RUN_USER = "/run/user"
"""Where pam_systemd(8) makes each user's runtime folder."""

TMP = "/tmp"
"""Where the folder goes on a box without runtime folders."""

PRIVATE = 0o700
OTHERS = 0o077

MAX_SOCKET_PATH_BYTES = 103 if IS_MACOS else 107
"""``sun_path`` has 108 bytes (104 on macOS), and the NUL after the path is one of them (unix(7))."""

UCRED_BYTES = 12
"""``struct ucred``: pid, uid, gid, 32 bits each (unix(7), SO_PEERCRED)."""

SOL_LOCAL, LOCAL_PEERCRED, LOCAL_PEERPID, XUCRED_BYTES = 0, 1, 2, 76
"""The same on macOS (sys/un.h). ``struct xucred`` has the uid at offset 4 and the first group at offset 12."""


class PeerProcess:
    """The process at a socket's other end, as the kernel recorded it at ``connect`` (or at ``listen``).

    ``pid`` is 0 where it is in a pid namespace that cannot be seen from here.
    """

    __slots__ = ("gid", "pid", "uid")

    def __init__(self, pid: int, uid: int, gid: int) -> None:
        self.pid = pid
        self.uid = uid
        self.gid = gid

    def __repr__(self) -> str:
        return f"<PeerProcess pid {self.pid} uid {self.uid}>"

    @property
    def is_this_user(self) -> bool:
        """Whether it runs as this process's user. Root is another user like any other."""
        return self.uid == os.geteuid()


def folders(environ: Mapping[str, str]) -> list[str]:
    """Every folder for this user's sockets: ``$XDG_RUNTIME_DIR/sotbus``, below ``/run/user``, below ``/tmp``.

    A ``$XDG_RUNTIME_DIR`` that is relative, not there, or another user's (``sudo`` hands it on) is ignored.
    """
    uid = os.geteuid()
    parents = (environ.get("XDG_RUNTIME_DIR", ""), f"{RUN_USER}/{uid}")
    own = [os.path.join(one, "sotbus") for one in parents if os.path.isabs(one) and _is_own_folder(one, uid)]
    return list(dict.fromkeys([*own, f"{TMP}/sotbus-{uid}"]))


def runtime_folder(environ: Mapping[str, str]) -> str:
    """The folder of this user's sockets that a node takes: the first of :func:`folders`."""
    return folders(environ)[0]


def socket_path(environ: Mapping[str, str]) -> str:
    """Where this user's node listens on this box unless the config names another socket."""
    return os.path.join(runtime_folder(environ), SOCKET)


def sockets_of(environ: Mapping[str, str], comm_home: str) -> Iterator[str]:
    """The sockets of the nodes whose lock file, in any of the :func:`folders`, names this comm folder.

    A node that was killed leaves its lock file behind, so the socket may be nobody's. Folders that are not private to
    this user are ignored, and so are files that are not a node's lock file.
    """
    real = os.path.realpath(comm_home)
    found: set[str] = set()
    for folder in folders(environ):
        try:
            check_private_folder(folder)
            names = sorted(name for name in os.listdir(folder) if name.endswith(LOCK_ENDING))
        except (FolderError, OSError):
            continue
        for name in names:
            served, path = _named_by(os.path.join(folder, name))
            if path and path not in found and served == real:
                found.add(path)
                yield path


def _named_by(lock_file: str) -> tuple[str, str]:
    """The comm folder and the socket that a node's lock file names; ``""`` for both where it is invalid."""
    try:
        fd = os.open(lock_file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            record = Decoder(parse_constant=float).decode(os.read(fd, LOCK_FILE_BYTES).decode())
        finally:
            os.close(fd)
        served, path = record["comm_home"], record["socket"]
    except (OSError, ValueError, TypeError, KeyError, RecursionError):
        return "", ""
    if not isinstance(served, str) or not isinstance(path, str) or not os.path.isabs(path) or "\0" in path:
        return "", ""
    return served, path


def make_private_folder(path: str) -> None:
    """Make a folder for sockets, 0700, where there is none; one that is there must be private.

    *Errors*: :class:`FolderError`, as :func:`check_private_folder`, or with the system's reason.
    """
    try:
        os.mkdir(path, PRIVATE)
        os.chmod(path, PRIVATE)  # whatever the umask left of it
    except FileExistsError:
        pass
    except OSError as error:
        raise FolderError(
            f"the socket folder {path} cannot be created ({error.strerror})",
            hint="set XDG_RUNTIME_DIR to a local folder that you own, or set node.socket in the config",
        ) from error
    check_private_folder(path)


def check_private_folder(path: str) -> None:
    """Refuse a folder that others could put a socket into. *Errors*: :class:`FolderError`; the hint says what to do."""
    try:
        found = os.lstat(path)
    except OSError as error:
        raise FolderError(f"the socket folder {path} cannot be read ({error.strerror})") from error
    if stat.S_ISLNK(found.st_mode):
        raise FolderError(f"the socket folder {path} is a symbolic link", hint="use the path that the link points to")
    if not stat.S_ISDIR(found.st_mode):
        raise FolderError(f"the socket folder {path} is not a folder", hint=f"move or delete {path}")
    if found.st_uid != os.geteuid():
        raise FolderError(
            f"the socket folder {path} belongs to uid {found.st_uid}, not to this user (uid {os.geteuid()})",
            hint="set XDG_RUNTIME_DIR to a folder that you own, or ask the owner to remove this one",
        )
    if found.st_mode & OTHERS:
        mode = stat.S_IMODE(found.st_mode)
        raise FolderError(
            f"the socket folder {path} is accessible to other users (mode {mode:04o})", hint=f"chmod 700 {path}"
        )


def lock_path(socket: str) -> str:
    """The lock file that a node keeps beside its socket."""
    return socket.removesuffix(".sock") + LOCK_ENDING


def check_socket_path(path: str) -> None:
    """Refuse a path that no socket can have. *Errors*: :class:`FolderError` naming both lengths."""
    size = len(os.fsencode(path))
    if size > MAX_SOCKET_PATH_BYTES:
        raise FolderError(
            f"the socket path {path} is too long ({size} bytes; the limit is {MAX_SOCKET_PATH_BYTES})",
            hint="set node.socket in the config, or XDG_RUNTIME_DIR, to a shorter path",
        )
    if not os.path.isabs(path) or path.endswith("/") or "\0" in path:
        raise FolderError(f"{path!r} is not an absolute socket path")


def peer_of(sock: HasOptions) -> PeerProcess:
    """Who is at the other end of a connected Unix socket.

    *Errors*: :class:`FolderError` on a system other than Linux and macOS; OSError.
    """
    import _socket

    if IS_MACOS:
        user = sock.getsockopt(SOL_LOCAL, LOCAL_PEERCRED, XUCRED_BYTES)
        fields = sock.getsockopt(SOL_LOCAL, LOCAL_PEERPID, 4), user[4:8], user[12:16]
        return PeerProcess(*(int.from_bytes(field, sys.byteorder) for field in fields))
    option = getattr(_socket, "SO_PEERCRED", None)
    if option is None:
        raise FolderError(f"{sys.platform} does not support socket peer credentials")
    data = sock.getsockopt(_socket.SOL_SOCKET, option, UCRED_BYTES)
    pid, uid, gid = (int.from_bytes(data[at : at + 4], sys.byteorder) for at in (0, 4, 8))
    return PeerProcess(pid, uid, gid)


def _is_own_folder(path: str, uid: int) -> bool:
    try:
        found = os.stat(path)
    except (OSError, ValueError):
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == uid
