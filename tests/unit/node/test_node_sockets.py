"""A node's place on its box: the runtime folder, the locks that keep a second node away, and its private sockets."""

from __future__ import annotations

import fcntl
import gc
import json
import os
import re
import shutil
import socket
import stat
import struct
import threading
from pathlib import Path

import pytest
import trio
from support.node.node_sockets import STAMP, UID, Place, echo, running

from sotbus.errors import FolderError
from sotbus.folder.registry.lock import wait_for_head
from sotbus.machine import runtime_folder
from sotbus.machine.runtime_folder import (
    PeerProcess,
    check_socket_path,
    find_node_sockets,
    make_private_folder,
    peer_credentials,
    socket_path,
)
from sotbus.node.sockets import listener as unix_listener
from sotbus.node.sockets import node_lock
from sotbus.node.sockets.listener import open_unix_listener
from sotbus.node.sockets.node_lock import (
    NodeLock,
    NodeRunsError,
    folder_lock_paths,
    lock_path,
    read_running,
)
from sotbus.plugin.defaults import shared_files


@pytest.fixture
def place(socket_base: Path) -> Place:
    return Place(socket_base)


# The runtime folder


def test_runtime_folder_precedence_is_variable_user_folder_temporary_folder(socket_base: Path) -> None:
    environ = {"XDG_RUNTIME_DIR": str(socket_base)}
    assert runtime_folder.runtime_folder(environ) == f"{socket_base}/sotbus"
    assert socket_path(environ) == f"{socket_base}/sotbus/sotbus.sock"
    assert runtime_folder.runtime_folder({}) == f"{socket_base}/tmp/sotbus-{UID}"
    (socket_base / "user" / str(UID)).mkdir(parents=True)
    assert runtime_folder.runtime_folder({}) == f"{socket_base}/user/{UID}/sotbus"
    assert runtime_folder.runtime_folder(environ) == f"{socket_base}/sotbus"


