"""When a spoke may claim a comm folder on a home that other boxes may share."""

from types import SimpleNamespace

import pytest

from sotbus.admin.link.folder_owner import obstacle
from sotbus.folder.lock.manager_record import ManagerRecord
from sotbus.machine.mounts import find_mount
from sotbus.plugin.defaults import file_systems

NFS = "22 21 0:40 / / rw - nfs4 filer:/home rw,vers=4.2\n"
BOX = SimpleNamespace(
    declared_host="gpu", machine_id="mine", file_system_of=lambda path: file_systems.of_mount(find_mount(path, NFS))
)


@pytest.mark.parametrize(
    ("sibling", "writer", "can_file", "expected"),
    [
        (None, None, True, ""),
        (None, "mine", True, ""),
        ("", "theirs", True, ""),
        ('[topology]\nhub = "desk"', "theirs", True, ""),
        ('[topology]\nfolder = "own"', "mine", True, "lab owns it"),
        ('[topology]\nhub = "lab"', "mine", True, "lab owns it"),
        (None, "theirs", True, "another machine set it up"),
        ("", "theirs", False, "another machine set it up"),
    ],
)
def test_a_folder_gets_one_owner(tmp_path, sibling, writer, can_file, expected):
    for name, text in {"gpu.toml": "", "config.toml": "", "lab.peers.toml": "", "lab.toml": sibling}.items():
        if text is not None:
            (tmp_path / name).write_text(text)
    record = writer and ManagerRecord("nfs4 filer:/home", writer)
    assert obstacle(BOX, f"{tmp_path}/gpu.toml", str(tmp_path), record, can_file) == expected


def test_a_config_that_other_boxes_may_read_gets_no_claim(tmp_path):
    assert "other boxes may read" in obstacle(BOX, "/shared/all.toml", str(tmp_path), None, True)
