"""Mounts of cluster file systems as mountinfo lists them: type, source and the file system's options."""

from __future__ import annotations

from pathlib import Path

from support.world import EXT4

LUSTRE_NAME = "lustre 10.0.0.1@o2ib:10.0.0.2@o2ib:/home"
LUSTRE = f"{LUSTRE_NAME} rw,checksum,flock,nouser_xattr,lruresize,lazystatfs,nouser_fid2path,verbose,encrypt"
LUSTRE_LOCAL = f"{LUSTRE_NAME} rw,localflock,user_xattr,lazystatfs"
GPFS = "gpfs home rw"
CEPHFS = "ceph 10.0.0.1:6789,10.0.0.2:6789:/ rw,name=admin,secret=<hidden>,acl,mds_namespace=cephfs"

CONTAINER = "20 1 0:30 / / rw,relatime - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w\n"
"""The root file system of a container."""


def name(mount: str) -> str:
    """Return the value of ``[comm] shared_locks`` for a mount."""
    return mount.rpartition(" ")[0]


def mountinfo(point: Path, mount: str, first: str = EXT4, root: str = "/") -> str:
    """Return a mountinfo with the lines ``first``, and the folder ``root`` of ``mount`` at ``point``."""
    return f"{first}22 21 0:50 {root} {point} rw,relatime - {mount}\n"