def test_a_runtime_variable_that_names_no_own_folder_is_ignored(
    socket_base: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (socket_base / "file").touch()
    (socket_base / "relative").mkdir()
    monkeypatch.chdir(socket_base)
    for bad in ("", "relative", str(socket_base / "none"), str(socket_base / "file"), f"{socket_base}\0x"):
        assert runtime_folder.runtime_folder({"XDG_RUNTIME_DIR": bad}) == f"{socket_base}/tmp/sotbus-{UID}", bad
    monkeypatch.setattr(os, "geteuid", lambda: UID + 1)  # as under sudo, which keeps the variable
    assert runtime_folder.runtime_folder({"XDG_RUNTIME_DIR": str(socket_base)}) == f"{socket_base}/tmp/sotbus-{UID + 1}"


def test_a_comm_folders_sockets_are_found_through_lock_files_in_every_location(socket_base: Path, place: Place) -> None:
    """What is no lock file of a node, names another folder, or lies where others may write is passed over."""
    environ = {"XDG_RUNTIME_DIR": str(socket_base)}
    elsewhere = socket_base / "tmp" / f"sotbus-{UID}"
    (socket_base / "link").symlink_to("comm")
    first = place.take()
    told = {"comm_home": str(place.comm), "socket": f"{elsewhere}/sotbus.sock"}
    elsewhere.mkdir(mode=0o700)
    for name, text in {
        "a.lock": json.dumps(told),
        "again.lock": json.dumps(told),
        "other.lock": json.dumps({**told, "comm_home": f"{place.comm}2", "socket": "/other.sock"}),
        "relative.lock": json.dumps({**told, "socket": "x.sock"}),
        "number.lock": json.dumps({**told, "socket": 7}),
        "list.lock": "[1]",
        "deep.lock": "[" * 60000,
        "empty.lock": "",
        "notes.txt": json.dumps({**told, "socket": "/notes.sock"}),
    }.items():
        (elsewhere / name).write_text(text)
    os.mkfifo(elsewhere / "pipe.lock")
    (elsewhere / "linked.lock").symlink_to("notes.txt")
    for comm in (place.comm, socket_base / "link"):
        assert list(find_node_sockets(environ, str(comm))) == [str(place.socket), f"{elsewhere}/sotbus.sock"]
    elsewhere.chmod(0o755)
    assert list(find_node_sockets(environ, str(place.comm))) == [str(place.socket)]
    first.release()
    assert list(find_node_sockets(environ, str(place.comm))) == []


@pytest.mark.parametrize("umask", [0o000, 0o022, 0o777])
def test_a_folder_for_sockets_is_made_private_whatever_the_umask(socket_base: Path, umask: int) -> None:
    before = os.umask(umask)
    try:
        make_private_folder(str(socket_base / "new"))
    finally:
        os.umask(before)
    assert stat.S_IMODE((socket_base / "new").stat().st_mode) == 0o700
    make_private_folder(str(socket_base / "new"))


def problem(path: Path) -> FolderError:
    with pytest.raises(FolderError) as caught:
        make_private_folder(str(path))
    return caught.value


def test_a_folder_that_is_not_private_is_refused_and_left_as_it_is(socket_base: Path) -> None:
    for mode in (0o755, 0o710, 0o702):
        (socket_base / "loose").mkdir(exist_ok=True)
        (socket_base / "loose").chmod(mode)
        error = problem(socket_base / "loose")
        assert str(error) == f"the socket folder {socket_base}/loose is accessible to other users (mode 0{mode:o})"
        assert error.hint == f"chmod 700 {socket_base}/loose"
        assert stat.S_IMODE((socket_base / "loose").stat().st_mode) == mode


def test_a_link_a_file_or_an_uncreatable_socket_folder_is_refused(socket_base: Path) -> None:
    (socket_base / "there").mkdir(mode=0o700)
    (socket_base / "link").symlink_to("there")
    (socket_base / "dangling").symlink_to("nowhere")
    (socket_base / "file").touch()
    assert str(problem(socket_base / "link")) == f"the socket folder {socket_base}/link is a symbolic link"
    assert str(problem(socket_base / "dangling")) == f"the socket folder {socket_base}/dangling is a symbolic link"
    assert not (socket_base / "nowhere").exists()
    assert str(problem(socket_base / "file")) == f"the socket folder {socket_base}/file is not a folder"
    error = problem(socket_base / "none" / "new")
    assert str(error) == f"the socket folder {socket_base}/none/new cannot be created (No such file or directory)"
    assert "XDG_RUNTIME_DIR" in error.hint


def test_another_users_folder_is_refused(socket_base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (socket_base / "theirs").mkdir(mode=0o700)
    monkeypatch.setattr(os, "geteuid", lambda: UID + 1)
    assert str(problem(socket_base / "theirs")) == (
        f"the socket folder {socket_base}/theirs belongs to uid {UID}, not to this user (uid {UID + 1})"
    )


def test_a_path_too_long_for_a_socket_is_refused_with_both_lengths() -> None:
    check_socket_path("/" + "x" * 106)
    check_socket_path("/" + "\u00fc" * 53)
    for each in ("/" + "x" * 107, "/" + "\u00fc" * 53 + "x"):
        with pytest.raises(FolderError, match="108 bytes; the limit is 107"):
            check_socket_path(each)
    for each in ("relative.sock", "", "/folder/", "/nul\0"):
        with pytest.raises(FolderError, match="is not an absolute socket path"):
            check_socket_path(each)


class Credentials:
    """A socket whose other end is told."""

    def getsockopt(self, level: int, option: int, size: int) -> bytes:
        assert (level, option, size) == (socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        return struct.pack("=iII", 7, 4_000_000_000, 9)


def test_a_root_peer_counts_as_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    peer = peer_credentials(Credentials())
    assert (peer.pid, peer.uid, peer.gid) == (7, 4_000_000_000, 9)
    monkeypatch.setattr(os, "geteuid", lambda: 4_000_000_000)
    assert peer.is_this_user
    assert not PeerProcess(7, 0, 0).is_this_user
    assert not PeerProcess(7, 9, 4_000_000_000).is_this_user


def test_a_second_node_on_the_same_socket_is_refused_and_names_the_first(place: Place, socket_base: Path) -> None:
    first = place.take()
    (socket_base / "other").mkdir()
    with pytest.raises(NodeRunsError) as caught:
        place.take(comm=socket_base / "other")
    error = caught.value
    assert re.fullmatch(
        f"a node is already serving the socket {place.socket}: "
        f"pid {os.getpid()} on vm, comm folder {place.comm}, socket {place.socket}, since {STAMP}",
        str(error),
    )
    assert (error.code, error.exit_status) == ("conflict", 1)
    assert "kill" not in error.hint  # that node serves another folder
    assert running(error) == first.node
    first.release()
    place.take(comm=socket_base / "other").release()


def test_a_second_node_on_the_same_comm_folder_is_refused_though_its_socket_is_another(
    place: Place, socket_base: Path
) -> None:
    first = place.take()
    (socket_base / "elsewhere").mkdir(mode=0o700)
    (socket_base / "link").symlink_to("comm")
    other = socket_base / "elsewhere" / "mine.sock"
    for comm in (place.comm, socket_base / "link", socket_base / "elsewhere" / ".." / "comm"):
        with pytest.raises(NodeRunsError) as caught:
            place.take(socket=other, comm=comm)
        assert str(caught.value).startswith(
            f"a node is already serving the comm folder {comm}: pid {os.getpid()} on vm, "
        )
        assert running(caught.value).socket == str(place.socket)
    assert list(other.parent.iterdir()) == []  # what it had taken before it was refused is given up
    first.release()
    place.take(socket=other).release()


def test_a_node_keeps_its_claim_on_a_replaced_comm_folder(place: Place, socket_base: Path) -> None:
    first = place.take()
    place.comm.rename(socket_base / "moved")
    place.comm.mkdir()
    (socket_base / "link").symlink_to("comm")
    for comm in (socket_base / "link", socket_base / "moved"):
        with pytest.raises(NodeRunsError, match="already serving the comm folder"):
            place.take(socket=place.runtime / "b.sock", comm=comm)
    first.release()


def test_a_lock_file_removed_before_locking_is_not_used(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    real, paths = fcntl.flock, iter([lock_path(str(place.socket))])

    def late(fd: int, operation: int) -> None:
        for each in paths:
            os.unlink(each)
        real(fd, operation)

    monkeypatch.setattr(fcntl, "flock", late)
    lock = place.take()
    with pytest.raises(NodeRunsError):
        place.take()
    lock.release()


def test_a_lock_file_that_is_removed_again_and_again_is_given_up(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    path = lock_path(str(place.socket))
    gc.collect()  # what another test left to the collector is not to be closed in the middle of this one
    before = os.listdir("/proc/self/fd")
    monkeypatch.setattr(fcntl, "flock", lambda _fd, _operation: os.unlink(path))
    with pytest.raises(FolderError, match=f"cannot lock {path}: the file keeps being removed"):
        place.take()
    assert len(os.listdir("/proc/self/fd")) == len(before)


def test_only_the_pid_of_an_existing_process_counts_as_running() -> None:
    assert [node_lock._runs(pid) for pid in (os.getpid(), 1, 0, -1, 2**22 + 1, 2**70)] == [
        True, True, False, False, False, False
    ]  # fmt: skip


def test_renewing_a_claim_recreates_only_the_removed_lock_files(place: Place, socket_base: Path) -> None:
    claim = place.take()
    kept, *lost = (place.runtime / name for name in place.locks())
    inode = kept.stat().st_ino
    for each in lost:
        each.unlink()
    found = [claim.lost_name]
    claim.renew(str(place.socket), str(place.runtime))
    assert [*found, claim.lost_name] == [True, False]
    assert (len(place.locks()), kept.stat().st_ino) == (3, inode)
    with pytest.raises(NodeRunsError):
        place.take()
    os.rename(place.runtime, socket_base / "gone")
    with pytest.raises(FolderError, match="cannot be created"):
        claim.renew(str(socket_base / "none" / "deep" / "x.sock"), str(place.runtime))
    claim.renew(str(socket_base / "moved" / "x.sock"), str(place.runtime))
    running = read_running(str(socket_base / "moved" / "x.lock"))
    assert running is not None
    assert running.socket == str(socket_base / "moved" / "x.sock")
    claim.release()
    assert (place.locks(), os.listdir(socket_base / "moved")) == ([], [])


def test_a_socket_in_the_comm_folder_does_not_block_the_queue_of_registry_writers(place: Place) -> None:
    place.comm.chmod(0o700)
    lock = place.take(socket=place.comm / "sotbus.sock")
    with wait_for_head(shared_files, str(place.comm), deadline=0) as head:
        assert head.fd >= 0
    lock.release()


def test_a_release_leaves_nothing_and_can_be_repeated(place: Place) -> None:
    lock = place.take()
    assert place.locks() == sorted(
        ["sotbus.lock", *(os.path.basename(path) for path in folder_lock_paths(str(place.runtime), str(place.comm)))]
    )
    for each in place.runtime.iterdir():
        assert stat.S_IMODE(each.stat().st_mode) == 0o1600
    lock.release()
    lock.release()
    assert list(place.runtime.iterdir()) == []


def test_a_lock_in_the_comm_folder_is_held_and_made_again_with_the_others(place: Place) -> None:
    own = place.comm / "state" / "node.lock"

    def take(name: str) -> NodeLock:
        runtime = place.runtime.with_name(name)
        return NodeLock.take(str(runtime / "x.sock"), str(place.comm), str(runtime), "vm", str(own))

    first = take("one")
    assert read_running(str(own)) == first.node
    with pytest.raises(NodeRunsError, match=f"already serving the comm folder {place.comm}"):
        take("two")
    shutil.rmtree(own.parent)
    lost = [first.lost_name]
    first.renew(first.node.socket, str(place.runtime.with_name("one")))
    assert [*lost, first.lost_name] == [True, False]
    with pytest.raises(NodeRunsError):
        take("two")
    first.release()
    assert list(own.parent.iterdir()) == []
    own.parent.rmdir()
    own.parent.write_text("")
    with pytest.raises(FolderError, match=f"cannot create the folder {own.parent}"):
        take("two")


def test_a_lock_file_without_a_valid_node_record_is_refused_after_a_short_wait(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_lock, "NAMED_WITHIN_S", 0.05)
    lock = place.take()
    path = lock_path(str(place.socket))
    for data in (b"", b"{", b"[]", b'{"pid":[]}', b"\xff"):
        Path(path).write_bytes(data)
        with pytest.raises(NodeRunsError) as caught:
            place.take()
        assert str(caught.value) == (
            f"another node for the socket {place.socket} is starting or stopping; it holds {path}"
        )
        assert caught.value.node is None
    Path(path).write_text(
        '{"pid":-1,"host":"\x1b","comm_home":"c","socket":"s","since":"t"}'.replace("\x1b", "\\u001b")
    )
    with pytest.raises(NodeRunsError, match=r"pid -1 on \\x1b, comm folder c, socket s, since t"):
        place.take()
    lock.release()


def test_nodes_that_start_and_stop_concurrently_never_share_the_claim(place: Place) -> None:
    inside, most, refused = [0], [0], [0]
    turn = threading.Lock()

    def work() -> None:
        for _ in range(150):
            try:
                lock = place.take()
            except NodeRunsError:
                refused[0] += 1
                continue
            with turn:
                inside[0] += 1
                most[0] = max(most[0], inside[0])
            with turn:
                inside[0] -= 1
            lock.release()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node_lock, "NAMED_WITHIN_S", 0)
        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert most == [1]
    assert refused[0] > 0
    assert list(place.runtime.iterdir()) == []


def test_a_failure_to_lock_is_reported(place: Place, socket_base: Path) -> None:
    place.runtime.mkdir(mode=0o700)
    path = lock_path(str(place.socket))
    os.symlink(socket_base / "elsewhere", path)
    with pytest.raises(FolderError, match=f"cannot lock {path}"):
        place.take()
    assert not (socket_base / "elsewhere").exists()
    os.unlink(path)
    os.mkfifo(path)
    with pytest.raises(FolderError, match=f"cannot lock {path}: not a regular file"):
        place.take()
    os.unlink(path)
    with pytest.raises(FolderError, match=f"cannot read the comm folder {socket_base}/none"):
        place.take(comm=socket_base / "none")
    assert place.locks() == []


async def test_a_listener_serves_this_user_on_a_private_socket_and_unlinks_it_on_exit(free_socket: Path) -> None:
    async with trio.open_nursery() as nursery:
        listener = await open_unix_listener(str(free_socket))
        await nursery.start(trio.serve_listeners, echo, [listener])
        assert stat.S_ISSOCK(free_socket.lstat().st_mode)
        assert stat.S_IMODE(free_socket.lstat().st_mode) == 0o600
        for _ in range(3):
            async with await trio.open_unix_socket(str(free_socket)) as client:
                await client.send_all(b"x")
                assert await client.receive_some() == b"x"
                peer = peer_credentials(client.socket)
                assert (peer.pid, peer.uid, peer.gid) == (os.getpid(), UID, os.getegid())
                assert repr(peer) == f"PeerProcess(pid={os.getpid()}, uid={UID}, gid={os.getegid()})"
        nursery.cancel_scope.cancel()
    assert not free_socket.exists()


async def test_closing_does_not_unlink_another_socket(free_socket: Path) -> None:
    listener = await open_unix_listener(str(free_socket))
    free_socket.unlink()
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(free_socket))
        await listener.aclose()
        assert free_socket.is_socket()


async def test_another_user_is_cut_off_and_counted_and_the_next_one_is_served(
    free_socket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused: list[PeerProcess] = []
    users = iter([UID + 1, 0 if UID else 1, UID])

    def peer(sock: object) -> PeerProcess:
        return PeerProcess(7, next(users), 7)

    monkeypatch.setattr(unix_listener, "peer_credentials", peer)
    async with await open_unix_listener(str(free_socket), on_refused=refused.append) as listener:
        clients = [await trio.open_unix_socket(str(free_socket)) for _ in range(3)]
        async with await listener.accept() as served:
            await served.send_all(b"x")
            assert [await client.receive_some(1) for client in clients] == [b"", b"", b"x"]
        assert [peer.uid for peer in refused] == [UID + 1, 0 if UID else 1]
        assert (listener.accepted, listener.refused) == (1, 2)
        for client in clients:
            await client.aclose()


async def test_a_socket_that_nobody_listens_on_is_replaced(free_socket: Path) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(free_socket))
        async with await open_unix_listener(str(free_socket)), await trio.open_unix_socket(str(free_socket)):
            pass


async def test_a_socket_that_somebody_listens_on_is_never_replaced(free_socket: Path) -> None:
    with socket.socket(socket.AF_UNIX) as live, socket.socket(socket.AF_UNIX) as first:
        live.bind(str(free_socket))
        live.listen(0)
        inode = free_socket.stat().st_ino
        with pytest.raises(NodeRunsError, match=f": pid {os.getpid()}, uid {UID}"):
            await open_unix_listener(str(free_socket))
        live.accept()[0].close()
        first.connect(str(free_socket))
        with pytest.raises(NodeRunsError, match="but not accepting connections"):
            await open_unix_listener(str(free_socket))
        assert free_socket.stat().st_ino == inode


async def test_a_file_that_is_not_a_socket_is_never_removed(free_socket: Path, socket_base: Path) -> None:
    free_socket.write_text("keep")
    with pytest.raises(FolderError, match="is not a socket"):
        await open_unix_listener(str(free_socket))
    assert free_socket.read_text() == "keep"
    free_socket.unlink()
    free_socket.symlink_to(socket_base / "elsewhere")
    with pytest.raises(FolderError, match="is not a socket"):
        await open_unix_listener(str(free_socket))
    free_socket.unlink()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as datagrams:
        datagrams.bind(str(free_socket))
        with pytest.raises(FolderError, match="cannot open"):
            await open_unix_listener(str(free_socket))
        assert free_socket.is_socket()


async def test_a_listener_needs_a_private_folder_and_a_short_path(socket_base: Path, free_socket: Path) -> None:
    with pytest.raises(FolderError, match="the limit is 107"):
        await open_unix_listener(str(socket_base / ("x" * 100)))
    free_socket.parent.chmod(0o750)
    with pytest.raises(FolderError, match="is accessible to other users"):
        await open_unix_listener(str(free_socket))
    with pytest.raises(FolderError, match="cannot be read"):
        await open_unix_listener(str(socket_base / "none" / "s.sock"))
    assert not free_socket.exists()


async def test_a_listener_that_cannot_be_opened_leaves_nothing(
    free_socket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def failing(name: str, mode: int) -> None:
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "chmod", failing)
    gc.collect()  # what another test left to the collector is not to be closed in the middle of this one
    before = os.listdir("/proc/self/fd")
    with pytest.raises(FolderError, match=f"cannot open the socket {free_socket}: Operation not permitted"):
        await open_unix_listener(str(free_socket))
    assert not free_socket.exists()
    assert len(os.listdir("/proc/self/fd")) == len(before)
