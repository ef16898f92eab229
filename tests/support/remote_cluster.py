"""A real Slurm cluster that is reached through a real sshd behind a real jump host, and a laptop without Slurm.

Each name in ``DESTINATIONS`` leads to the same cluster through an sshd of its own. The only way in is a Unix socket in
``RemoteCluster.folder``, so a client may run in any namespaces that see that folder, and needs no network::

    with remote_cluster() as remote:
        os.environ["PATH"] = f"{remote.bin}:{os.environ['PATH']}"   # an ssh that knows the destinations
        subprocess.run(["ssh", "hpc", "sbatch --wrap true"])
        assert remote.logins("hpc") == 1
        with remote.outage(): ...           # connections are cut, and new ones fail
        with remote.refusing("hpc"): ...    # the key is refused; see remote.refusals("hpc")
        remote.cluster.submit("true")       # the SlurmCluster, without ssh

        with laptop(remote) as machine:     # the user "me", with a ~/.ssh/config and no Slurm
            machine.run("ssh", "hpc", "squeue")

``laptop_session`` adds a node and a session to the laptop. The cluster needs root; its clients do not.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from support.slurm_cluster import PATH, Machine, SlurmCluster, boot, slurm_cluster, wait_for
from support.slurm_session import SlurmSession, open_shell
from support.tools import require_tool

TOOLS = {"ssh": "openssh-client", "sshd": "openssh-server", "tcsh": "tcsh", "socat": "socat"}

SITE = "/run/site"
"""The cluster's folder for Slurm's programs and config, and for the files of each sshd."""

ON_PATH, WITH_CONF = f"PATH={SITE}/bin:/usr/bin:/bin", f"SLURM_CONF={SITE}/slurm.conf"


class Destination(NamedTuple):
    """:param environ: the variables that a command gets without a login shell. A login shell always finds Slurm."""

    user: str
    environ: str = "PATH=/usr/bin:/bin"


DESTINATIONS = {
    "hpc": Destination("ann", f"{ON_PATH} {WITH_CONF}"),
    "hpc-tcsh": Destination("bob", f"{ON_PATH} {WITH_CONF}"),
    "modules": Destination("ann"),
    "modules-tcsh": Destination("bob"),
    "no-conf": Destination("ann", ON_PATH),
}
"""The login shell of ann is bash, and that of bob is tcsh. Both print a line before every command."""

SERVERS = {"jump": Destination("gate"), **DESTINATIONS}

PORTS = {name: 2200 + number for number, name in enumerate(SERVERS)}

SHORT_ROUNDS = str(Path(__file__).with_name("short_rounds"))

LAPTOP_USERS = {"me": 47100}

HIDE_SLURM = """\
mkdir -p /run/hidden/upper /run/hidden/work /etc/slurm
mount -t overlay -o lowerdir=/usr/bin,upperdir=/run/hidden/upper,workdir=/run/hidden/work overlay /usr/bin
(cd /usr/bin && rm sacct salloc sbatch scancel scontrol sinfo squeue srun)
mount -t tmpfs tmpfs /etc/slurm
"""

START_SERVERS = f"""\
set -e
cd {SITE}
mkdir -p bin /run/sshd /etc/csh/login.d
for name in sacct salloc sbatch scancel scontrol sinfo squeue srun; do cp /usr/bin/$name bin; done
cp /etc/slurm/slurm.conf .
echo 'Authorised users only' > banner
sed -i '/^ann:/s,/bin/sh,/bin/bash,; /^bob:/s,/bin/sh,/usr/bin/tcsh,' /etc/passwd
echo 'gate:x:47003:47003::/:/usr/sbin/nologin' >> /etc/passwd
echo 'export PATH={SITE}/bin:$PATH {WITH_CONF}; echo Slurm is loaded' > /etc/profile.d/slurm.sh
echo 'setenv PATH {SITE}/bin:$PATH; setenv {WITH_CONF.replace("=", " ")}; echo Slurm is loaded' > /etc/csh/login.d/slurm
echo 'echo Your quota is 93 % full' | tee /run/home/ann/.bashrc > /run/home/bob/.cshrc
{HIDE_SLURM}
for name; do /usr/sbin/sshd -f {SITE}/$name.conf -E {SITE}/$name.log; done
"""
"""A script for a mount namespace of its own, so that only logins lack the packaged Slurm."""

SERVER = """\
ListenAddress 10.78.0.1:{port}
HostKey {site}/host_key
AuthorizedKeysFile {site}/{name}.keys
AllowUsers {user}
Banner {site}/banner
PidFile none
UsePAM no
StrictModes no
PasswordAuthentication no
KbdInteractiveAuthentication no
KexAlgorithms curve25519-sha256
SetEnv {environ}
"""

CLIENT = """\
Host jump
  ProxyCommand socat - UNIX-CONNECT:{folder}/jump.sock
Host * !jump
  ProxyJump jump
Host *
  HostKeyAlias cluster
  IdentityFile {key}
  IdentitiesOnly yes
  UserKnownHostsFile {folder}/known_hosts
  StrictHostKeyChecking yes
