"""Simulated macOS: without a node, mail by handle works, and whatever needs a node says so."""

import fcntl
import json
import os
import struct
import subprocess
import termios
import time
from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import psutil
import pytest
from support.agent_program import install_program
from support.tools import require_module
from support.world import WAIT_S

from sotbus.machine import NO_NODE, macos, runtime_folder, system

HOST = "0A1B2C3D-4E5F-6071-8293-A4B5C6D7E8F9"

HOLD_LOCK = """
from sotbus.cli.context import open_client
client = open_client()
client.ensure()
client.registry.update(lambda _: input("held\\n"), 5)
"""


def python(mac, *words, **environ):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    return subprocess.Popen([mac.python, *words], env=mac.environ | environ, cwd=mac.path, text=True, **pipes)


def syncs(mac):
    lines = (mac.path / "syncs").read_text().splitlines()
    mac.write("syncs", "")
    return lines


@pytest.mark.slow
@pytest.mark.spec("S61")
def test_mail_by_handle(mac):
    bob = {"SOT_COMM_SELF_FILE": str(mac.path / "bob")}
    mac.run("join", "--name", "ann")
    assert "share the inbox of @ann" in mac.run("join", "--name", "Ann", status=3, **bob)
    mac.run("join", "--name", "bob", "--pid", str(os.getpid()), **bob)
    assert (mac.path / "comm/inbox-lock-manager").read_text() == f"none@{HOST}\n{HOST}\n"
    assert {line.split()[0] for line in syncs(mac)} == {"full"}
    with python(mac, "-m", "sotbus", "poll", "--wait", str(WAIT_S), **bob) as waiting:
        assert mac.run("send", "@bob", "hello") == "  filed -> @bob\n"
        assert waiting.communicate()[0].endswith("] hello\n")
    assert "full bob.jsonl" in syncs(mac)
    assert "hello" in mac.run("log", **bob)
    mac.run("leave", **bob)
    listed = mac.run("list")
    assert ("@ann" in listed, "@bob" in listed) == (True, False)


@pytest.mark.slow
def test_fsync_replaces_a_full_sync_that_is_unsupported_but_not_one_that_failed(mac):
    mac.run("join", "--name", "ann")
    mac.run("send", "@ann", "kept", TEST_SYNC_ERROR="ENOTSUP")
    assert "plain ann.jsonl" in syncs(mac)
    assert "FAILED" in mac.run("send", "@ann", "refused", TEST_SYNC_ERROR="EIO", status=1)
    assert "refused" not in (mac.path / "comm/inbox/ann.jsonl").read_text()


@pytest.mark.slow
def test_a_python_program_waits_for_mail(mac):
    code = """if True:
        import sotbus, trio, trio.testing
        async def send(bus):
            await trio.testing.wait_all_tasks_blocked(0.1)
            await bus.send("@bob", "hello")
        async def main():
            async with sotbus.open_bus("ann") as ann, sotbus.open_bus("bob") as bob, trio.open_nursery() as nursery:
                nursery.cancel_scope.deadline = trio.current_time() + 30
                nursery.start_soon(send, ann)
                async for message in bob.messages():
                    print(message.sender, message.text)
                    break
        trio.run(main)
    """
    with python(mac, "-c", code) as program:
        assert program.communicate()[0] == "ann hello\n"


