"""``sotbus bridge``, and the ``sotd`` that ``init`` installs: bytes both ways, whichever end is slow, or ends first."""

from __future__ import annotations

import os
import shlex
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support import sot07
from support.node_world import FILE, HELLO, NodeWorld, request
from support.paths import SUPPORT
from support.sshd import Sshd
from support.tools import require_tool
from support.world import ENTRY, OTHER, WAIT_S, until

from sotbus.machine.runtime_folder import runtime_folder
from sotbus.node.sockets.listener import is_listening
from sotbus.wire import bridge

DIAL = SUPPORT / "foreign_dial.sh"


class Ends:
    """A bridge in a thread of this process; ``daemon``, ``source`` and ``sink`` are the far ends of its three pipes."""

    def __init__(self) -> None:
        near, self.daemon = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
        near.setblocking(False)
        self.daemon.settimeout(WAIT_S)
        in_fd, self.source = os.pipe()
        self.sink, out_fd = os.pipe()
        self.source_open = True

        def run() -> None:
            bridge.join(near, in_fd, out_fd)
            near.close()
            os.close(in_fd)
            os.close(out_fd)

        self.thread = threading.Thread(target=run)
        self.thread.start()

    def end_source(self) -> None:
        os.close(self.source)
        self.source_open = False

    def ended(self) -> bool:
        self.thread.join(WAIT_S)
        return not self.thread.is_alive()

    def close(self) -> None:
        self.daemon.close()
        if self.source_open:
            self.end_source()
        os.close(self.sink)
        assert self.ended()


@pytest.fixture
def ends() -> Iterator[Ends]:
    made = Ends()
    yield made
    made.close()


def read_whole(read: Callable[[int], bytes], size: int) -> bytes:
    data = b""
    while len(data) < size and (more := read(1 << 16)):
        data += more
    return data


@pytest.mark.quick
def test_neither_direction_waits_for_the_other(ends: Ends) -> None:
    """Both ends write 3 MB before either of them reads: a copier that blocks in a write would stand still for ever."""
    up, down = os.urandom(3 << 20), os.urandom(3 << 20)
    got: dict[str, bytes] = {}

    def write_source() -> None:
        view = memoryview(up)
        while view:
            view = view[os.write(ends.source, view) :]

    writers = [
        threading.Thread(target=write_source),
        threading.Thread(target=ends.daemon.sendall, args=(down,)),
    ]
    for one in writers:
        one.start()
    got["down"] = read_whole(lambda size: os.read(ends.sink, size), len(down))  # this end first, while that one is full
    got["up"] = read_whole(ends.daemon.recv, len(up))
    for one in writers:
        one.join(WAIT_S)
    assert (got["up"] == up, got["down"] == down) == (True, True)


def test_responses_after_the_end_of_input_are_still_delivered(ends: Ends) -> None:
    os.write(ends.source, b"request\n")
    ends.end_source()
    assert read_whole(ends.daemon.recv, 1 << 20) == b"request\n"  # to the end, which was passed on
    ends.daemon.sendall(b"answer\n")
    ends.daemon.shutdown(socket.SHUT_WR)
    assert read_whole(lambda size: os.read(ends.sink, size), 1 << 20) == b"answer\n"
    assert ends.ended()


def test_the_bridge_ends_with_the_daemon_although_its_input_is_open(ends: Ends) -> None:
    ends.daemon.sendall(b"last words\n")
    ends.daemon.close()
    assert ends.ended()
    assert os.read(ends.sink, 100) == b"last words\n"


def test_a_bridge_without_input_times_out_on_a_silent_daemon(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bridge, "HALF_CLOSED_S", 0.1)
    ends = Ends()
    ends.end_source()
    assert ends.ended()
    ends.close()


def test_the_bridge_ends_when_its_output_is_closed(ends: Ends) -> None:
    os.close(ends.sink)
    assert ends.ended()
    ends.sink = os.open(os.devnull, os.O_RDONLY)


# The command, and the clients that know it alone


def shim(nodes: NodeWorld) -> Path:
    """The ``sotd`` that init installed, which here is the command on the node's own machine."""
    assert nodes.command("init").returncode == 0
    path = nodes.base / ".local" / "bin" / "sotd"
    text = path.read_text()
    installed = f"{shlex.quote(sys.executable)} -P -m sotbus"
    assert text.count(f"exec {installed} ") == 4
    path.write_text(text.replace(installed, f"{shlex.quote(sys.executable)} {shlex.quote(str(ENTRY))}"))
    return path


def dial(nodes: NodeWorld, *words: str) -> subprocess.Popen[str]:
    for tool, package in {"bash": "bash", "jq": "jq"}.items():
        require_tool(tool, package)
    return subprocess.Popen([DIAL, *words], env=nodes.environ(), stdout=subprocess.PIPE, text=True)


def said(nodes: NodeWorld, *words: str) -> str:
    with dial(nodes, *words) as client:
        return client.communicate(timeout=60)[0].strip()


@pytest.mark.slow
def test_a_client_that_dials_by_its_command_alone_files_through_the_node(nodes: NodeWorld) -> None:
    nodes.join("far")
    shim(nodes)
    assert said(nodes, "send", "other-vm", "far", "x") == f"no socket at {nodes.socket}"
    nodes.serve()
    assert said(nodes, "relay") == f"unix:{nodes.socket}"
    assert said(nodes, "send", "other-vm", "far", "by hand") == "filed"
    assert said(nodes, "send", "other-vm", "nobody", "x").startswith("FAILED: no box knows that handle: nobody")
    assert [(line["from"], line["msg"]) for line in nodes.lines("far")] == [("other-vm", "by hand")]


