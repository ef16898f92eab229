"""A session of an ordinary user on a Slurm cluster's login node, with a real node that has the ``slurm`` plugin."""

from __future__ import annotations

import json
import select
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from support.slurm_cluster import PATH, Machine, slurm_cluster, wait_for

CONFIG = 'plugins = ["filesystem", "slurm"]\n[plugin.slurm]\ninterval_s = 1\nprograms = "/usr/bin"\n'


class SlurmSession:
    """The session ``agent``, which is a shell of the machine's first user.

    :param cluster: the machine of the session and its node.
    :param environ: further variables for the node.
    """

    def __init__(self, cluster: Machine, shell: subprocess.Popen[str], config: str = CONFIG, **environ: str) -> None:
        self._environ = environ
        self.cluster = cluster
        self._shell = shell
        self._mail: list[dict[str, Any]] = []
        self.run(f"mkdir -p .config/sotbus && printf %s {shlex.quote(config)} > .config/sotbus/$(hostname).toml")
        self.sotbus("init")
        self.start_node()
        self.run("sotbus join --name agent --pid $$")

    def run(self, line: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command line in the session's shell."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        print(f"{{ {line}\n}} < /dev/null > ~/.out 2> ~/.err; echo $?", file=self._shell.stdin, flush=True)
        assert select.select([self._shell.stdout], [], [], 150)[0], f"{line}: no end within 150 s"
        status, home = int(self._shell.stdout.readline()), self.cluster.outside(self.cluster.home())
        done = subprocess.CompletedProcess(line, status, (home / ".out").read_text(), (home / ".err").read_text())
        assert status == 0 or not check, done
        return done

    def sotbus(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.run(shlex.join(["sotbus", *words]), check=check)

    def start_node(self) -> None:
        started = self.cluster.run("sh", "-c", "sotbus serve >> node.log 2>&1 & echo $!", environ=self._environ)
        self._node = started.stdout.strip()
        wait_for(lambda: self.sotbus("jobs", check=False).returncode == 0, "the start of the node")

    def signal_node(self, name: str) -> None:
        self.cluster.run("kill", f"-{name}", self._node)

    def kill_node(self) -> None:
        self.signal_node("KILL")
        wait_for(lambda: not self.cluster.outside(f"/proc/{self._node}").exists(), "the end of the node")

    def sbatch(self, name: str, script: str, *options: str) -> str:
        """Submit a line of shell with ``sotbus run``, and return Slurm's ID for the job."""
        done = self.sotbus("run", "--json", "--", "sbatch", "--job-name", name, *options, "--wrap", script)
        return str(json.loads(done.stdout)["source"]).removeprefix("slurm:")

    def jobs(self) -> dict[str, dict[str, Any]]:
        """Return the tracked jobs, by Slurm's ID."""
        listed = map(json.loads, self.sotbus("jobs", "--json").stdout.splitlines())
        return {job["source"].removeprefix("slurm:"): job for job in listed}

    def mail(self) -> list[dict[str, Any]]:
        """Return all mail that the session has received so far."""
        self._mail += map(json.loads, self.sotbus("poll", "--json").stdout.splitlines())
        return self._mail

    def wait_for_notices(self, count: int) -> list[dict[str, Any]]:
        """Wait until the session has received at least ``count`` messages in all, and return them."""
        while len(self._mail) < count:
            new = self.sotbus("poll", "--json", "--wait").stdout.splitlines()
            self._mail += map(json.loads, new)
        return self._mail


def open_shell(machine: Machine) -> subprocess.Popen[str]:
    """Start the shell of a :class:`SlurmSession`."""
    home = machine.home()
    environ = {
        "PATH": PATH,
        "HOME": home,
        "USER": machine.user,
        "LANG": "C.UTF-8",
        "SOT_COMM_SELF_FILE": f"{home}/self",
    }
    return subprocess.Popen(
        machine.words("bash"), env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )


@contextmanager
def slurm_session(config: str = "") -> Iterator[SlurmSession]:
    """Start a cluster, a node and a session. ``config`` has further lines for slurm.conf."""
    with ExitStack() as after_cluster, slurm_cluster(config) as cluster:  # the cluster's end kills a shell that is busy
        yield SlurmSession(cluster, after_cluster.enter_context(open_shell(cluster)))
