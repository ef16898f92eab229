"""``sotbus setup --cluster`` on a fresh laptop, with a real cluster behind a real jump host."""

import json

import pytest
from support.remote_cluster import laptop, remote_cluster
from support.slurm_cluster import wait_for

pytestmark = pytest.mark.lab


def test_one_command_sets_a_laptop_up_for_a_cluster():
    name = "modules-tcsh"  # only its login shell finds Slurm
    with remote_cluster() as remote, laptop(remote) as machine:
        with remote.refusing("hpc"):
            refused = machine.run("sotbus", "setup", "--yes", "--cluster", "hpc", check=False)
        assert (refused.returncode, "control master" in refused.stderr) == (1, True), refused
        wait_for(lambda: remote.refusals("hpc"), "the refusal in the log")
        assert machine.run("ls", "-A", "-I", ".cache").stdout == ".ssh\n"  # any command may cache the list of plugins

        shown = machine.run("sotbus", "setup", "--yes", "--cluster", name).stdout
        assert f"Warning: {name} has no Slurm accounting" in shown
        assert f" {name};" in machine.run("sotbus", "doctor").stdout
        assert (remote.logins(name), remote.refusals("hpc")) == (1, 1)

        job = remote.cluster.submit("true", "--hold", user="bob")
        tracked = machine.run("sotbus", "track", "--to", "human", "--json", f"slurm:{job}@{name}").stdout
        assert json.loads(tracked)["state"] == "PENDING"
        assert "1 unfinished job" in machine.run("sotbus", "setup", "--yes", "--no-cluster", name).stdout