def test_a_sot_comm_box_links_and_sends_through_ssh_and_the_installed_sotd(nodes: NodeWorld) -> None:
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    nodes.join("a")
    shim(nodes)
    nodes.serve()
    far = nodes.runtime / "far"
    far.mkdir(0o700)
    login = {name: value for name, value in nodes.environ().items() if name.startswith(("HOME", "SOT", "TEST", "XDG"))}
    with Sshd(nodes.base / "sshd", login) as sshd:
        env = {"HOME": str(far), "XDG_RUNTIME_DIR": str(far), "PATH": f"{sshd.bin}:{os.defpath}"}
        env |= {"SOT_SELF_HOST": "box", "TEST_MACHINE_ID": OTHER, "SOT07_HUB": "ssh:hub"}
        sot07.comm(env, far, "join")
        with sot07.Daemon(env) as daemon:
            assert daemon.linked.wait(WAIT_S), sshd.log()
            assert nodes.sotbus("a", "send", "@far-box", "down").stdout == "filed -> @far-box\n"
            assert sot07.comm(env, far, "send", "@a", "up").out == "filed -> @a\n"
            assert sot07.comm(env, far, "poll").out.endswith("[a:daemon] down\n")
            assert [(line["from"], line["msg"]) for line in nodes.lines("a")] == [("far-box", "up")]
            nodes.nodes[-1].end()
            until(lambda: not daemon.linked.is_set())


@pytest.mark.slow
def test_a_reverse_tunnel_to_the_place_of_sotd_reaches_a_node_that_listens_there(nodes):
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    listens, far = nodes.runtime / "sot" / "sessions" / "sot.sock", nodes.runtime / "far"
    for folder in (listens.parent, far, nodes.config / "sotbus"):
        folder.mkdir(0o700, parents=True)
    (nodes.config / "sotbus" / "vm.toml").write_text(f'[node]\nsocket = "{listens}"\n')
    nodes.join("a")
    nodes.serve()
    relay = far / "sot-relay.sock"
    env = {"HOME": str(far), "SOT_SELF_HOST": "box", "TEST_MACHINE_ID": OTHER, "SOT07_HUB": f"unix:{relay}"}
    sot07.comm(env, far, "join")
    with Sshd(nodes.base / "sshd", {"HOME": nodes.base}, "AllowTcpForwarding remote\n") as sshd:
        tunnel = subprocess.Popen([sshd.bin / "ssh", "-N", "-R", f"{relay}:{listens}", "hub"], stdin=subprocess.DEVNULL)
        try:
            until(lambda: is_listening(str(relay)))
            assert sot07.comm(env, far, "send", "@a", "up").out == "filed -> @a\n"
        finally:
            tunnel.kill()
            tunnel.wait()
    assert [line["msg"] for line in nodes.lines("a")] == ["up"]
    assert "has not asked" not in nodes.sotbus("a", "ask", "@nobody", "x").stderr


def test_a_bridge_forwards_piped_requests(nodes: NodeWorld) -> None:
    nodes.serve()
    done = subprocess.run(
        [sys.executable, ENTRY, "bridge", "--host", "VM"],
        env=nodes.environ(),
        input=HELLO + FILE + request(2, "sotbus.status", {}),
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stdout.count(b'"kind":"res"'), done.stderr) == (0, 3, b"")


def test_a_bridge_that_reaches_no_node_says_why_on_one_line(nodes: NodeWorld) -> None:
    for words, why in {
        (): "no node is running; run 'sotbus setup' to start the node, or 'sotbus serve' in the foreground there",
        ("--endpoint", "unix:/no/node"): "cannot connect to the node at unix:/no/node (No such file or directory)",
        ("--endpoint", "ssh:far"): "ssh endpoints are not supported: ssh:far",
        ("--host", "far"): "this box is vm, not far",
    }.items():
        done = nodes.command("bridge", *words)
        assert (done.returncode, done.stdout, done.stderr) == (1, "", f"sotbus bridge: {why}\n")
    folder = Path(runtime_folder({"XDG_RUNTIME_DIR": str(nodes.runtime)}))
    folder.mkdir(mode=0o755)
    with socket.socket(socket.AF_UNIX) as open_to_all:
        open_to_all.bind(str(folder / "sotbus.sock"))
        open_to_all.listen()
        done = nodes.command("bridge")
    assert (done.returncode, "is accessible to other users" in done.stderr) == (1, True)


def test_init_leaves_another_products_sotd_alone(nodes: NodeWorld) -> None:
    ours = nodes.base / ".local" / "bin" / "sotd"
    assert f"sotd     {ours} (" in nodes.command("init").stdout
    assert f"sotd     {ours} (" in nodes.command("init").stdout  # again
    assert ours.stat().st_mode & 0o777 == 0o755
    refused = subprocess.run([ours, "serve"], capture_output=True, text=True, timeout=60, check=False)
    assert (refused.returncode, refused.stdout) == (2, "")
    assert "session-socket-path" in refused.stderr
    real = nodes.base / ".local" / "share" / "sot" / "bin" / "sotd"
    real.parent.mkdir(parents=True)
    real.write_text("#!/bin/sh\n")
    said_now = nodes.command("init").stdout
    assert f"sotd     skipped: {real} belongs to another program; remove {ours}, which sotbus installed\n" in said_now
    ours.unlink()
    ours.symlink_to(real)
    assert f"sotd     skipped: {real} belongs to another program\n" in nodes.command("init").stdout
    assert ours.read_text() == "#!/bin/sh\n"
