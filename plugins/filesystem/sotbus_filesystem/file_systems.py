"""The descriptions of this machine's own file systems, and of those that are known not to be."""

from __future__ import annotations

from sotbus import api

DISK_TYPES = {"linux": ["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs"], "darwin": ["apfs", "hfs"]}

LOCAL_FILE_SYSTEMS = frozenset(DISK_TYPES[api.system.NAME])


class Disk(api.FileSystem):
    types = LOCAL_FILE_SYSTEMS
    lock_name = "local"
    one_machine = own_disk = fresh_reads = True


class Tmpfs(api.FileSystem):
    types = frozenset(["tmpfs"])
    one_machine = volatile = fresh_reads = True


class Ramfs(api.FileSystem):
    types = frozenset(["ramfs"])
    volatile = True


class Overlay(api.FileSystem):
    """A write to one of its layers need not show, so reads are not proved fresh."""

    types = frozenset(["overlay"])
    one_machine = True


class NetworkFileSystem(api.FileSystem):
    """Known not to be local. Another plugin may describe any of them in full."""

    types = frozenset(
        [
            *("cifs", "smb3", "smbfs", "ncpfs", "afs", "coda", "9p", "ceph", "ocfs2", "gfs2"),
            *("pvfs2", "orangefs", "fuse.glusterfs", "fuse.ceph-fuse", "fuse.s3fs"),
            *("fuse.rclone", "fuse.davfs", "fuse.gcsfuse", "fuse.juicefs", "fuse.curlftpfs", "fuse.mfs"),
            *("wekafs", "panfs", "dvs", "cvfs", "snfs", "acfs", "ibrix", "fhgfs", "gfs", "auristorfs", "ncp"),
            *("glusterfs", "davfs", "sshfs", "fuse.daos", "fuse.quobyte", "fuse.lizardfs", "fuse.moosefs"),
            *("fuse.seaweedfs", "fuse.alluxio-fuse", "afpfs", "webdav"),
        ]
    )
    network = True
    # MooseFS keeps its locks local with mfsnobsdlocks, but only 'doctor --probe --peer' detects that.
    local_lock_options = (
        *("localflocks", "lockproto=lock_nolock"),  # GFS2 and OCFS2
        "nobrl",  # CIFS
        "flock=local",  # AFS
    )


class Sshfs(NetworkFileSystem):
    """It asks the server for a file's size at each open, but the kernel keeps the old size for up to a second."""

    types = frozenset(["fuse.sshfs"])

    def open(self, path: str, flags: int, mode: int) -> int:
        """Open a file and refresh its size. Reads would end at the old size, and miss what another box has written."""
        fd = super().open(path, flags, mode)
        api.system.refresh_status(fd)
        return fd


class Lustre(api.FileSystem):
    """Its locks reach all clients only with the option ``flock`` (mount.lustre(8))."""

    types = frozenset(["lustre"])
    network = True
    local_lock_options = ("localflock", "noflock", "nolock")
    mount_options = "flock"

    def local_locks(self, mount: api.Mount) -> str:
        # Before 2.13, noflock was the default and was not listed.
        return super().local_locks(mount) or ("" if mount.first_option(["flock"]) else "is mounted without flock")


class Gpfs(api.FileSystem):
    """Also called Storage Scale. Its flock(2) excludes only the processes of one node."""

    types = frozenset(["gpfs"])
    network = needs_fcntl = True


class BeeGfs(api.FileSystem):
    """Its locks are local by default. The mount's option ``cfgFile`` names the file that can change that."""

    types = frozenset(["beegfs"])
    network = True
    mount_options = "tuneUseGlobalFileLocks = true in its cfgFile"

    def local_locks(self, mount: api.Mount) -> str:
        options = dict(option.partition("=")[::2] for option in mount.super_options)
        try:
            with open(options.get("cfgFile", ""), errors="replace") as file:
                settings = dict("".join(line.split()).partition("=")[::2] for line in file)
        except OSError:
            settings = {"tuneUseGlobalFileLocks": "true"}  # unknown, as in a container; the declaration stands
        is_global = (settings | options).get("tuneUseGlobalFileLocks", "false").lower() not in ("false", "0", "no", "n")
        return "" if is_global else "is mounted without tuneUseGlobalFileLocks"


FILE_SYSTEMS = (Disk(), Tmpfs(), Ramfs(), Overlay(), NetworkFileSystem(), Sshfs(), Lustre(), Gpfs(), BeeGfs())
