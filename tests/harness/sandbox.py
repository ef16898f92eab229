"""Run a command as an ordinary user, with private process, network and mount namespaces.

Both agents leave daemons behind, and sockets at fixed paths. The command reaches only loopback, and has its own /tmp
and /run, which hides the developer's node, tmux server and systemd. See unshare(1), util-linux 2.38 or later.
"""

import os
from pathlib import Path

SCRATCH = Path("/run/home")
"""Where the command sees its scratch folder. Not in /tmp, which Codex's default sandbox makes writable."""

UID = 1000

ACCOUNT = f"me:*:{UID}:{UID}::{SCRATCH}/me:/bin/bash"
"""The sandbox's own user. ssh and sshd need one, and the machine's account with this ID may be missing or locked."""

SETUP = f"""
set -e
ip link set lo up
mount -n -t tmpfs -o mode=755 tmpfs /run
mkdir {SCRATCH} /run/tmp
mount -n --bind "$1" {SCRATCH}
shift
(grep ^root: /etc/passwd; echo '{ACCOUNT}') >/run/passwd
mount -n --bind /run/passwd /etc/passwd
mount -n -t tmpfs tmpfs /run/tmp
while [ "$1" != -- ]; do
    case $1 in /tmp/*) mkdir -p "/run$1"; mount -n --bind "$1" "/run$1" ;; esac
    shift
done
shift
mount -n --move /run/tmp /tmp
# This shell remains process 1, to reap orphans.
setsid unshare --map-user={UID} --map-group={UID} "$@" &
wait $!
"""


def sandboxed(command, scratch, keep):
    """Return the command line that runs `command` in a sandbox.

    :param scratch: the folder to mount at `SCRATCH`.
    :param keep: folders that must remain visible even if they are in /tmp.
    """
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0:
        unshare += ["--user", "--map-root-user"]
    return [*unshare, "sh", "-c", SETUP, "sh", scratch, *keep, "--", *command]
