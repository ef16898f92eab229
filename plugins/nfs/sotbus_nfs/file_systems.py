"""The descriptions of NFS, and the checks of this machine's NFS client."""

from __future__ import annotations

import errno
import fcntl
import os

from sotbus import api

RECOVER_LOST_LOCKS = "/sys/module/nfs/parameters/recover_lost_locks"
"""With Y the client keeps writing after it lost a lease, as if it had held the lock all along."""

UNIQUIFIERS = ("/sys/fs/nfs/net/nfs_client/identifier", "/sys/module/nfs/parameters/nfs4_unique_id")
"""What the client adds to its host name to identify itself to a server; usually nothing."""


def _parameter(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return file.readline().strip().decode(errors="replace")
    except OSError:
        return ""  # no NFS client is loaded


def recovers_lost_locks(path: str = RECOVER_LOST_LOCKS) -> bool:
    """Whether this kernel's NFS client retakes lost locks by itself, which defeats the fence."""
    return _parameter(path).startswith(("Y", "1"))


def check_recovery(_mount: api.Mount) -> str:
    if recovers_lost_locks(RECOVER_LOST_LOCKS):
        raise api.SotbusError(
            "nfs.recover_lost_locks=Y: a box that loses its connection while holding a lock can overwrite "
            "messages filed in the meantime",
            hint=f"as root: echo N > {RECOVER_LOST_LOCKS}, and remove the option from the kernel and module parameters",
        )
    return "nfs.recover_lost_locks is off"


class Nfs(api.FileSystem):
    """Before version 4, sot-comm does not rely on its locks between machines."""

    name = "NFS"
    types = frozenset(["nfs"])
    network = True
    fresh_reads = True  # close-to-open consistency, nfs(5)
    stale_options = ("nocto",)
    local_lock_options = ("nolock", "local_lock=all", "local_lock=flock", "local_lock=posix")
    watch_interval_s = 1.0  # each check is a request to the server
    temp_prefixes = (".nfs",)  # a removed file that is still open
    checks = (("nfs-recovery", check_recovery),)
    shared_as = "NFS v4 with local_lock=none"
    mount_options = "vers=4.2,local_lock=none"
    stale_remedy = "mount it on both boxes without nocto; if that does not help, with lookupcache=none (nfs(5))"


class Nfs4(Nfs):
    """The client turns flock(2) into a lock on the server, which ends with the client's lease.

    Writes through a locked descriptor are sent under that lock and fail with EIO once it is lost. That is the fence.
    """

    types = frozenset(["nfs4"])
    lock_name = "nfs4"
    leased = True
    polling = True  # a blocked waiter can sleep long past an unlock
    client_remedy = "rename one of them, or set nfs.nfs4_unique_id there, then remount"

    def open(self, path: str, flags: int, mode: int) -> int:
        """Open without a delegation (RFC 8881, 10.4): O_DIRECT asks for none, and is cleared afterwards.

        A client that is cut off cannot return a delegation, so all others would wait for its lease, usually 90 s.
        """
        try:
            fd = os.open(path, flags & ~os.O_APPEND | os.O_DIRECT, mode)  # NFS refuses the two together
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            return os.open(path, flags, mode)
        try:
            fcntl.fcntl(fd, fcntl.F_SETFL, flags & (os.O_APPEND | os.O_NONBLOCK))
        except BaseException:
            os.close(fd)
            raise
        return fd

    def client_name(self) -> str:
        return " ".join([os.uname().nodename, *map(_parameter, UNIQUIFIERS)])


FILE_SYSTEMS = (Nfs4(), Nfs())
