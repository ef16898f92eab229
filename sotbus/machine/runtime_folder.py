"""The folders that hold a user's sockets, their privacy checks, and the credentials of a socket's peer.

A node uses the first available folder when it starts. A client searches all of them, because a cron job or an ssh
command without a session has no ``XDG_RUNTIME_DIR``, and logging out removes a login session's runtime folder.
"""

from __future__ import annotations

import fcntl
import json
import os
import stat
from typing import TYPE_CHECKING, NamedTuple

from sotbus.errors import FolderError
from sotbus.machine import system
from sotbus.machine.files import open_regular

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.machine.interface import HasOptions

SOCKET = "sotbus.sock"
"""The file name of the socket for the sot-comm protocol."""

LOCK_ENDING = ".lock"
"""The suffix of a node's lock file, which records the comm folder that the node serves and the socket it listens on."""

NODE_LOCK = "sotbus-node."
"""The name prefix of the lock files that nodes create in the comm folder's ``state/`` subfolder.

They are created only if the comm folder is on a local file system.
"""

LOCK_FILE_BYTES = 1 << 16
"""Maximum number of bytes read from a node's lock file."""

RUN_USER = "/run/user"
"""The folder in which pam_systemd(8) creates each user's runtime folder."""

TMP = "/tmp"
"""The folder in which the socket folder is created if the user has no runtime folder, such as ``/run/user/UID``."""

PRIVATE = 0o700
OTHERS = 0o077

MAX_SOCKET_PATH_BYTES = system.MAX_SOCKET_PATH_BYTES
"""Maximum length of a socket's path. ``sun_path`` has 108 bytes (104 on macOS), including the final NUL (unix(7))."""


class PeerProcess(NamedTuple):
    """The process at the other end of a socket, as the kernel recorded it at ``connect`` or ``listen``.

    ``pid`` is 0 if the process is in a pid namespace that is not visible from here, or on macOS if it has closed.
    """

    pid: int
    uid: int
    gid: int

    @property
    def is_this_user(self) -> bool:
        """Whether the peer runs as the same user as this process. Root gets no special treatment."""
        return self.uid == os.geteuid()


def folders(environ: Mapping[str, str]) -> list[str]:
    """Return the candidate folders for this user's sockets: under ``$XDG_RUNTIME_DIR``, ``/run/user`` and ``/tmp``.

    ``$XDG_RUNTIME_DIR`` is ignored if it is relative, does not exist, or belongs to another user (as after ``sudo``).
    """
    uid = os.geteuid()
    parents = (environ.get("XDG_RUNTIME_DIR", ""), f"{RUN_USER}/{uid}")
    own = [
        os.path.join(parent, "sotbus") for parent in parents if os.path.isabs(parent) and _is_own_folder(parent, uid)
    ]
    return list(dict.fromkeys([*own, f"{TMP}/sotbus-{uid}"]))


def runtime_folder(environ: Mapping[str, str]) -> str:
    """Return the folder in which a node creates its sockets: the first of :func:`folders`."""
    return folders(environ)[0]


def socket_path(environ: Mapping[str, str]) -> str:
    """Return the default path of the socket of this user's node."""
    return os.path.join(runtime_folder(environ), SOCKET)


def sotd_socket_path(environ: Mapping[str, str]) -> str:
    """Return the path at which this user's ``sotd``, the daemon of sot-comm, listens if it runs."""
    uid = os.geteuid()
    for parent in filter(os.path.isabs, (environ.get("XDG_RUNTIME_DIR", ""), f"{RUN_USER}/{uid}")):
        if _is_own_folder(parent, uid, forbidden=OTHERS):
            return f"{parent}/sot/sessions/sot.sock"
    return f"{TMP}/sot-{uid}/sessions/sot.sock"


def find_node_sockets(environ: Mapping[str, str], comm_home: str) -> Iterator[str]:
    """Yield the socket paths of the nodes that serve the mail folder ``comm_home``.

    Each node writes its mail folder and its socket path to a lock file. This function reads the lock files in all of
    :func:`folders`, skipping invalid files and folders that are not private to this user. A killed node leaves its lock
    file behind, so a socket may have no listener.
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
            served, path = _read_lock_file(os.path.join(folder, name))
            if path and path not in found and served == real:
                found.add(path)
                yield path


def find_own_lock_sockets(state: str, host: str) -> list[str]:
    """Return the socket paths in the lock files that the nodes of ``host`` keep in a comm folder's ``state`` folder."""
    try:
        names = sorted(name for name in os.listdir(state) if name.startswith(NODE_LOCK))
    except OSError:
        return []
    return [path for name in names if (path := _read_lock_file(f"{state}/{name}", host)[1])]


def _read_lock_file(lock_file: str, host: str = "") -> tuple[str, str]:
    """Return the comm folder and the socket named in a node's lock file, or two empty strings if it is invalid.

    :param host: if given, the file of a node on any other host counts as invalid.
    """
    try:
        fd = os.open(lock_file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            record = json.loads(os.read(fd, LOCK_FILE_BYTES))
        finally:
            os.close(fd)
        served, path = record["comm_home"], record["socket"]
        if host and record["host"] != host:
            return "", ""
    except (OSError, ValueError, TypeError, KeyError, RecursionError):
        return "", ""
    if not isinstance(served, str) or not isinstance(path, str) or not os.path.isabs(path) or "\0" in path:
        return "", ""
    return served, path


def make_private_folder(path: str) -> None:
    """Create a socket folder with mode 0700 if it is missing, and check that it is private.

    *Errors*: :class:`FolderError` if it cannot be created or fails :func:`check_private_folder`.
    """
    try:
        os.mkdir(path, PRIVATE)
        os.chmod(path, PRIVATE)  # the umask may have cleared some of the bits
    except FileExistsError:
        pass
    except OSError as error:
        raise FolderError(
            f"the socket folder {path} cannot be created ({error.strerror})",
            hint="set XDG_RUNTIME_DIR to a local folder that you own, or set node.socket in the config",
        ) from error
    check_private_folder(path)


def check_private_folder(path: str) -> None:
    """Check that no other user can put a socket into a folder. *Errors*: :class:`FolderError`."""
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


def is_locked(path: str) -> bool:
    """Return whether another process holds a lock file, without creating it. *Errors*: OSError."""
    try:
        fd = open_regular(path, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


def lock_path(socket: str) -> str:
    """Return the path of the lock file that a node keeps beside its socket."""
    return socket.removesuffix(".sock") + LOCK_ENDING


def check_socket_path(path: str) -> None:
    """Check that a path is absolute and short enough for a Unix socket. *Errors*: :class:`FolderError`."""
    size = len(os.fsencode(path))
    if size > MAX_SOCKET_PATH_BYTES:
        raise FolderError(
            f"the socket path {path} is too long ({size} bytes; the limit is {MAX_SOCKET_PATH_BYTES})",
            hint="set node.socket in the config, or XDG_RUNTIME_DIR, to a shorter path",
        )
    if not os.path.isabs(path) or path.endswith("/") or "\0" in path:
        raise FolderError(f"{path!r} is not an absolute socket path")


def peer_credentials(sock: HasOptions) -> PeerProcess:
    """Return the credentials of the process at the other end of a connected Unix socket.

    *Errors*: OSError.
    """
    return PeerProcess(*system.peer_credentials(sock))


def _is_own_folder(path: str, uid: int, forbidden: int = 0) -> bool:
    try:
        found = os.stat(path)
    except (OSError, ValueError):
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == uid and not found.st_mode & forbidden
