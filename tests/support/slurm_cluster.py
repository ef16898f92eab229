"""A real Slurm cluster in private network, mount, PID and UTS namespaces, which needs no cgroups, systemd or database.

The namespaces' first process waits for the end of its input, and the kernel kills everything in them when it exits. So
nothing is left behind, even if the test run is killed. Run Slurm's programs only through :meth:`SlurmCluster.words`:
without a config they look for one in DNS.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from support.paths import ROOT
from support.tools import require_root, require_tool

TOOLS = {
    "slurmctld": "slurmctld",
    "slurmd": "slurmd",
    "sbatch": "slurm-client",
    "munged": "munge",
    "ip": "iproute2",
    "nsenter": "util-linux",
    "unshare": "util-linux",
    "setpriv": "util-linux",
}

USERS = {"ann": 47001, "bob": 47002}
"""The ordinary users, who exist only inside the cluster. See :meth:`SlurmCluster.home`."""

NODES = ("gpu1", "gpu2")

PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin:/sbin"
"""The search path in the cluster. It includes this checkout's ``sotbus``."""

CONFIG = """\
ClusterName=lab
SlurmctldHost=login1
SlurmUser=root
StateSaveLocation=/var/spool/ctld
SlurmdSpoolDir=/var/spool/d-%n
SlurmctldLogFile=/var/log/slurmctld.log
SlurmdLogFile=/var/log/slurmd-%n.log
SlurmctldPidFile=/run/slurmctld.pid
SlurmdPidFile=/run/slurmd-%n.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=sched_interval=1,bf_interval=1,batch_sched_delay=0,sched_min_interval=0,requeue_delay=1
AuthInfo=cred_expire=5
MailProg=/bin/true
KillWait=5
MessageTimeout=5
SlurmdTimeout=20
ReturnToService=2
MaxArraySize=20001
MaxJobCount=50000
NodeName=gpu1 Port=6821 CPUs=64
NodeName=gpu2 Port=6822 CPUs=64
PartitionName=all Nodes=gpu1 Default=YES
PartitionName=spare Nodes=gpu2
PartitionName=secret Nodes=gpu1 Hidden=YES
"""
"""Jobs run on ``gpu1`` unless they ask for the partition ``spare``, so a test may make ``gpu2`` fail."""

ISOLATE = """\
set -e
hostname $HOST
ip link set lo up
ip address add 10.78.0.1/32 dev lo  # getaddrinfo(3) finds nothing on a host that has only 127.0.0.1
for folder in /run /var/spool /var/log; do mount -t tmpfs -o mode=755 tmpfs $folder; done
mkdir -p /run/etc/upper /run/etc/work /run/home
mount --bind "$HOMES" /run/home
chmod 755 /run/home
# The users need the interpreter and the checkout, which may lie below a private folder.
for path; do mkdir -p "/run/keep$path"; mount --bind "$path" "/run/keep$path"; done
for folder in /root /home /tmp /var/tmp; do mount -t tmpfs tmpfs $folder; done
for path; do mkdir -p "$path"; mount --bind "/run/keep$path" "$path"; done
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
rm -f /etc/hosts /etc/resolv.conf /etc/machine-id
echo 0123456789abcdef0123456789abcdef > /etc/machine-id
printf '127.0.0.1 localhost\\n10.78.0.1 %s\\n' "$HOST $NODES" > /etc/hosts
for user in $USERS; do
    name=${user%:*} id=${user#*:}
    echo "$name:x:$id:$id::/run/home/$name:/bin/sh" >> /etc/passwd
    echo "$name:x:$id:" >> /etc/group
    install -d -o $id -g $id /run/home/$name
done
"""

BOOT = """\
mkdir -p /etc/slurm /run/munge /var/spool/ctld
printf %s "$CONFIG" > /etc/slurm/slurm.conf
head -c 128 /dev/urandom > /run/munge/key
chmod 400 /run/munge/key
munged --force --key-file /run/munge/key --log-file /run/munge/log --seed-file /run/munge/seed
slurmctld
for node in $NODES; do unshare --uts sh -c "hostname $node && exec slurmd -N $node"; done
"""

WAIT = """\
echo up
cat
exit  # otherwise bash would exec cat, and nobody would reap the daemons
"""


def wait_for(condition: Callable[[], object], what: str, limit_s: float = 60.0) -> None:
    """Poll until the condition holds. *Errors*: AssertionError after ``limit_s``."""
    deadline = time.monotonic() + limit_s
    while not condition():
        assert time.monotonic() < deadline, f"{what}: not within {limit_s:g} s"
        time.sleep(0.25)


