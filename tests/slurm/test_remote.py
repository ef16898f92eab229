"""Slurm over ssh, with a real cluster behind a real jump host."""

import os

import pytest
from sotbus_ssh.remote import RemoteShell
from support.remote_cluster import DESTINATIONS, remote_cluster
from support.slurm_cluster import USERS

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def remote():
    with remote_cluster() as remote, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{remote.bin}:{os.environ['PATH']}")
        yield remote


@pytest.mark.parametrize("name", DESTINATIONS)
def test_one_login_finds_slurm(remote, name):
    before = remote.logins(name)
    with RemoteShell(name).login(60) as session:
        assert session.uid == USERS[DESTINATIONS[name].user]
        assert session.run(["sinfo", "-h", "-p", "spare", "-o", "%N"], {}, (), 60).stdout == b"gpu2\n"
    assert remote.logins(name) == before + 1
