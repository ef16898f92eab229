"""What FlockManager guarantees to callers that give it only an identity."""

import fcntl
import os

import pytest
from support.world import LOCAL, MACHINE, NFS, NFS3_MOUNT, NFS4_MOUNT

from sotbus.api import FlockManager, LockTimeoutError
from sotbus.comm import Box, Client, Folder, Outbox, Settings, join

pytestmark = pytest.mark.never_rerun


def is_locked(path):
    with open(path) as other:
        try:
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@pytest.mark.parametrize(("identity", "leased"), [("lustre x", True), (NFS, True), (LOCAL, False), ("none@1", False)])
def test_it_fences_whenever_fences_data_is_true(tmp_path, identity, leased):
    manager = FlockManager(identity)
    assert manager.fences_data
    with open(tmp_path / "data", "w") as data:
        assert manager.fence(data.fileno(), 0) is leased
        assert is_locked(data.name)


def test_a_third_party_can_opt_out_of_the_fence(tmp_path):
    with open(tmp_path / "data", "w") as data:
        assert not FlockManager("ceph x", fences_data=False).fence(data.fileno(), 0)
        assert not is_locked(data.name)


@pytest.mark.parametrize("fences_data", [True, False])
def test_an_nfs4_identity_alone_polls_and_fences(tmp_path, monkeypatch, fences_data):
    manager, lock = FlockManager(NFS, fences_data=fences_data), str(tmp_path / "lock")
    assert manager.polling
    with manager.hold(lock, True, 0), open(tmp_path / "data", "w") as data:
        assert manager.fence(data.fileno(), 0)
        assert is_locked(data.name)
        calls, flock = [], fcntl.flock
        monkeypatch.setattr(fcntl, "flock", lambda fd, how: (calls.append(how), flock(fd, how)))
        with pytest.raises(LockTimeoutError):
            manager.hold(lock, True, 0.05)
    assert set(calls) == {fcntl.LOCK_EX | fcntl.LOCK_NB, fcntl.LOCK_UN}


@pytest.mark.parametrize(
    ("mount", "identity"), [("ext4 /dev/vda rw", LOCAL), (NFS4_MOUNT, NFS), (NFS3_MOUNT, f"none@{MACHINE}")]
)
def test_a_client_of_a_bare_box_sends_with_the_default_plugins(world, mount, identity):
    world.mountinfo.write_text(f"21 1 0:50 / / rw - {mount}\n")
    box = Box("vm", "vm", MACHINE, None, str(world.mountinfo))
    environ = {"SOT_COMM_SELF_FILE": os.path.join(world.home, "self", "pin.txt")}
    client = Client(Folder(str(world.home)), box, environ, Settings(), notify=print)
    client.ensure()
    join(client, name="a")
    Outbox(client).send("a", "hello")
    assert b"hello" in world.inbox("a").read_bytes()
    assert (world.home / "inbox-lock-manager").read_text().splitlines()[0] == identity
    assert client.writer_gate.manager().leased is (identity == NFS)