"""


class RemoteCluster:
    """The servers of a cluster, and the files of their clients.

    :ivar bin: a folder whose ``ssh`` uses :meth:`client_config`.
    """

    def __init__(self, cluster: SlurmCluster, folder: Path) -> None:
        self.cluster, self.folder, self.bin = cluster, folder, folder / "bin"
        self._site = cluster.outside(SITE)
        self._site.mkdir()
        self.bin.mkdir()
        for key in (folder / "key", self._site / "host_key"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
        (folder / "known_hosts").write_text("cluster " + (self._site / "host_key.pub").read_text())
        (folder / "config").write_text(self.client_config(str(folder / "key")))
        ssh = shlex.join([shutil.which("ssh", path=os.defpath) or "", "-F", str(folder / "config")])
        (self.bin / "ssh").write_text(f'#!/bin/sh\nexec {ssh} "$@"\n')
        (self.bin / "ssh").chmod(0o755)
        for name, server in SERVERS.items():
            config = SERVER.format(site=SITE, name=name, port=PORTS[name], **server._asdict())
            (self._site / f"{name}.conf").write_text(config)
            shutil.copy(folder / "key.pub", self._site / f"{name}.keys")
        cluster.run("unshare", "--mount", "sh", "-c", START_SERVERS, "sh", *SERVERS, user="root")
        wait_for(lambda: all("Server listening" in self.log(name) for name in SERVERS), "the start of each sshd")
        self._connect()

    def client_config(self, key: str) -> str:
        """Return an ssh config with the destinations, given the path of a copy of ``folder/key``."""
        hosts = (
            f"Host {name}\n  HostName login1\n  Port {PORTS[name]}\n  User {server.user}\n"
            for name, server in SERVERS.items()
        )
        return "".join(hosts) + CLIENT.format(folder=self.folder, key=key)

    def log(self, server: str) -> str:
        """Return the log of a destination's sshd, or that of ``jump``."""
        return (self._site / f"{server}.log").read_text()

    def logins(self, server: str) -> int:
        """Count the accepted logins. Each is logged before its command starts."""
        return self.log(server).count("Accepted publickey")

    def refusals(self, server: str) -> int:
        """Count the refused logins. Each is logged shortly after its client has given up."""
        return self.log(server).count("by authenticating user")

    @contextmanager
    def refusing(self, server: str) -> Iterator[None]:
        """Refuse the key inside a ``with`` block."""
        keys = self._site / f"{server}.keys"
        keys.rename(aside := keys.with_suffix(".aside"))
        try:
            yield
        finally:
            aside.rename(keys)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Cut every connection, and refuse new ones inside a ``with`` block."""
        self.disconnect()
        try:
            yield
        finally:
            self._connect()

    def disconnect(self) -> None:
        os.killpg(self._relay.pid, signal.SIGKILL)
        self._relay.wait()
        (self.folder / "jump.sock").unlink()

    def _connect(self) -> None:
        socket = self.folder / "jump.sock"
        enter = ("nsenter", f"--target={self.cluster.pid}", "--net", "setpriv", "--pdeathsig=KILL")
        relay = ("socat", f"UNIX-LISTEN:{socket},fork,umask=0", f"TCP:10.78.0.1:{PORTS['jump']},nodelay")
        self._relay = subprocess.Popen([*enter, *relay], env={"PATH": PATH}, start_new_session=True)
        table = Path(f"/proc/{self.cluster.pid}/net/unix")
        listening = re.compile(rf" 00010000 .* {re.escape(str(socket))}$", re.MULTILINE)
        wait_for(lambda: listening.search(table.read_text()), "a listening relay")


@contextmanager
def remote_cluster(config: str = "", parent: Path | None = None) -> Iterator[RemoteCluster]:
    """Start a cluster and its servers, or skip the test if a tool or root is missing.

    :param config: further lines for slurm.conf.
    :param parent: the place for ``RemoteCluster.folder``. Its path must be short enough for a socket.
    """
    for name, package in TOOLS.items():
        require_tool(name, package)
    with slurm_cluster(config) as cluster, tempfile.TemporaryDirectory(dir=parent or "/tmp") as folder:
        os.chmod(folder, 0o755)
        remote = RemoteCluster(cluster, Path(folder))
        try:
            yield remote
        finally:
            remote.disconnect()


@contextmanager
def laptop(remote: RemoteCluster) -> Iterator[Machine]:
    """Start the host ``laptop``, which has no Slurm and no network, and whose user can log in to each destination."""
    with boot("laptop", LAPTOP_USERS, HIDE_SLURM, str(remote.folder)) as pid:
        machine = Machine(pid, LAPTOP_USERS)
        files = {"KEY": (remote.folder / "key").read_text(), "CONFIG": remote.client_config("~/.ssh/key")}
        write = 'umask 077; mkdir .ssh; printf %s "$KEY" > .ssh/key; printf %s "$CONFIG" > .ssh/config'
        machine.run("sh", "-c", write, environ=files)
        yield machine


@contextmanager
def laptop_session(remote: RemoteCluster, config: str) -> Iterator[SlurmSession]:
    """Start a laptop with a node and a session. ``config`` is the node's config file.

    The node queries a cluster as often as ``plugin.slurm.interval_s`` says, even if that is less than a minute.
    """
    with ExitStack() as afterwards, laptop(remote) as machine:  # the laptop's end kills a shell that is busy
        yield SlurmSession(machine, afterwards.enter_context(open_shell(machine)), config, PYTHONPATH=SHORT_ROUNDS)
