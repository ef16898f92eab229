"""Session records on a full disk, and their cleanup."""

import errno
import os
import time
from pathlib import Path

import pytest
from support.records import update_record

from sotbus.client.session import record as records
from sotbus.comm import Box, Folder
from sotbus.machine.processes import pid_namespace, start_ticks
from sotbus.plugin.defaults import shared_files
from sotbus.wire.activity import Activity


def store(path, **fields):
    record = records.Record()
    update_record(record, **fields)
    records.write(shared_files, str(path), record)
    return Path(path)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_a_full_disk_allows_updates_but_no_new_record(tmp_path, monkeypatch, code):
    def fail(*_, **__):
        raise OSError(code, "full")

    path = store(tmp_path / "one.json", activity=Activity.WORKING)
    monkeypatch.setattr(records, "replace_file", fail)
    for activity in (Activity.IDLE, Activity.BLOCKED):
        store(path, activity=activity)
        assert records.read(shared_files, str(path)).turn.activity == activity
    with pytest.raises(OSError, match=r"\] full"):
        store(tmp_path / "two.json")


def test_cleanup_keeps_the_records_that_can_still_be_used(tmp_path, monkeypatch):
    monkeypatch.setattr("sotbus.machine.namespaces.INITIAL_PID_NAMESPACE", "not visible from here")
    box = records.Records(Folder(str(tmp_path)), Box("box", "box", None, None))
    pid, start = os.getpid(), int(start_ticks(os.getpid()))
    alive = {"pid": pid, "start": start, "pidns": pid_namespace(pid)}
    dead = alive | {"start": start + 1}
    running = store(box.path(f"claude-{pid}-{start}"), **alive)
    store(box.path(f"claude-{pid}-{start + 1}"), **dead)
    sandboxed = store(box.path(f"codex-{pid}-{start + 1}"), **dead | {"pidns": "another"})
    pinned = store(box.path("pin"), **dead)
    recent, old = (store(box.path_of_id(name), **dead) for name in ("recent", "old"))
    store(box.path(f"codex-{pid}-{start}-over"), **alive, ended=True, since=1.0)
    just_ended = store(box.path(f"codex-{pid}-{start}-just"), **alive, ended=True, since=time.time())
    for path in (running, pinned, old):
        os.utime(path, (1, 1))

    box.remove_old()
    assert set(tmp_path.rglob("*.json")) == {running, sandboxed, pinned, recent, old, just_ended}
    box.remove_old(before_s=2)
    assert set(tmp_path.rglob("*.json")) == {running, sandboxed, recent, just_ended}
