"""A real ``systemd --user`` for an ordinary user, in private namespaces with their own /run, /tmp and network.

The manager gets a new control group below the test's own, and sees no other. All of it ends with the namespaces.
"""

import os
import shlex
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

from support.paths import ROOT
from support.tools import require_root, require_tool, skip_or_fail
from support.world import until

UID, HOST, HOME = 1000, "vm", "/run/scratch/home"
RUNTIME = f"/run/user/{UID}"
UNIT = f"sotbus-{HOST}.service"
MANAGER = "/usr/lib/systemd/systemd"

BOOT = f"""
set -e
hostname {HOST}
ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/scratch /run/tmp /run/sshd /run/systemd/system /run/user
mount --bind "$1" /run/scratch
shift
mount -t tmpfs tmpfs /run/tmp
for kept; do
    case $kept in /tmp/*) mkdir -p "/run$kept"; mount --bind "$kept" "/run$kept" ;; esac
done
mount --move /run/tmp /tmp
(grep -E '^(root|sshd):' /etc/passwd; echo 'me:*:{UID}:{UID}::{HOME}:/bin/sh') >/run/passwd
echo '127.0.0.1 localhost {HOST}' >/run/hosts
echo 0123456789abcdef0123456789abcdef >/run/machine-id
for name in passwd hosts machine-id; do mount --bind /run/$name /etc/$name; done
mount -t tmpfs -o mode=755 tmpfs /etc/systemd
mount -t tmpfs -o mode=755 tmpfs /sys/fs
mkdir /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir /sys/fs/cgroup/manager
chown -R {UID}:{UID} /sys/fs/cgroup/manager
echo ready
read -r _  # as process 1, this shell reaps orphans
"""

AS_USER = ("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups")


class ManagedBox:
    """The namespaces. ``home`` is the user's home folder as the test sees it."""

    def __init__(self, scratch, group):
        self.home = scratch / "home"
        self.units = self.home / ".config/systemd/user"
        self.environ = {
            "HOME": HOME,
            "USER": "me",
            "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin",
            "XDG_RUNTIME_DIR": RUNTIME,
        }
        self.home.mkdir()
        os.chown(self.home, UID, UID)
        scratch.chmod(0o755)
        unshare = ["unshare", "--cgroup", "--mount", "--net", "--uts", "--ipc", "--pid", "--kill-child", "--mount-proc"]
        boot = [*unshare, "sh", "-c", BOOT, "sh", scratch, ROOT, sys.prefix, sys.base_prefix]
        self._children = []
        self._holder = subprocess.Popen(
            ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', group, *boot],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def boot(self):
        assert self._holder.stdout.readline() == b"ready\n"
        self._init = Path(f"/proc/{self._holder.pid}/task/{self._holder.pid}/children").read_text().strip()
        self.log_in()

    def log_in(self):
        """Create the runtime folder and start the manager, as logind does."""
        self.run(f"install -d -m 700 -o {UID} -g {UID} {RUNTIME}", as_root=True)
        start = f"echo $$ >/sys/fs/cgroup/manager/cgroup.procs && exec {shlex.join(AS_USER)} {MANAGER} --user"
        self._manager = self.start(start, as_root=True, PATH="/usr/bin:/bin")
        until(lambda: self._manager.poll() is not None or self.run("systemctl --user show -p Version", None))
        assert self._manager.poll() is None

    def log_out(self):
        self.run("systemctl --user exit")
        self._manager.wait()
        self.run(f"rm -r {RUNTIME}", as_root=True)

    def start(self, script, *, as_root=False, stdout=subprocess.DEVNULL, **environ):
        """Start a shell script in the home folder. A variable whose value is None is unset."""
        enter = ["nsenter", "-t", self._init, "--cgroup", "--mount", "--net", "--uts", "--ipc", "--pid"]
        words = [*enter, *(() if as_root else AS_USER), "sh", "-c", f"set -e; cd {HOME}; {script}"]
        given = {name: value for name, value in (self.environ | environ).items() if value is not None}
        self._children.append(subprocess.Popen(words, env=given, stdin=subprocess.DEVNULL, stdout=stdout, text=True))
        return self._children[-1]

    def run(self, script, status=0, **options):
        """Return a script's output and errors. With the status None, return ``""`` if it fails."""
        process = self.start(f"exec 2>&1; {script}", stdout=subprocess.PIPE, **options)
        shown = process.communicate()[0]
        assert status in (None, process.returncode), shown
        return "" if status is None and process.returncode else shown

    def write(self, name, text):
        self.run(f'mkdir -p "$(dirname {name})"; printf %s {shlex.quote(text)} >{name}')

    def show(self, name, unit=UNIT):
        return self.run(f"systemctl --user show --value -p {name} {unit}").strip()

    def close(self):
        self._holder.communicate()  # process 1 exits, and the kernel ends the rest
        for child in self._children:
            child.wait()


def _own_control_group():
    mounts = (line.split() for line in Path("/proc/self/mounts").read_text().splitlines())
    root = next((mount[1] for mount in mounts if mount[2] == "cgroup2"), None)
    own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    if not (root and os.access(root + own, os.W_OK)):
        skip_or_fail("needs a writable cgroup2 hierarchy")
    return root + own


def _remove_group(group):
    for folder, _, _ in os.walk(group, topdown=False):
        with suppress(OSError):  # its last processes may still be exiting
            os.rmdir(folder)
    return not os.path.exists(group)


@contextmanager
def control_group():
    """Create a control group for a manager. Its processes must be ending when the block does."""
    require_root("a control group and namespaces for systemd")
    for name, package in {"systemctl": "systemd", "ip": "iproute2", "nsenter": "util-linux"}.items():
        require_tool(name, package)
    group = tempfile.mkdtemp(prefix="sotbus-test-", dir=_own_control_group())
    try:
        os.chmod(group, 0o755)
        yield group
    finally:
        until(lambda: _remove_group(group))


@contextmanager
def managed_box(scratch):
    with control_group() as group:
        box = ManagedBox(scratch, group)
        try:
            box.boot()
            yield box
        finally:
            box.close()
