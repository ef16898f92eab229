"""Boxes with a real sshd and ordinary users, who have installed sotbus in ``~/.local/bin`` and nothing else.

Each box has its own network, mounts, host name and processes. All its processes end with its first one.
"""

import os
import select
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from netns.boxes import OWN_DISK, Namespace, wait_until
from support.config_files import load_config
from support.paths import ROOT
from support.tools import require_tool
from support.user_manager import MANAGER, control_group

from sotbus.config import peers

USERS = {"ann": 1000, "bob": 1001, "cy": 1002, "svc": 1003}

PASSWORD = "sesame"
PASSWORD_HASH = "$6$sotbus$0Gh6XiSBH03vre.igdUuSgOQjp8iVMWkBRGNIjFQhun3BQLFeC3n9UmDi.tXOT7QbWVXpFW0gzSmcm6HwGzGX."

BOOT = """
set -e
base=$1 home=$2; hostname=$3; shift 3
echo "$hostname" >/proc/sys/kernel/hostname
mount -n -t tmpfs -o mode=755 tmpfs /run
mkdir /run/sshd /run/box /run/home
mount -n --bind "$base" /run/box
mount -n --bind "$home" /run/home
for file in passwd shadow group hosts resolv.conf; do mount -n --bind /run/box/$file /etc/$file; done
[ ! -e /etc/machine-id ] || mount -n --bind /run/box/machine-id /etc/machine-id
# The users need the interpreter and the checkout, which may lie below a private folder or one that is replaced.
for path; do mkdir -p "/run/keep$path"; mount -n --bind "$path" "/run/keep$path"; done
mount -n -t tmpfs -o mode=755 tmpfs /root
mount -n -t tmpfs -o mode=755 tmpfs /home
mount -n --bind /run/box/tmp /var/tmp
mount -n --bind /run/box/tmp /tmp
for path; do mkdir -p "$path"; mount -n --bind "/run/keep$path" "$path"; done
"$SSHD" -f /run/box/sshd_config -E /run/box/sshd.log
echo up
cat
"""

START_MANAGER = """
set -e
uid=$1; shift
mkdir -p /run/systemd/system
install -d -m 700 -o $uid -g $uid /run/user/$uid
mount -n -t tmpfs -o mode=755 tmpfs /etc/systemd
mount -n -t tmpfs -o mode=755 tmpfs /sys/fs
mkdir /sys/fs/cgroup
mount -n -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir /sys/fs/cgroup/manager
chown -R $uid:$uid /sys/fs/cgroup/manager
echo $$ >/sys/fs/cgroup/manager/cgroup.procs
exec setsid --fork setpriv --reuid=$uid --regid=$uid --clear-groups env -i "$@"
"""

SSHD_CONFIG = """
HostKey /run/box/host_key
PidFile /run/sshd.pid
UsePAM no
Subsystem sftp internal-sftp
KexAlgorithms curve25519-sha256
SetEnv PYTHONPATH=/run/box/site
"""

SSH_CONFIG = "Host *\n  StrictHostKeyChecking no\n  UserKnownHostsFile /dev/null\n  LogLevel ERROR\n"

FILE_SERVER = "fs"

HOMES = {
    "disk": None,
    "server": None,
    "nfs4": f"nfs4 {FILE_SERVER}:/run/home rw,vers=4.2,local_lock=none",
    "nfs3": f"nfs {FILE_SERVER}:/run/home rw,vers=3,local_lock=none",
    "sshfs": None,
}
"""Where a box has its homes, and the mount that sotbus is shown there in place of the real one.

All but ``disk`` are the same folders. ``server`` sees them on its own disk, and ``sshfs`` mounts them from that box.
"""

SIMULATE_NFS = """
from sotbus.comm import Box
Box.__init__.__defaults__ = ("/run/box/mountinfo", "/proc")
"""

END = "--- exit status "


