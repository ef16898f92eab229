"""The lock of a mailbox's server, where flock(2) alone cannot be trusted."""

import errno
import fcntl
import os
from pathlib import Path

import pytest

from sotbus.comm import Box
from sotbus.errors import Conflict
from sotbus.folder.lock import holder
from sotbus.folder.mailbox.server_lock import ServerLock
from sotbus.machine.processes import start_ticks


@pytest.mark.parametrize("has_locks", [True, False], ids=["a lock that NFS has dropped", "no locks"])
def test_a_named_holder_is_the_server_for_as_long_as_it_runs(tmp_path, monkeypatch, has_locks):
    def refuse(*_):
        raise OSError(errno.ENOLCK, "no locks")

    if not has_locks:
        monkeypatch.setattr(fcntl, "flock", refuse)
    box = Box.here(os.environ)
    path = str(tmp_path / "lock")
    parent = holder.own_record(box, fresh=True)._replace(pid=str(os.getppid()), start=start_ticks(os.getppid()))
    Path(path).write_text(f"{parent}\n")
    with pytest.raises(Conflict, match=f"stage is already being served by pid {parent.pid}"):
        ServerLock(path, "stage", box)

    parent = parent._replace(start=f"{parent.start}0")  # an earlier process with that pid
    Path(path).write_text(f"{parent}\n")
    lock = ServerLock(path, "stage", box)
    assert holder.parse(Path(path).read_text().strip()) == holder.own_record(box, fresh=True)
    lock.release()
    assert os.listdir(tmp_path) == []
