"""What a node needs before it may start: what ``serve --check`` calls a fault is what ``serve`` refuses with."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.tools import require_root

from sotbus.errors import SotbusError
from sotbus.node import preflight
from sotbus.node.preflight import Line, Severity, check
from sotbus.state import config

pytestmark = pytest.mark.quick

HOST = "vm"


class Start:
    """A box on which a node is to start: its places, none of which is there yet."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.home = base / "comm"
        self.state = base / "state"
        self.config = base / "config" / "sotbus"
        self.runtime = base / "run"
        self.runtime.mkdir()
        self.environ = {
            "HOME": str(base),
            "SOT_SELF_HOST": HOST,
            "SOT_COMM_HOME": str(self.home),
            "XDG_STATE_HOME": str(self.state),
            "XDG_CONFIG_HOME": str(base / "config"),
            "XDG_RUNTIME_DIR": str(self.runtime),
        }

    @property
    def socket(self) -> Path:
        return self.runtime / "sotbus" / "sotbus.sock"

    def faults(self) -> list[Line]:
        return [line for line in check(self.environ, None) if line.level == Severity.FAULT]

    def refusal(self) -> str:
        """What a start says before it makes anything; ``""`` where it goes ahead."""
        try:
            preflight.require(config.read(self.environ, None))
        except SotbusError as error:
            return str(error)
        return ""


@pytest.fixture
def start() -> Iterator[Start]:
    base = Path(tempfile.mkdtemp(prefix="sc-"))  # a socket's path is bounded
    yield Start(base)
    shutil.rmtree(base)


def test_a_fresh_box_passes_the_check_and_nothing_is_created(start: Start) -> None:
    assert (start.faults(), start.refusal()) == ([], "")
    assert sorted(path.name for path in start.base.rglob("*")) == ["run"]


def file_above_the_comm_folder(start: Start) -> None:
    start.environ["SOT_COMM_HOME"] = str(start.base / "file" / "deep" / "comm")
    (start.base / "file").touch()


def link_for_a_comm_folder(start: Start) -> None:
    start.home.symlink_to(start.base / "nowhere")


def file_for_a_part(start: Start) -> None:
    start.home.mkdir()
    (start.home / "read").touch()


def file_above_the_state_folder(start: Start) -> None:
    start.state.touch()


def file_for_a_state_folder(start: Start) -> None:
    start.state.mkdir()
    (start.state / "sotbus").touch()


def open_state_folder(start: Start) -> None:
    (start.state / "sotbus").mkdir(parents=True)
    (start.state / "sotbus").chmod(0o750)


def no_folder_above_the_socket(start: Start) -> None:
    start.environ["SOT_SOCKET"] = str(start.runtime / "gone" / "deeper" / "n.sock")


def file_for_a_socket(start: Start) -> None:
    start.socket.parent.mkdir(mode=0o700)
    start.socket.touch()


def torn_config(start: Start) -> None:
    start.config.mkdir(parents=True)
    (start.config / f"{HOST}.toml").write_text("[node\n")


def torn_peers(start: Start) -> None:
    start.config.mkdir(parents=True)
    (start.config / f"{HOST}.peers.toml").write_text("[peers\n")


def unknown_plugin(start: Start) -> None:
    start.config.mkdir(parents=True)
    (start.config / f"{HOST}.toml").write_text('plugins = ["filesystem", "nobodys"]\n')


@pytest.mark.parametrize(
    ("spoil", "named", "said"),
    [
        (file_above_the_comm_folder, "folder", "/file is not a folder"),
        (link_for_a_comm_folder, "folder", "broken symbolic link"),
        (file_for_a_part, "folder", "/read is not a folder"),
        (file_above_the_state_folder, "state", "/state is not a folder"),
        (file_for_a_state_folder, "state", "/sotbus is not a folder"),
        (open_state_folder, "state", "accessible to other users"),
        (no_folder_above_the_socket, "socket", "/gone does not exist"),
        (file_for_a_socket, "socket", "exists and is not a socket"),
        (torn_config, "config", f"{HOST}.toml:1: invalid TOML"),
        (torn_peers, "peers", f"{HOST}.peers.toml:1: invalid TOML"),
        (unknown_plugin, "plugins", "'nobodys' is not installed"),
    ],
)
def test_serve_check_and_startup_find_the_same_faults(
    start: Start, spoil: Callable[[Start], None], named: str, said: str
) -> None:
    spoil(start)
    [fault] = start.faults()
    assert fault.name == named
    assert said in fault.text
    assert start.refusal() == fault.text


@pytest.mark.never_rerun
def test_a_lock_file_that_is_a_folder_is_a_fault(start: Start) -> None:
    """A start finds it when it takes the lock."""
    start.socket.with_suffix(".lock").mkdir(parents=True)
    start.socket.parent.chmod(0o700)
    [fault] = start.faults()
    assert (fault.name, "cannot lock" in fault.text) == ("socket", True)


AS_ANOTHER = """
import os, sys
from sotbus.comm import Folder
from sotbus.errors import SotbusError
from sotbus.node import preflight

class Client:
    folder = Folder(sys.argv[1] + "/comm")
class Setup:
    make_client = staticmethod(lambda: Client)
    socket, runtime, store = (sys.argv[1] + path for path in ("/s/n.sock", "/r", "/state/node.db"))

os.seteuid(65534)
for name, condition in preflight.CONDITIONS[:3]:  # those about folders
    try:
        print(name, condition(Setup))
    except SotbusError as error:
        print(name, "refused", error)
"""


@pytest.mark.medium
@pytest.mark.slow_variants
@pytest.mark.parametrize("closed", [True, False])
def test_unwritable_paths_are_refused(start: Start, closed: bool) -> None:
    """As a user for whom modes count: the folders above the comm, state and socket folders are closed to it."""
    require_root("to become a user who may not write everywhere")
    start.base.chmod(0o755)
    start.runtime.chmod(0o755 if closed else 0o777)
    done = subprocess.run(
        [sys.executable, "-c", AS_ANOTHER, str(start.runtime)], capture_output=True, text=True, check=True, timeout=60
    )
    lines = done.stdout.splitlines()
    assert ["refused" in line.split() for line in lines] == [closed] * 3, lines
    assert all(str(start.runtime) in line for line in lines)
    assert stat.S_IMODE(os.stat(start.runtime).st_mode) == (0o755 if closed else 0o777)


@pytest.mark.medium
def test_another_users_comm_folder_gets_no_further_checks(start: Start) -> None:
    require_root("to give a folder to another user")
    start.home.mkdir()
    os.chown(start.home, 65534, -1)
    lines = {line.name: line for line in check(start.environ, None)}
    assert lines["folder"].text.startswith(f"the comm folder {start.home} belongs to ")
    assert "record" not in lines
