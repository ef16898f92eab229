"""Opening what others may have put in a file's place: nothing is waited for, and only a regular file is used."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import socket
from collections.abc import Callable
from pathlib import Path

import pytest
from support.tools import require_root
from support.world import MACHINE, World

from sotbus.api import FlockManager
from sotbus.client.session import join
from sotbus.errors import FilingFailed, FolderError
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.machine import files
from sotbus.machine.files import open_regular

FLAGS = [os.O_RDONLY, os.O_WRONLY | os.O_CREAT, os.O_RDWR | os.O_CREAT | os.O_APPEND]


def fifo(path: Path) -> str:
    os.mkfifo(path)
    return "a FIFO"


def unix_socket(path: Path) -> str:
    folder = os.open(path.parent, os.O_PATH)  # a socket's path has 107 bytes at most
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(f"/proc/self/fd/{folder}/{path.name}")
    os.close(folder)
    return "a socket"


def device(path: Path) -> str:
    require_root("a device file")
    os.mknod(path, 0o600 | 0o020000, os.makedev(1, 3))
    return "a device"


Make = Callable[[Path], str]
EACH = pytest.mark.parametrize("make", [fifo, unix_socket, pytest.param(device, marks=pytest.mark.medium)])


@EACH
@pytest.mark.parametrize("flags", FLAGS)
def test_special_files_are_rejected_without_blocking(flags: int, make: Make, tmp_path: Path) -> None:
    what = make(tmp_path / "x")
    before = len(os.listdir("/proc/self/fd"))
    with pytest.raises(OSError, match=f"it is {what}, not a regular file") as caught:
        open_regular(str(tmp_path / "x"), flags)
    assert caught.value.errno == errno.EINVAL
    assert len(os.listdir("/proc/self/fd")) == before


@pytest.mark.parametrize("target", ["there", "nowhere"])
def test_a_link_is_followed_only_if_allowed(target: str, tmp_path: Path) -> None:
    (tmp_path / "there").write_bytes(b"x")
    link = tmp_path / "link"
    link.symlink_to(target)
    with pytest.raises(OSError, match="it is a symbolic link"):
        open_regular(str(link), os.O_RDWR | os.O_CREAT)
    assert not (tmp_path / "nowhere").exists()
    os.close(open_regular(str(link), os.O_RDWR | os.O_CREAT, follow=True))


def test_a_parent_folder_may_be_a_link_and_a_loop_raises_the_system_error(tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "x").write_bytes(b"x")
    (tmp_path / "by").symlink_to("folder")
    os.close(open_regular(str(tmp_path / "by" / "x")))
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(OSError, match="Too many levels"):
        open_regular(str(tmp_path / "loop" / "x"))


def test_an_open_waits_for_a_lease_up_to_its_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server of an NFS export holds one on a file of its own disk for a client that reads it."""
    monkeypatch.setattr(files, "LEASE_S", 0.05)
    path = tmp_path / "x"
    path.write_bytes(b"x")
    holder = os.open(path, os.O_RDONLY)
    asked: list[int] = []
    before = signal.signal(signal.SIGIO, lambda number, _: asked.append(number))
    try:
        fcntl.fcntl(holder, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        with pytest.raises(OSError, match="has held a lease on it for more than"):
            open_regular(str(path), os.O_RDWR)
        assert asked
        signal.signal(signal.SIGIO, lambda *_: fcntl.fcntl(holder, fcntl.F_SETLEASE, fcntl.F_UNLCK))
        fcntl.fcntl(holder, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        fcntl.fcntl(holder, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        os.close(open_regular(str(path), os.O_RDWR))
    finally:
        os.close(holder)
        signal.signal(signal.SIGIO, before)


@EACH
@pytest.mark.parametrize("name", ["b.jsonl", "b.lock"])
def test_an_append_to_a_special_file_fails_with_a_known_outcome(name: str, make: Make, world: World) -> None:
    world.folder.ensure()
    what = make(Path(world.folder.inboxes, name))
    with pytest.raises(FilingFailed, match=f"the append failed: it is {what}, not a regular file") as caught:
        Inbox(world.folder, "b", FlockManager(f"local {MACHINE}")).append(b"{}\n", 2)
    assert caught.value.outcome_unknown is False


def test_a_join_does_not_wait_for_an_inbox_that_is_a_fifo(world: World) -> None:
    world.folder.ensure()
    os.mkfifo(world.folder.inbox("a-vm"))
    with pytest.raises(FolderError, match="it is a FIFO, not a regular file"):
        join.join(world.client("a"))


def test_a_file_is_read_up_to_its_limit(tmp_path: Path) -> None:
    path = tmp_path / "settings.json"
    path.write_bytes(data := os.urandom(files.READ_BYTES + 7))
    assert files.read_whole(path, len(data)) == files.read_regular(str(path)) == data
    with pytest.raises(OSError, match=f"{len(data) - 1} bytes") as caught:
        files.read_whole(path, len(data) - 1)
    assert (caught.value.errno, caught.value.filename) == (errno.EFBIG, str(path))


def test_an_endless_file_is_refused_and_an_empty_device_is_read() -> None:
    assert files.read_whole(os.devnull) == b""
    with pytest.raises(OSError, match="64 MiB"):
        files.read_whole("/dev/zero")


def test_the_error_for_reading_a_folder_names_it(tmp_path: Path) -> None:
    with pytest.raises(IsADirectoryError) as caught:
        files.read_whole(tmp_path)
    assert caught.value.filename == str(tmp_path)