def etc_files(homes, hosts):
    """The files in ``/etc`` that name the users and the boxes."""
    users = "".join(f"{user}:x:{uid}:{uid}::{homes}/{user}:/bin/bash\n" for user, uid in USERS.items())
    return {
        "passwd": f"root:x:0:0::/root:/bin/sh\nsshd:x:100:65534::/run/sshd:/usr/sbin/nologin\n{users}",
        "shadow": "".join(f"{user}:{PASSWORD_HASH}:::::::\n" for user in USERS),
        "group": "root:x:0:\n" + "".join(f"{user}:x:{uid}:\n" for user, uid in USERS.items()),
        "hosts": f"127.0.0.1 localhost\n{hosts}",
        "resolv.conf": "nameserver 127.0.0.1\n",
    }


class Shell:
    """A user's shell on a box, and one session of sotbus."""

    timeout_s = 90
    """How long a command may print nothing."""

    def __init__(self, box, user):
        self.box, self.user = box, user
        self.home = box.homes / user
        self.folder = self.home / ".config/sotbus"
        self.config = self.folder / f"{box.name}.toml"
        self.process = box.popen(user, "sh")
        self.run(f"mkdir -p ~/{box.name} && cd ~/{box.name} && export SOT_COMM_SELF_FILE=$PWD/self")

    def start(self, line):
        self._last_command, self._last_output = line, ""
        self.process.stdin.write(f"{{ {line}\n}} </dev/null; echo {END}$?\n".encode())
        self.process.stdin.flush()

    def finish(self, status=0):
        """The output of the command that was started."""
        text = b""
        while END.encode() not in text or not text.endswith(b"\n"):
            assert select.select([self.process.stdout], [], [], self.timeout_s)[0], text
            text += (more := os.read(self.process.stdout.fileno(), 65536))
            assert more, text
        output, _, ended = text.decode().rpartition(END)
        self._last_output = output
        assert status in (None, int(ended)), output
        return output

    def run(self, line, status=0):
        self.start(line)
        return self.finish(status)

    def write(self, name, text):
        """Replace a file atomically. A node whose ssh reads half a config does not log in again for 35 minutes."""
        path, new = f"~/{name}", f"~/{name}.new"
        prepare = f'mkdir -p "$(dirname {path})" && {{ [ ! -e {path} ] || cp -p {path} {new}; }}'
        self.run(f"{prepare} && cat >{new} <<'END' && mv {new} {path}\n{text}\nEND\n")

    def peers(self):
        path = self.folder / f"{self.box.name}.peers.toml"
        found, problems = peers.validate(str(path), path.read_bytes() if path.exists() else b"")
        assert not problems
        return {peer.name: peer for peer in found}

    def settings(self):
        """The hub and the listen address."""
        config = load_config(self.config)
        return config.hub, config.plugin_tables.get("zmq", {}).get("listen")

    def files(self):
        return {path.name: path.read_bytes() for path in self.folder.glob("*") if path.suffix in (".toml", ".key")}

    def close(self):
        """Call it after the end of the box, which also ends a command that still runs.

        It prints the last command and its output, so that the report of a wait that timed out shows what it saw.
        """
        print(f"{self.user}@{self.box.name}$ {self._last_command[:200]}\n{self._last_output[-1500:]}")
        self.process.communicate(timeout=10)