@pytest.mark.slow
def test_the_mcp_tools_send_and_read_by_handle(mac):
    require_module("mcp", "sotbus[mcp]")
    bob = {"SOT_COMM_SELF_FILE": str(mac.path / "bob")}
    mac.run("join", "--name", "ann")
    mac.run("join", "--name", "bob", **bob)
    mac.run("send", "@ann", "ping", **bob)
    with python(mac, "-m", "sotbus", "mcp") as server:

        def ask(number, method, **params):
            request = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
            print(json.dumps(request), file=server.stdin, flush=True)
            return json.loads(server.stdout.readline())["result"]

        ask(1, "initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo={"name": "t", "version": "1"})
        assert "ping" in str(ask(2, "tools/call", name="inbox", arguments={}))
        sent = ask(3, "tools/call", name="send", arguments={"to": "@bob", "text": "pong"})
        assert sent["structuredContent"]["outcome"] == "delivered"
    assert mac.run("poll", **bob).endswith("] pong\n")


@pytest.mark.quick
@pytest.mark.never_rerun
@pytest.mark.spec("S30")
def test_the_lock_names_its_holder_and_is_reclaimed_only_after_its_death(mac):
    lock = mac.path / "comm/.registry.lock"
    with python(mac, "-c", HOLD_LOCK) as holder:
        assert holder.stdout.readline() == "held\n"
        mac.run("list", TEST_CLOCK_STEP="7")
        start = int(psutil.Process(holder.pid).create_time())
        assert lock.read_text() == f"vm:{HOST}:{system.boot_id()}:darwin:{holder.pid}:{start}\n"
        holder.kill()
    mac.run("list")
    assert not lock.exists()


@pytest.mark.never_rerun
@pytest.mark.slow_variants
@pytest.mark.spec("S33")
@pytest.mark.parametrize("mount", ["nfs:", "smbfs:/System/Volumes/Data", "tmpfs:"])
def test_off_the_macs_own_disk_the_lock_has_no_proof_fields(mac, mount):
    with python(mac, "-c", HOLD_LOCK, TEST_MOUNT=mount + str(mac.path).upper()) as holder:
        assert holder.stdout.readline() == "held\n"
        assert (mac.path / "comm/.registry.lock").read_text() == f"vm:-:-:-:{holder.pid}:-\n"
        holder.communicate("\n")


def test_features_that_need_a_node_name_the_self_test(mac):
    assert mac.run("serve", status=1) == mac.run("serve", "--check", status=1) == f"{NO_NODE}\n"
    assert NO_NODE in mac.run("recipients", status=1)


@pytest.mark.slow
def test_after_a_failed_self_test_setup_installs_working_hooks_and_no_node(mac, job):
    install_program(mac.bin, "claude")
    assert NO_NODE in mac.run("setup", "--yes", TEST_BROKEN="peer")
    assert "/proc" not in next(mac.path.rglob("hooks.json")).read_text()
    mac.write("input", json.dumps({"session_id": "019f0b7e-5f1c-7bb2-8000-0123456789ab"}))
    mac.run("join", "--name", "ann")
    script = """
        SOT_COMM_NAME=cl sotbus hook start --harness claude <input
        SOT_COMM_SELF_FILE="$HOME/self" sotbus send @cl hello
        sotbus hook turn-end --harness claude <input
        sotbus doctor; :
    """
    output = job(script, "claude")
    for expected in ("You are cl ", "sotbus send @HANDLE 'TEXT'", '"block"', "@cl must poll", "no faults in"):
        assert expected in output, output
    mac.write("input", json.dumps({"session_id": "other"}))
    assert "You are cx " in job("SOT_COMM_NAME=cx sotbus hook start --harness codex <input; :", "codex")
    assert [path.name for path in mac.state.iterdir()] == ["restrictions"]  # from the hooks; no node has run


def test_spawn_and_despawn(mac):
    mac.run("spawn", ".", "--name", "worker", "--", "sleep", "600")
    (worker,) = (one for one in map(psutil.Process, mac.nodes()) if one.name() == "sleep")
    mac.run("despawn", "worker")
    assert worker.pid not in mac.nodes()


def test_the_peer_of_a_socket_is_read_from_xucred(monkeypatch):
    monkeypatch.setattr(runtime_folder, "system", macos)
    options = {(0, 1, 76): struct.pack("IIh16I", 0, 501, 1, 20, *[0] * 15), (0, 2, 4): struct.pack("i", 777)}
    peer = runtime_folder.peer_credentials(SimpleNamespace(getsockopt=lambda *asked: options[asked]))
    assert (peer.pid, peer.uid, peer.gid) == (777, 501, 20)


@pytest.mark.parametrize("error", [SystemError("a result with an exception set"), OSError(0, "Undefined error")])
def test_arguments_that_macos_withholds_without_an_errno_are_unreadable(monkeypatch, error):
    for name in ("cmdline", "environ"):
        monkeypatch.setattr(psutil.Process, name, Mock(side_effect=error))
    assert macos.arguments(os.getpid(), "", 4096) == []
    with pytest.raises(PermissionError):
        macos.environ(os.getpid(), "")


def test_a_terminal_that_was_opened_after_psutil_listed_them_is_found():
    with ExitStack() as stack:
        for _round in range(2):
            _, terminal = (stack.enter_context(open(fd, "rb", 0)) for fd in os.openpty())
            child = stack.enter_context(
                subprocess.Popen(
                    ["sleep", "600"],
                    stdin=terminal,
                    start_new_session=True,
                    preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
                )
            )
            stack.callback(child.kill)
            assert int(macos.stat_fields(child.pid, "")[4]) == os.fstat(terminal.fileno()).st_rdev


def test_the_simulation_withholds_what_only_linux_has(mac):
    code = """if True:
        import ctypes, os, pathlib
        assert ctypes.CDLL(None).inotify_init1(0) == ctypes.CDLL(None).syscall(434, os.getpid(), 0) == -1
        __name__ = "sotbus.test"
        for read in (open, os.listdir, os.stat, os.readlink, lambda path: pathlib.Path(path).read_bytes()):
            try:
                read("/proc/self")
            except FileNotFoundError:
                print("missing")
    """
    with python(mac, "-c", code) as program:
        assert program.communicate()[0] == "missing\n" * 5


@pytest.mark.slow
def test_claude_codes_session_file_counts_only_for_its_own_process(mac):
    start = int(psutil.Process().create_time())
    code = "import os, sotbus_claude.session_files as f; print(*(s.start for s in f.live_sessions(os.environ)))"
    for domain, started, expected in (("darwin", start, start), ("darwin", start - 1, ""), ("linux::", start, "")):
        state = {"pid": os.getpid(), "sessionId": "s", "pidDomain": domain}
        state["procStart"] = time.asctime(time.gmtime(started))
        mac.write(f".claude/sessions/{os.getpid()}.json", json.dumps(state))
        with python(mac, "-c", code, TZ="XXX-9") as program:
            assert program.communicate()[0] == f"{expected}\n"
