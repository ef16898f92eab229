"""The boxes of a night. Each has its own mounts, host name, disk and clocks.

They share the night's private network and PID namespace, whose first process runs this module.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import uuid
from contextlib import suppress
from pathlib import Path

from nights.clock import SECOND, Clock, all_pids
from nights.journal import NIGHT

HOME = "/run/home/ann"

ENVIRON = {
    "HOME": HOME,
    "USER": "ann",
    "PATH": f"{NIGHT}/bin:/usr/bin:/bin:/usr/sbin",
    "XDG_RUNTIME_DIR": "/run/user/0",
    "LANG": "C.UTF-8",
}

SSH = """#!/bin/sh
case " $* " in *" -O "*) exit 255 ;; esac
while [ $# -gt 0 ] && [ ! -d "/run/night/etc/${1#*@}" ]; do [ "$1" != -G ] || only_config=1; shift; done
box=${1#*@}; shift; [ "$1" != -- ] || shift
[ -z "$only_config" ] || exec printf 'hostname %s\\nuser ann\\nport 22\\n' "$box"
if [ -e /etc/cut ] || [ -e "/run/night/etc/$box/cut" ]; then
    echo "ssh: connect to host $box port 22: No route to host" >&2; exit 255
fi
read -r pid <"/run/night/etc/$box/pid"
env -i HOME="$HOME" USER=ann PATH="$PATH" XDG_RUNTIME_DIR=/run/user/0 nsenter -t "$pid" -m -u sh -c "cd; $*"
status=$?; exit $((status > 128 ? 255 : status))
"""

PHONE = """#!/bin/sh
[ -n "$SOTBUS_WAKE_EVENT" ] && [ ! -e /etc/offline ] && exec cat >>/etc/phone
"""

BOOT = """
set -e
hostname $1
mount --bind $2 /run/home
mount --bind /run/night/disks/$1/var /var/tmp
mount -t tmpfs -o mode=700 tmpfs /run/user/0
mount --bind /run/night/etc/$1/boot_id /proc/sys/kernel/random/boot_id
mount --bind /run/night/etc/$1/stat /proc/stat
mount --bind /run/night/etc/$1 /etc
echo $$
read -r never
"""


def shell(line):
    subprocess.run(["sh", "-ec", line], check=True, env=ENVIRON)


def build(layout, work, days_ahead):
    """Prepare the namespaces, and return the clock and the boxes by name. No box is running yet."""
    shell(f"mount -t tmpfs tmpfs /run; mkdir -p /run/home /run/user/0 {NIGHT}/bin {NIGHT}/agents")
    shell("ip link set lo up; ip link add eth0 type veth peer eth1; ip link set eth0 up; ip link set eth1 up")
    shutil.copy(work / "preload.so", NIGHT)
    (NIGHT / "bin/sotbus").symlink_to(Path(sys.executable).with_name("sotbus"))
    (NIGHT / "claude").symlink_to(os.path.realpath(sys.executable))
    for name, text in (("ssh", SSH), ("phone", PHONE)):
        (NIGHT / "bin" / name).write_text(text)
        (NIGHT / "bin" / name).chmod(0o755)
    clock = Clock(days_ahead)
    if layout.shares_home:
        clock.serve(NIGHT)
    return clock, {name: Box(name, layout, clock) for name in layout.boxes}


def command_line(pid):
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
    return ""


def status(pid):
    """Return a process's state and its parent."""
    with suppress(OSError):
        state, parent = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:2]
        return state, int(parent)
    return "Z", 0


def descendants(pid):
    return [each for child in all_pids() if status(child)[1] == pid for each in (child, *descendants(child))]


def send_signal(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


class Box:
    def __init__(self, name, layout, clock):
        number = layout.boxes.index(name)
        self.name, self._clock, self._offsets = name, clock, clock.boxes[number]
        self.etc, self.disk = NIGHT / "etc" / name, NIGHT / "disks" / name
        self.home = (NIGHT / "disks/server" if layout.shares_home else self.disk) / "home/ann"
        self.is_up, self._cuts = False, set()
        shell(
            f"mkdir -p {self.disk} {self.etc}; mount -t tmpfs -o size=24m tmpfs {self.disk};"
            f"mkdir -p {self.home} {self.disk}/var; ip address add 10.77.0.{number + 1}/24 dev eth0;"
            f"cp /etc/ld.so.cache {self.etc}; ln -s {number} {self.etc}/box-number"
        )
        shared = "2 1 0:50 / /run/home rw - nfs4 server:/home rw,vers=4.2,local_lock=none\n"
        for file, text in {
            "passwd": f"ann:x:0:0::{HOME}:/bin/sh\n",
            "group": "ann:x:0:\n",
            "nsswitch.conf": "hosts: files\n",
            "hosts": "".join(f"10.77.0.{at} {box}\n" for at, box in enumerate(layout.boxes, 1)),
            "machine-id": f"{number + 1:032x}\n",
            "mountinfo": "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n" + shared * layout.shares_home,
            "ld.so.preload": f"{NIGHT}/preload.so\n",
            "phone": "",
        }.items():
            (self.etc / file).write_text(text)

    def boot(self):
        (self.etc / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self._offsets.boot = self._offsets.monotonic = int(2 - self._clock.now) * SECOND
        self.set_date(0)
        words = ["unshare", "-m", "-u", "sh", "-c", BOOT, "init", self.name, self.home.parent]
        self._init = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=ENVIRON)
        (self.etc / "pid").write_text(f"{int(self._init.stdout.readline())}\n")
        self._namespace, self.is_up = os.readlink(f"/proc/{self._init.pid}/ns/uts"), True
        self.connect("off")

    def power_off(self):
        self.is_up = False
        send_signal(self.pids(), signal.SIGSTOP)
        self.cut("off")
        send_signal(self.pids(), signal.SIGKILL)

    def shut_down(self):
        """Send SIGTERM to everything, as init does, and give it a moment."""
        pids = [pid for pid in self.pids() if pid != self._init.pid]
        send_signal(pids, signal.SIGTERM)
        send_signal(pids, signal.SIGCONT)
        self._clock.run_until(self._clock.now + 1)
        self.power_off()

    def sleep(self):
        self.is_up, self._slept_at = False, self._clock.now
        self._sleepers = [pid for pid in self.pids() if status(pid)[0] != "T"]
        send_signal(self._sleepers, signal.SIGSTOP)
        self.cut("sleep")
        (self.etc / "offline").touch()

    def wake(self):
        self.is_up = True
        self._offsets.monotonic -= int(self._clock.now - self._slept_at) * SECOND
        send_signal(reversed(self._sleepers), signal.SIGCONT)

    def go_online(self):
        (self.etc / "offline").unlink(missing_ok=True)
        self.connect("sleep")

    def cut(self, reason):
        self._cuts.add(reason)
        self._offsets.is_cut = True
        (self.etc / "cut").touch()
        for pid in all_pids():
            if f"{NIGHT}/bin/ssh " in command_line(pid):
                send_signal(descendants(pid), signal.SIGKILL)

    def connect(self, reason):
        self._cuts.discard(reason)
        if not self._cuts:
            self._offsets.is_cut = False
            (self.etc / "cut").unlink(missing_ok=True)

    def set_date(self, by_s):
        self._offsets.wall += by_s * SECOND
        self._clock.note_step()
        (self.etc / "stat").write_text(f"btime {(self._offsets.wall - self._offsets.boot) // SECOND}\n")

    def fill_disk(self):
        with suppress(OSError), open(self.disk / "filler", "ab", 0) as file:
            while True:
                file.write(bytes(1 << 18))

    def free_disk(self):
        (self.disk / "filler").unlink()

    def pids(self):
        found = []
        for pid in all_pids():
            with suppress(OSError):
                found += [pid] * (os.readlink(f"/proc/{pid}/ns/uts") == self._namespace)
        return found

    def start(self, *words, environ=(), **options):
        inside = ["nsenter", "-t", str(self._init.pid), "-m", "-u", *words]
        return subprocess.Popen(inside, env=ENVIRON | dict(environ), start_new_session=True, **options)

    def run(self, line):
        """Run a shell command as the person, and return its exit status and output."""
        with tempfile.TemporaryFile("w+", dir=NIGHT) as output:
            process = self.start("sh", "-c", f"cd; {line}", stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            self._clock.run_until(self._clock.now + 120, lambda: process.poll() is not None)
            output.seek(0)
            return process.poll(), output.read()
