"""Reading on a real sshfs mount what another box has just written."""

import shlex
import sys

import pytest
from netns.ssh_boxes import Network

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("tools")]

READ = (
    "import sys; from sotbus.plugin.defaults import shared_files; "
    "print(shared_files.read_start(sys.argv[1]).decode(), end='')"
)


@pytest.mark.parametrize("before", ["", "first\n"])
def test_a_line_that_the_server_has_just_appended_is_read(tmp_path, before):
    with Network(tmp_path) as network:
        guest = network.shell("ws1", home="sshfs")
        inbox = guest.home / "inbox"
        inbox.write_text(before)
        guest.run("stat ~/inbox")  # the kernel now has the size in its cache
        with inbox.open("a") as file:
            file.write("new\n")
        read = f"{shlex.quote(sys.executable)} -c {shlex.quote(READ)} ~/inbox"
        assert guest.run(read) == f"{before}new\n"
