"""A supervisor without a node, whose result must outlast a power loss."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from sotbus.bus.jobs.folder import JobFolder
from sotbus.machine import system

SUPERVISE = """
import json, os, sys
from sotbus.bus.jobs.supervisor import Supervisor

supervisor = Supervisor(json.load(sys.stdin), signals=os.pipe()[0])
supervisor.start()
os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
supervisor.finish()
"""

PRINT_SYNCS = """
def sync_file(fd):
    print(os.fstat(fd).st_ino)
"""


@pytest.mark.quick
@pytest.mark.parametrize(("script", "returncode"), [("exit 3", 3), ("kill -KILL $$", -9)])
def test_the_result_is_synced_with_its_folder(tmp_path, script, returncode):
    traced_system = tmp_path / "system.py"
    traced_system.write_text(Path(system.SOURCE).read_text() + PRINT_SYNCS)
    folder = JobFolder(str(tmp_path))
    paths = {"log": folder.log(1), "status": folder.status(1), "bell": folder.bell, "system": str(traced_system)}
    order = {**paths, "id": 1, "command": ["/bin/sh", "-c", script], "environ": [], "umask": 0o022}
    synced = subprocess.check_output([sys.executable, "-c", SUPERVISE], input=json.dumps(order), text=True)
    status = Path(folder.status(1))
    assert json.loads(status.read_text())["returncode"] == returncode
    assert synced.split() == [str(os.stat(path).st_ino) for path in (status, status.parent)]