class Machine:
    """A host in private namespaces.

    :param pid: the first process of its namespaces.
    :param users: the uid of each ordinary user. Commands run as the first, unless another is named.
    """

    def __init__(self, pid: int, users: Mapping[str, int] = USERS) -> None:
        self.pid, self.users, self.user = pid, users, next(iter(users))

    def home(self, user: str = "") -> str:
        """Return a user's home folder, as a path inside the machine."""
        return "/run" if user == "root" else f"/run/home/{user or self.user}"

    def outside(self, path: str) -> Path:
        """Return the path by which the test process reaches a file of the machine."""
        return Path(f"/proc/{self.pid}/root{path}")

    def words(self, *words: str, user: str = "") -> list[str]:
        """Return the command line that runs a command on the machine, as a user and in that user's home."""
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--uts", f"--wdns={self.home(user)}"]
        uid = self.users.get(user or self.user, 0)
        return [*enter, "--", "setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "--", *words]

    def run(
        self, *words: str, user: str = "", environ: Mapping[str, str] | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end, in a minimal environment plus ``environ``."""
        user = user or self.user
        done = subprocess.run(
            self.words(*words, user=user),
            env={"PATH": PATH, "HOME": self.home(user), "USER": user, "LANG": "C.UTF-8", **(environ or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="backslashreplace",
            timeout=120,
            check=False,
        )
        assert done.returncode == 0 or not check, done
        return done


class SlurmCluster(Machine):
    """A running cluster with the login node ``login1``, the compute nodes ``NODES`` and no accounting."""

    def submit(self, script: str, *options: str, user: str = "ann") -> str:
        """Submit a line of shell with ``sbatch``, and return the job's ID."""
        return self.run("sbatch", "--parsable", *options, "--wrap", script, user=user).stdout.strip()

    def states(self, job_id: str) -> list[str]:
        """Return the state of each record of a job. The list is empty once Slurm has purged the job."""
        done = self.run("squeue", "-h", "-t", "all", "-o", "%T", "-j", job_id, user="root", check=False)
        assert done.returncode == 0 or "Invalid job id" in done.stderr, done
        return done.stdout.split()

    def wait_for_state(self, job_id: str, *states: str) -> None:
        """Wait until a job's records have exactly these states. Without any, wait until it is purged."""
        wait_for(lambda: set(self.states(job_id)) == set(states), f"job {job_id} in the states {states}", 150)

    def wrappers(self, folder: Path, user: str = "ann") -> str:
        """Fill a folder with scripts that run Slurm's programs in the cluster, for a plugin that runs outside it."""
        for name in ("squeue", "sacct", "scancel"):
            (folder / name).write_text(
                f'#!/bin/sh\nexec {shlex.join(self.words(f"/usr/bin/{name}", user=user))} "$@"\n'
            )
            (folder / name).chmod(0o755)
        return str(folder)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Stop the controller inside a ``with`` block."""
        pid = self.outside("/run/slurmctld.pid").read_text().strip()
        self.run("kill", pid, user="root")
        wait_for(lambda: not self.outside(f"/proc/{pid}").exists(), "the end of slurmctld")
        try:
            yield
        finally:
            self.run("slurmctld", user="root")
            wait_for(lambda: self.run("squeue", check=False).returncode == 0, "the start of slurmctld")

    def fail_node(self, node: str) -> None:
        """Kill a compute node's daemon. The controller notices within about 30 s."""
        self.run("kill", "-KILL", self.outside(f"/run/slurmd-{node}.pid").read_text().strip(), user="root")


@contextmanager
def boot(host: str, users: Mapping[str, int], script: str, *shared: str, **environ: str) -> Iterator[int]:
    """Create the namespaces of a :class:`Machine`, run a script there as root, and yield their first process.

    :param shared: further folders that the machine sees.
    """
    isolate = ("unshare", "--net", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc")
    keep = sorted({str(ROOT), sys.prefix, sys.base_prefix, *shared} - {"/usr"})
    environ |= {"PATH": PATH, "HOST": host, "USERS": " ".join(f"{name}:{uid}" for name, uid in users.items())}
    with (
        tempfile.TemporaryDirectory() as homes,
        subprocess.Popen(
            [*isolate, "--", "bash", "-c", ISOLATE + script + WAIT, "bash", *keep],
            env={**environ, "HOMES": homes},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as holder,
    ):
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"up\n", f"{host} did not start"
        yield int(Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text())


@contextmanager
def slurm_cluster(config: str = "", *shared: str) -> Iterator[SlurmCluster]:
    """Start a cluster, or skip the test if a tool or root is missing.

    :param config: further lines for slurm.conf.
    :param shared: further folders that the cluster sees.
    """
    require_root("a Slurm cluster in private namespaces")
    for name, package in TOOLS.items():
        require_tool(name, package)
    with boot("login1", USERS, BOOT, *shared, CONFIG=CONFIG + config, NODES=" ".join(NODES)) as pid:
        cluster = SlurmCluster(pid)
        idle = ("sinfo", "-h", "-N", "-t", "idle", "-o", "%N")
        wait_for(lambda: set(cluster.run(*idle, check=False).stdout.split()) == set(NODES), "idle compute nodes")
        yield cluster