class SshBox(Namespace):
    def __init__(self, base, name, number, homes, hosts):
        self.name, self.address, self.base, self.homes = name, f"10.78.0.{number}", base / name, homes
        files = {
            **etc_files("/run/home", hosts),
            "machine-id": f"{number:032x}\n",
            "sshd_config": SSHD_CONFIG,
        }
        for folder in ("tmp", "site"):
            (self.base / folder).mkdir(parents=True)
        (self.base / "tmp").chmod(0o1777)
        for file, text in files.items():
            (self.base / file).write_text(text)
        shutil.copy(base / "key", self.base / "host_key")
        keep = sorted({str(ROOT), sys.prefix, sys.base_prefix} - {"/usr"})
        isolate = ("--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc")
        sshd = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
        super().__init__(*isolate, "env", f"SSHD={sshd}", "sh", "-c", BOOT, "sh", self.base, homes, name, *keep)
        wait_until(lambda: ":22 " in self.run("ss", "-ltn"), f"sshd on {name}")

    def as_user(self, user, *words):
        home, uid = f"/run/home/{user}", USERS[user]
        enter = ["--net", "--mount", "--uts", f"--pid=/proc/{self.pid}/ns/pid_for_children", f"-S{uid}", f"-G{uid}"]
        environ = [f"HOME={home}", f"USER={user}", f"PATH={home}/.local/bin:/usr/bin:/bin", "PYTHONPATH=/run/box/site"]
        return ["nsenter", "--target", str(self.pid), *enter, "env", "-i", *environ, *words]

    def popen(self, user, *words):
        """Start a command as a user, in a session of its own. Its errors go to its standard output."""
        command = self.as_user(user, "setsid", *words)
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def as_root(self, *words):
        """Run a command among the box's own mounts and processes."""
        subprocess.run(self._root_command(*words), stdin=subprocess.DEVNULL, check=True)

    def _root_command(self, *words):
        enter = ["--net", "--mount", "--uts", f"--pid=/proc/{self.pid}/ns/pid_for_children"]
        return ["nsenter", "--target", str(self.pid), *enter, *words]

    def start_manager(self, user, group):
        """Start a user's ``systemd --user`` in a control group, which is the only one that the box then sees."""
        uid = USERS[user]
        environ = [f"HOME=/run/home/{user}", "PATH=/usr/bin:/bin", f"XDG_RUNTIME_DIR=/run/user/{uid}"]
        start = ["unshare", "--cgroup", "sh", "-c", START_MANAGER, "sh", str(uid), *environ, MANAGER, "--user"]
        in_group = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', group]
        with open(self.base / "manager.log", "wb") as log:
            command = [*in_group, *self._root_command(*start)]
            subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=True)

    def simulate_mount(self, mount):
        (self.base / "mountinfo").write_text(f"{OWN_DISK}22 21 0:40 / /run/home rw,relatime shared:2 - {mount}\n")
        (self.base / "site/sitecustomize.py").write_text(SIMULATE_NFS)

    def mount_sshfs(self, server):
        """Root mounts each home, because users may not open ``/dev/fuse``. It logs in to the server as the user."""
        usage = subprocess.run([require_tool("sshfs", "sshfs"), "-h"], capture_output=True, text=True, check=False)
        # Newer versions refuse an absolute symlink such as ~/.local/bin/sotbus, and older ones refuse this option.
        options = "allow_other,no_contain_symlinks" if "no_contain_symlinks" in usage.stdout else "allow_other"
        require_tool("/dev/fuse", "the fuse module of the kernel")
        (self.base / "ssh_config").write_text(f"{SSH_CONFIG}  IdentityFile /run/box/host_key\n")
        for user in USERS:
            home = f"/run/home/{user}"
            self.as_root("sshfs", "-F", "/run/box/ssh_config", "-o", options, f"{user}@{server}:{home}", home)

    def filter(self, rule):
        """Add a firewall rule for incoming packets."""
        self.run(
            "nft",
            f"add table inet f; add chain inet f i {{ type filter hook input priority 0; }}; add rule inet f i {rule}",
        )

    def close_ports(self):
        self.filter("tcp dport 7710-7809 reject with tcp reset")

    def open_ports(self):
        """The listening TCP ports, without that of sshd."""
        return {int(line.split()[3].rpartition(":")[2]) for line in self.run("ss", "-Hltn").splitlines()} - {22}

    def rename(self, name):
        """Change the host name. The other boxes go on resolving the old one."""
        command = f"echo {name} >/proc/sys/kernel/hostname"
        subprocess.run(["nsenter", "--target", str(self.pid), "--uts", "sh", "-c", command], check=True)
        self.name = name

    def use_ipv6_names(self):
        """Add an IPv6 address, and resolve the boxes' names only to those."""
        self.run("ip", "address", "add", f"{self.address.replace('10.78.0.', 'fd00::')}/64", "dev", "eth0", "nodad")
        hosts = self.base / "hosts"
        hosts.write_text(hosts.read_text().replace("10.78.0.", "fd00::"))

    def set_shell(self, program):
        passwd = self.base / "passwd"
        passwd.write_text(passwd.read_text().replace("/bin/bash", shutil.which(program)))

    def configure_sshd(self, lines):
        """Add to the server's config, and wait until it has been read."""
        with open(self.base / "sshd_config", "a") as config:
            config.write(f"{lines}\n")
        before = self.sshd_log().count("Server listening")
        enter = ["nsenter", "--target", str(self.pid), "--mount", f"--pid=/proc/{self.pid}/ns/pid_for_children"]
        wait_until(lambda: not subprocess.run([*enter, "test", "-s", "/run/sshd.pid"], check=False).returncode, "a pid")
        subprocess.run([*enter, "sh", "-c", "kill -HUP $(cat /run/sshd.pid)"], check=True)
        wait_until(lambda: self.sshd_log().count("Server listening") > before, f"sshd on {self.name}")

    def sshd_log(self):
        return (self.base / "sshd.log").read_text()

    def logins(self):
        return self.sshd_log().count("Accepted ")


