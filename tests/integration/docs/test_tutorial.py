"""The tutorial, from the first command to the last. tests/netns/test_link.py links boxes through a real sshd."""

import re
import shlex

import pytest
from support.paths import ROOT
from support.reader import PageAgent, PageBox, PageTerminal, Reader
from support.zmq_ends import reserved

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/tutorial.md").read_text()

SSH = """\
#!/bin/sh
[ "$2" != -G ] || {{ echo hostname 127.0.0.1; exit; }}
for last; do :; done
export {environ}
cd && exec sh -c "$last"
"""
"""A stand-in for ssh, which runs the remote command with the other box's environment."""


def unattended(command):
    """Answer a command's question, keep the link on loopback, and end the job when it has been listed."""
    if command == "sotbus link gpu":
        return f"{command} --yes --address 127.0.0.1 --no-listen"
    if command == "sotbus setup":
        return f"{command} --yes"
    if command.startswith("sotbus ask api-desk"):
        return f"{command} 2>/dev/null"  # a note that no hook waits: the stand-in starts its watcher only later
    if command == "sotbus jobs":
        return f"{command} && : >~/listed"
    return command.replace("sleep 20", "until [ -e ~/listed ]; do sleep 0.05; done")


def test_each_step_prints_what_the_page_shows():
    with PageBox("desk") as desk, PageBox("gpu") as gpu, reserved() as address:
        desk.program("ssh", SSH.format(environ=shlex.join(f"{name}={value}" for name, value in gpu.environ.items())))
        desk.write(".config/sotbus/desk.toml", '[topology]\nfolder = "own"\n')  # its home may be on tmpfs
        reader = Reader(
            unattended,
            left=lambda: PageTerminal(desk),
            right=lambda: PageTerminal(desk),
            api=lambda: PageAgent(desk, "api"),
            gpu=lambda: PageTerminal(gpu),
        )
        terminals, agent, linked = re.split(r"(?=## An agent|`link` pairs)", PAGE)
        reader.follow(terminals)
        reader.open("api")
        reader.follow(agent)
        config = gpu.home / ".config/sotbus/gpu.toml"  # without an address there, link opens a port on all interfaces
        config.write_text(f'plugins = ["filesystem", "zmq"]\n{config.read_text()}[plugin.zmq]\nlisten = "{address}"\n')
        reader.follow(linked)
        reader.open("left").run("sotbus unlink gpu --yes && sotbus setup --remove --yes")
