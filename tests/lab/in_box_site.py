"""Calls that turn a box into a machine of a site: its disk, its homes, its users and its sshd."""

import os
import shutil
import subprocess
from pathlib import Path

from lab.blueprint import DISK
from lab.mounts import mount_at, mount_nfs3, mount_nfs4, unmount_at
from lab.server import EXPORT

EXPORTED_HOMES = f"{EXPORT}/home"
DISKS = "disks"
"""The folder of the guest's one disk that holds each box's local folders."""


def mount_folders(name, home, address, server, options, keep):
    """Mount an empty ``/tmp``, a local ``/var/tmp`` and the homes. The host's folders in ``keep`` stay readable."""
    for path in keep:
        mount_at(f"/run/keep{path}", path, "bind")
    for path, mode in (("/tmp", "1777"), ("/root", "755")):
        mount_at(path, "tmpfs", "tmpfs", f"mode={mode}")
    mount_at("/run/disk", DISK, "ext4")
    for path in ("/var/tmp",) if home.startswith("nfs") else ("/var/tmp", "/home"):
        os.makedirs(local := f"/run/disk/{DISKS}/{name}{path}", exist_ok=True)
        mount_at(path, local, "bind")
    os.chmod("/var/tmp", 0o1777)
    unmount_at("/run/disk")
    if home == "nfs4":
        mount_nfs4("/home", address, options, f"{server}:/home")
    elif home == "nfs3":
        mount_nfs3("/home", options, f"{server}:{EXPORTED_HOMES}")
    elif home != "disk":
        mount_at(EXPORT, DISK, "ext4")
        if home == "server-bind":
            mount_at("/home", EXPORTED_HOMES, "bind")
    for path in keep:
        mount_at(path, f"/run/keep{path}", "bind")


def write_files(files):
    for path, text in files.items():
        os.makedirs(os.path.dirname(path), exist_ok=True)
        Path(path).write_text(text)


def make_home(home, uid, files, command):
    """Create a home with these private files and a link to the ``sotbus`` command, unless it exists."""
    if os.path.exists(home):
        return
    write_files({f"{home}/{name}": text for name, text in files.items()})
    os.makedirs(f"{home}/.local/bin")
    os.symlink(command, f"{home}/.local/bin/sotbus")
    for name in files:
        os.chmod(f"{home}/{name}", 0o600)
    for path in (home, *Path(home).rglob("*")):
        os.lchown(path, uid, uid)


def start_sshd(program):
    os.mkdir("/run/sshd")
    os.chmod("/run/box/host_key", 0o600)
    subprocess.run([program, "-f", "/run/box/sshd_config", "-E", "/run/box/sshd.log"], check=True)


def become(uid, argv, environ):
    """Replace this call with a user's command, whose errors go to its standard output."""
    os.setgroups([])
    os.setgid(uid)
    os.setuid(uid)
    os.umask(0o022)
    os.dup2(1, 2)
    os.execve("/usr/bin/env", ["env", "--default-signal", *argv], environ)


def wipe(name):
    """Empty a box's local disk. Call it on the server."""
    shutil.rmtree(f"{EXPORT}/{DISKS}/{name}")