class Network(ExitStack):
    """Boxes on one switch. Every user can log in everywhere with one key."""

    NAMES = ("desk", "gpu", "laptop", "lab", "node1")
    """The names that resolve on every box from the start. Any other does once its box exists."""

    def __init__(self, base):
        super().__init__()
        self.base, self.boxes, self._names = base, {}, list(self.NAMES)
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", base / "key"], check=True)
        self._groups = self.enter_context(ExitStack())  # a control group can be removed only after its box has ended
        self._shells = self.enter_context(ExitStack())
        self.switch = Namespace()
        self.callback(self.switch.close)
        self.switch.run("ip", "link", "add", "switch", "up", "type", "bridge")

    def box(self, name, home="disk"):
        """:param home: a key of ``HOMES``. For ``sshfs``, the box ``FILE_SERVER`` is made too if it is missing."""
        if home == "sshfs" and FILE_SERVER not in self.boxes:
            self.box(FILE_SERVER, "server")
        if name not in self._names:
            self._names.append(name)
            for other in self.boxes.values():
                with open(other.base / "hosts", "a") as file:
                    file.write(f"10.78.0.{len(self._names)} {name}\n")
        hosts = "".join(f"10.78.0.{number} {host}\n" for number, host in enumerate(self._names, 1))
        homes = self._homes(name if home == "disk" else "nfs")
        box = self.boxes[name] = SshBox(self.base, name, self._names.index(name) + 1, homes, hosts)
        self.callback(box.close)
        if HOMES[home]:
            box.simulate_mount(HOMES[home])
        self.switch.run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", str(box.pid))
        self.switch.run("ip", "link", "set", "dev", name, "master", "switch", "up")
        box.run("ip", "address", "add", f"{box.address}/24", "dev", "eth0")
        box.run("ip", "link", "set", "eth0", "up")
        if home == "sshfs":
            box.mount_sshfs(FILE_SERVER)
        return box

    def shell(self, name, user="ann", nfs_home=False, home=None):
        """:param nfs_home: short for ``home="nfs4"``."""
        shell = Shell(self.boxes.get(name) or self.box(name, home or ("nfs4" if nfs_home else "disk")), user)
        self._shells.callback(shell.close)
        return shell

    def managed_shell(self, name, user="ann"):
        """Open a shell whose user has a real ``systemd --user``. A box can have only one such user."""
        shell = self.shell(name, user)
        shell.box.start_manager(user, self._groups.enter_context(control_group()))
        shell.run(f"export XDG_RUNTIME_DIR=/run/user/{USERS[user]}")
        wait_until(lambda: "Version=" in shell.run("systemctl --user show -p Version", None), f"systemd on {name}")
        return shell

    def _homes(self, name):
        homes = self.base / f"homes-{name}"
        for user, uid in () if homes.exists() else USERS.items():
            home = homes / user
            (home / ".ssh").mkdir(parents=True)
            (home / ".local/bin").mkdir(parents=True)
            (home / ".local/bin/sotbus").symlink_to(Path(sys.executable).with_name("sotbus"))
            (home / ".ssh/config").write_text(SSH_CONFIG)
            shutil.copy(self.base / "key", home / ".ssh/id_ed25519")
            shutil.copy(self.base / "key.pub", home / ".ssh/authorized_keys")
            for path in (home, *home.rglob("*")):
                os.lchown(path, uid, uid)
        return homes
