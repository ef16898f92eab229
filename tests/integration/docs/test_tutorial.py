"""The tutorial, from the first command to the last. tests/netns/test_link.py links boxes through a real sshd."""

import json
import os
import re
import shlex
import shutil
import signal
from pathlib import Path

import pytest
from support.doc_examples import code_blocks, page_section
from support.home_processes import kill_processes_with_home, processes_with_home
from support.paths import ROOT
from support.reader import PageAgent, PageBox, PageTerminal, Reader
from support.world import until
from support.zmq_ends import reserved

PAGE = (ROOT / "docs/tutorial.md").read_text()

TWO_BOXES = page_section("tutorial.md", "Two boxes on one machine")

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


@pytest.mark.slow
def test_each_step_prints_what_the_page_shows():
    with PageBox("desk") as desk, PageBox("gpu") as gpu, reserved() as address:
        desk.program("ssh", SSH.format(environ=shlex.join(f"{name}={value}" for name, value in gpu.environ.items())))
        desk.write(".config/sotbus/desk.toml", '[topology]\nfolder = "own"\n')  # its home may be on tmpfs
        reader = Reader(
            unattended,
            desk=lambda: PageTerminal(desk),
            api=lambda: PageAgent(desk, "api"),
            gpu=lambda: PageTerminal(gpu),
        )
        setup, agent, linked = re.split(r"(?=## An agent|`link` pairs)", PAGE.replace(TWO_BOXES, ""))
        reader.follow(setup)
        reader.open("api")
        reader.follow(agent)
        config = gpu.home / ".config/sotbus/gpu.toml"  # without an address there, link opens a port on all interfaces
        config.write_text(f'plugins = ["filesystem", "zmq"]\n{config.read_text()}[plugin.zmq]\nlisten = "{address}"\n')
        reader.follow(linked)
        reader.open("desk").run("sotbus setup --remove --yes")


class JobTerminal(PageTerminal):
    """A terminal that shows the output of a command in the background only when the page does."""

    def start(self, line):
        super().start(re.sub(r"( ask .*) &$", r"\1 >$boxes/answer 2>/dev/null &", line))

    def later_output(self):
        return self.run("wait $! && cat $boxes/answer")


def read_files(box):
    """Return each path in a box's home and runtime folders, with its content if it is a plain file."""
    found = set()
    for path in box.home.parent.rglob("*"):
        is_plain = path.is_file() and not path.is_symlink()
        found.add((path, path.read_bytes() if is_plain else None))
    return found


def freeze(pid):
    """Keep a node from changing its own files. Its sockets stay open, and a request to it would time out."""
    os.kill(pid, signal.SIGSTOP)
    until(lambda: "State:\tT" in Path(f"/proc/{pid}/status").read_text())


def test_two_boxes_on_one_machine_get_a_reply_and_leave_the_real_bus_alone():
    configure, define, start, clean_up = code_blocks(TWO_BOXES, "sh")
    with PageBox("desk") as desk, reserved() as address:
        for tool in ("cat", "env", "mkdir", "mktemp", "rm"):
            desk.add_tool(tool, "coreutils")
        desk.add_tool("grep", "grep")
        left = JobTerminal(desk)
        left.run("sotbus setup --yes && sotbus join left")
        desk.program("systemctl", f"#!/bin/sh\n: >{desk.home}/systemctl-was-called\n")
        left.run("export SOT_COMM_HOME=~/.sot-comm XDG_CONFIG_HOME=~/.config XDG_STATE_HOME=~/.local/state")
        node = json.loads(left.run("sotbus node --json"))["pid"]
        freeze(node)
        files = read_files(desk)

        left.run(configure.replace("tcp://127.0.0.1:7700", address))
        boxes = Path(left.run("echo $boxes").strip())
        desk.callback(shutil.rmtree, boxes, ignore_errors=True)
        homes = [boxes / "one", boxes / "two"]
        for home in homes:
            desk.callback(kill_processes_with_home, home)
        left.run(define.replace("env -i", "env -i PYTHONPATH=$PYTHONPATH"))  # longer timeouts, for a busy machine
        left.run("box one sotbus node stop; :")  # without a node of its own, it must not find the real one
        left.run(f"set -e\n{start}set +e")
        until(lambda: ": up" in left.run("box one sotbus peers; :"))
        Reader(desk=lambda: left).follow(TWO_BOXES)
        left.run(f"{clean_up}wait")

        assert not boxes.exists()
        assert [pid for home in homes for pid in processes_with_home(home)] == []
        assert {path for path, _ in read_files(desk) ^ files} == set()
        os.kill(node, signal.SIGCONT)
        until(lambda: "left" in left.run("sotbus recipients; :"))  # after a long freeze, the first request has expired
        assert re.findall(r"^\w+", left.run("sotbus recipients"), re.MULTILINE) == ["human", "left"]
        assert json.loads(left.run("sotbus node --json"))["pid"] == node
