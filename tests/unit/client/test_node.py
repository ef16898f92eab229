"""The synchronous client of a daemon's socket: what it sends, and what it makes of every kind of answer and silence."""

from __future__ import annotations

import gc
import os
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio
from support.fake_daemon import FakeDaemon, Script, accepted_filings, answering, only_protocol_4
from support.node_world import FILE, HELLO

from sotbus.client import connection as daemon
from sotbus.client.connection import NoDaemonError
from sotbus.client.kept import KeptConnections
from sotbus.client.node import NodeClient
from sotbus.errors import BadRequest, NeedsNode, Refused, SotbusError, TooLarge
from sotbus.machine import runtime_folder
from sotbus.machine.runtime_folder import TMP, PeerProcess
from sotbus.package import __version__
from sotbus.wire.frame_lines import MAX_FRAME_BYTES, MAX_RESPONSE_BYTES
from sotbus.wire.operations import FileRequest, JoinRequest, SendRequest

WELCOME = b'{"v":1,"id":0,"kind":"res","op":"hello","payload":{"session_id":"s","protocol":3}}\n'
LONG = "x" * 900_000
"""A text that no socket's buffer holds whole."""

SHORT_S = 0.3
"""The wait of the tests in which no answer comes."""

PATIENT_S = 30.0
"""The wait of the tests in which an answer comes, however slow the machine is."""

UNKNOWN = "the outcome is unknown: the node may have carried out the request"


def res(payload: str, number: str = "1", kind: str = '"res"', op: str = "") -> bytes:
    op = op or ("hello" if number == "0" else "comm.file")
    return f'{{"v":1,"id":{number},"kind":{kind},"op":"{op}","payload":{payload}}}\n'.encode()


OK = WELCOME + res('{"ok":true}')


def a_byte_at_a_time(data: bytes) -> Script:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        for at in range(len(data)):
            conn.sendall(data[at : at + 1])
        conn.recv(1)

    return script


def silent(fake: FakeDaemon, conn: socket.socket) -> None:
    """Read everything and send nothing."""
    fake.read(conn)
    fake.over.wait(10)


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder private to this user, with a path short enough for sockets."""
    path = Path(tempfile.mkdtemp(prefix="sotbus-"))
    yield path
    shutil.rmtree(path)


class Start:
    """Starts a daemon with a script, ``last``, and answers its client."""

    last: FakeDaemon

    def __init__(self, folder: Path) -> None:
        self.path = folder / "sotbus.sock"

    def __call__(self, script: Script) -> NodeClient:
        self.last = FakeDaemon(self.path, script)
        return NodeClient({}, "vm", socket=str(self.path), name="projA-vm")


@pytest.fixture
def fake(folder: Path) -> Iterator[Start]:
    start = Start(folder)
    yield start
    start.last.close()


@pytest.fixture(autouse=True)
def _nothing_is_left_open() -> Iterator[None]:
    gc.disable()  # what another test left to the collector is not to be closed in the middle of this one
    before = os.listdir("/proc/self/fd")
    yield
    after = os.listdir("/proc/self/fd")
    gc.enable()
    assert len(after) == len(before)


def got(fake: Start) -> bytes:
    """What the only connection sent."""
    (data,) = fake.last.got
    return data


def filed(client: NodeClient, text: str = "/slash msg", timeout_s: float = PATIENT_S, **more: Any) -> Refused | None:
    """The refusal; None if the message was filed."""
    try:
        client.call(FileRequest("projA-vm", "far", text, **more), timeout_s)
    except Refused as error:
        return error
    return None


def shown(error: Refused) -> tuple[str, str, bool, str]:
    return str(error), error.code, error.outcome_unknown, error.hint


def silence(error: Refused) -> str:
    assert (type(error), error.code) == (daemon.NoResponse, "file_failed")
    return "unknown" if error.outcome_unknown else "not sent"


# What is sent


@pytest.mark.spec("S84")
def test_a_hello_and_the_request_go_out_back_to_back(fake: Start) -> None:
    assert filed(fake(answering(OK))) is None
    assert got(fake) == HELLO + FILE


def test_text_is_sent_unchanged_and_a_message_id_adds_one_key(fake: Start) -> None:
    client = fake(answering(OK))
    assert filed(client, 'q"\u2603\n\x1b', broadcast=True, message_id="m-1") is None
    assert got(fake).split(b"\n")[1] == (
        b'{"v":1,"id":1,"kind":"req","op":"comm.file","payload":{"from":"projA-vm","to":"far",'
        b'"text":"q\\"\xe2\x98\x83\\n\\u001b","broadcast":true,"sotbus":{"id":"m-1"}}}'
    )


def test_the_hello_marks_an_agent_session_and_allows_an_empty_name(folder: Path, fake: Start) -> None:
    fake(answering(WELCOME + res('{"ok":true}', op="agent.join")))
    environ = {"SOT_SOCKET": str(folder / "sotbus.sock"), "SOT_WORKSPACE": "1"}
    assert NodeClient(environ, "Box\udcff").call(JoinRequest("", "h-vm")) == {}
    hello, join, _ = got(fake).split(b"\n")
    assert hello.endswith(b'"host":"Box\xef\xbf\xbd","os_user":"uid:%d","role":"agent","name":""}}' % os.geteuid())
    assert join == (b'{"v":1,"id":1,"kind":"req","op":"agent.join","payload":{"workspace_id":"","handle":"h-vm"}}')


# Answers

BLOB = b'{"v":1,"kind":"evt","op":"screen","payload":{"blob":{"len":8}}}\n' + b'{"\n\n\xff\0\n1'
"""An event with raw bytes after it."""

FILED = {
    "at once": answering(OK),
    "a byte at a time": a_byte_at_a_time(WELCOME + BLOB + res('{"ok":true}')),
    "without a hello's answer": answering(res('{"ok":true}')),
    "before the hello's answer": answering(res('{"ok":true}') + WELCOME),
    "after events and others' answers": answering(
        WELCOME
        + BLOB
        + res('{"error":"not yours"}', "2")
        + res('{"error":"no id"}', "null")
        + res('{"error":"true is not 1"}', "true")
        + res('{"error":"an event"}', "1", '"evt"')
        + res('{"error":"another op"}', op="agent.join")
        + b'{"later":1}\n'
        + res('{"ok":true}')
    ),
    "with an error of null": answering(WELCOME + res('{"error":null,"ok":true}')),
    "although the hello was a mismatch": answering(
        res('{"error":"protocol 2 here","code":"protocol_mismatch"}', "0") + res('{"ok":true}')
    ),
}


@pytest.mark.parametrize("how", FILED)
@pytest.mark.spec("S88", "S96")
def test_any_ok_response_means_filed(fake: Start, how: str) -> None:
    assert filed(fake(FILED[how])) is None


REFUSED: dict[str, tuple[str, tuple[str | None, str, bool, str]]] = {
    "the daemon's own words": (
        '{"error":"no live session holds @far","code":"no_live_session"}',
        ("no live session holds @far", "no_live_session", False, ""),
    ),
    "an older daemon": ('{"error":"unknown op: comm.file"}', ("unknown op: comm.file", "", False, "")),
    "an error that is no text": ('{"error":{"a":1},"code":7}', ('{"a": 1}', "", False, "")),
    "an error of null": (
        '{"error":null}',
        ('the daemon answered neither ok nor a refusal: {"error": null}', "", True, UNKNOWN),
    ),
    "an error of null beside a code": (
        '{"ok":false,"error":null,"code":"y"}',
        (
            'the daemon answered neither ok nor a refusal: {"ok": false, "error": null, "code": "y"}',
            "",
            True,
            UNKNOWN,
        ),
    ),
    "a node with a hint": ('{"error":"e","code":"busy","hint":"try again"}', ("e", "busy", False, "try again")),
    "a node that cannot know and has a hint": (
        '{"error":"e","code":"busy","hint":"try again","outcome_unknown":true}',
        ("e", "busy", True, f"{UNKNOWN}; try again"),
    ),
    "a node whose own words say that the outcome is unknown": (
        '{"error":"the outcome is unknown","hint":"try again","outcome_unknown":true}',
        ("the outcome is unknown", "", True, "try again"),
    ),
    "neither": ('{"fine":1}', ('the daemon answered neither ok nor a refusal: {"fine": 1}', "", True, UNKNOWN)),
}


@pytest.mark.parametrize("what", REFUSED)
@pytest.mark.spec("S88", "S89", "S96")
def test_an_error_field_means_failure_and_keeps_its_message(fake: Start, what: str) -> None:
    payload, expected = REFUSED[what]
    answer = filed(fake(answering(WELCOME + res(payload))))
    assert shown(answer) == (expected[0], expected[1] or "file_failed", *expected[2:])


def send_once(node: NodeClient) -> None:
    node.call(SendRequest("@b", "x"), PATIENT_S)


def send_on_kept_connection(node: NodeClient) -> None:
    async def send() -> None:
        with closing(KeptConnections(node, trio.to_thread.run_sync)) as kept:
            await kept.call(SendRequest("@b", "x"))

    trio.run(send)


def refusal_by(fake: Start, version: str, payload: str, send: Callable[[NodeClient], None] = send_once) -> SotbusError:
    fake(answering(res(f'{{"app_version":"sotbus {version}"}}', "0") + res(payload, op="send")))
    with pytest.raises(SotbusError) as caught:
        send(NodeClient({}, "vm", agent_socket=str(fake.path)))
    return caught.value


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        ('{"error":"e","code":"busy"}', ("busy", 75, False)),
        ('{"error":"e","code":"bad_request"}', ("bad_request", 1, False)),
        ('{"ok":true}', ("internal", 1, True)),
    ],
)
def test_failures_at_the_agent_socket(fake: Start, payload: str, expected: object) -> None:
    error = refusal_by(fake, __version__, payload)
    assert (error.code, error.exit_status, error.outcome_unknown) == expected


@pytest.mark.parametrize("send", [send_once, send_on_kept_connection])
@pytest.mark.parametrize(
    "payload",
    [
        '{"error":"e","code":"unknown_op"}',
        '{"error":"e","code":"bad_request","unknown_field":"wait_s"}',
        '{"ok":true}',
    ],
    ids=["operation", "field of the request", "field of the result"],
)
def test_what_a_node_of_another_release_lacks_gets_both_versions_and_the_remedy(fake, payload, send):
    hint = refusal_by(fake, "0.0.1", payload, send).hint
    assert "0.0.1" in hint
    assert __version__ in hint
    assert daemon.RESTART_HINT in hint


@pytest.mark.parametrize(
    ("version", "payload"),
    [
        ("0.0.1", '{"error":"e","code":"bad_request","hint":"its own"}'),
        ("0.0.1", '{"error":"e","code":"unknown_op","raised_by":"ann.hub","hint":"its own"}'),
        (__version__, '{"error":"e","code":"unknown_op","hint":"its own"}'),
    ],
)
def test_a_refusal_that_a_restart_cannot_cure_keeps_its_hint(fake, version, payload):
    assert refusal_by(fake, version, payload).hint == "its own"


@pytest.mark.parametrize(
    ("payload", "needs_new_node"),
    [
        ('{"error":"the node is stopping; nothing was done","code":"busy"}', False),
        ('{"error":"e","subcode":"stopping"}', True),
        ('{"error":"e","subcode":"stopping","raised_by":"ann.hub"}', False),
    ],
)
def test_only_its_subcode_says_that_this_boxs_node_is_stopping(fake, payload, needs_new_node):
    assert isinstance(refusal_by(fake, __version__, payload), NeedsNode) == needs_new_node


# A refused hello


@pytest.mark.spec("S84")
def test_a_refused_hello_is_the_answer_at_once(fake: Start) -> None:
    refusal = res('{"error":"wrong user","code":"forbidden"}', "0")
    assert shown(filed(fake(answering(refusal)))) == (
        "hello refused: wrong user",
        "forbidden",
        False,
        "nothing was sent",
    )


MISMATCH = res('{"error":"protocol 2 here","code":"protocol_mismatch"}', "0")


def test_a_protocol_mismatch_waits_for_the_answer_that_an_older_daemon_gives(fake: Start) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn, 1)
        conn.sendall(MISMATCH)
        fake.read(conn)
        conn.sendall(res('{"error":"unknown op: comm.file"}'))

    assert str(filed(fake(script), LONG)) == "unknown op: comm.file"


def test_a_protocol_mismatch_is_the_answer_where_no_other_comes(fake: Start) -> None:
    def closing(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn, 1)
        if b'"protocol":3' in fake.got[-1]:
            fake.read(conn)
        conn.sendall(MISMATCH)

    expected = ("hello refused: protocol 2 here", "protocol_mismatch", True, UNKNOWN)
    assert shown(filed(fake(closing))) == expected
    assert [got.count(b"comm.file") for got in fake.last.got] == [1, 0]  # it may have filed the first


def test_after_a_protocol_mismatch_the_client_uses_protocol_4(fake):
    client = fake(only_protocol_4)
    for _ in range(2):
        client.call(FileRequest("a", "b", "text"), PATIENT_S)
    assert accepted_filings(fake.last) == 2
    assert [b'"protocol":4' in got for got in fake.last.got] == [False, True, True, True]


def test_after_a_protocol_mismatch_the_outcome_is_unknown_only_if_all_was_written(fake: Start) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn, 1)
        conn.sendall(MISMATCH)

    expected = ("hello refused: protocol 2 here", "protocol_mismatch", False, "")
    assert shown(filed(fake(script), LONG)) == expected


# No answer


@pytest.mark.spec("S97")
def test_no_answer_in_time_is_failed_and_the_outcome_unknown(fake: Start) -> None:
    assert daemon.RESPONSE_WAIT_S == 5
    client = fake(silent)
    answer = filed(client, timeout_s=SHORT_S)
    assert silence(answer) == "unknown"


@pytest.mark.parametrize("written", [b"", WELCOME, OK[:-1]], ids=["nothing", "a hello's answer", "half an answer"])
def test_a_connection_that_ends_before_the_answer_leaves_the_outcome_unknown(fake: Start, written: bytes) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        conn.sendall(written)

    client = fake(script)
    answer = filed(client)
    assert silence(answer) == "unknown"


@pytest.mark.parametrize("how", ["closes", "reads nothing"])
def test_a_partly_written_request_counts_as_not_sent(fake: Start, how: str) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        conn.recv(10)
        if how == "reads nothing":
            fake.over.wait(10)

    client = fake(script)
    answer = filed(client, LONG, timeout_s=20 if how == "closes" else SHORT_S)
    assert silence(answer) == "not sent"


def test_a_refusal_is_read_although_the_daemon_took_only_part_of_the_request(fake: Start) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn, 1)
        conn.sendall(res('{"error":"wrong user","code":"forbidden"}', "0"))

    assert shown(filed(fake(script), LONG)) == ("hello refused: wrong user", "forbidden", False, "nothing was sent")


def test_a_refusal_is_read_although_the_connection_has_ended_before_anything_was_written(
    fake: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        conn.sendall(res('{"error":"too many clients","code":"busy"}', "0"))

    def late(sock: object) -> PeerProcess:
        assert fake.last.closed.wait(10)
        return runtime_folder.peer_credentials(sock)

    client = fake(script)
    monkeypatch.setattr(daemon, "peer_credentials", late)
    assert shown(filed(client)) == ("hello refused: too many clients", "busy", False, "nothing was sent")


def test_neither_end_waits_for_the_other_to_read(fake: Start) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        conn.sendall(b'{"v":1,"kind":"evt","op":"e","payload":{"blob":{"len":4000000}}}\n' + b"\n" * 4_000_000)
        fake.read(conn)
        conn.sendall(OK)
        conn.recv(1)

    assert filed(fake(script), LONG) is None
    assert len(got(fake)) > len(LONG)


GARBAGE = {
    "text": b"HTTP/1.1 400 Bad Request\r\n",
    "a deep one": b"[" * 100_000 + b"\n",
    "an endless line": b"x" * (MAX_RESPONSE_BYTES + 1),
    "a blob below 0": b'{"kind":"evt","payload":{"blob":{"len":-1}}}\n',
}


@pytest.mark.parametrize("what", GARBAGE)
def test_an_invalid_response_ends_the_wait_at_once(fake: Start, what: str) -> None:
    data = GARBAGE[what]
    client = fake(answering(WELCOME + data + res('{"ok":true}')))
    answer = filed(client)
    assert silence(answer) == "unknown"
    assert (answer.outcome_unknown, answer.hint) == (True, UNKNOWN)


def test_an_answer_of_one_mebibyte_is_read(fake: Start) -> None:
    frame = res('{"ok":true,"more":"%s"}')
    data = frame.replace(b"%s", b"x" * (MAX_FRAME_BYTES - len(frame) + 3))
    assert len(data) == MAX_FRAME_BYTES + 1
    assert filed(fake(answering(data))) is None


# Nobody there


def refusal_of(client: NodeClient) -> NoDaemonError:
    with pytest.raises(NoDaemonError) as caught:
        filed(client)
    return caught.value


def test_a_missing_socket_means_no_daemon(folder: Path) -> None:
    for path in (folder / "sotbus.sock", folder / "none" / "sotbus.sock"):
        error = refusal_of(NodeClient({}, "vm", socket=str(path)))
        assert str(error) == f"cannot connect to the node at unix:{path} (No such file or directory)"
        assert (error.code, error.hint) == ("unavailable", "run 'sotbus serve' to start the node")


def test_a_dead_daemons_socket_and_a_plain_file_are_no_daemon(folder: Path) -> None:
    path = folder / "sotbus.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    for _ in range(2):
        assert (
            str(refusal_of(NodeClient({}, "vm", socket=str(path))))
            == f"cannot connect to the node at unix:{path} (Connection refused)"
        )
        path.unlink()
        path.write_text("")


def test_a_socket_in_a_folder_that_others_may_enter_is_not_asked(folder: Path, fake: Start) -> None:
    client = fake(answering(OK))
    folder.chmod(0o701)
    error = refusal_of(client)
    assert f"the socket folder {folder} is accessible to other users (mode 0701)" in str(error)
    assert error.hint == f"chmod 700 {folder}"
    assert fake.last.got == []


def test_another_users_daemon_is_not_asked(fake: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    client = fake(silent)
    monkeypatch.setattr(daemon, "peer_credentials", lambda _: PeerProcess(1, os.geteuid() + 1, 1))
    assert f"uid {os.geteuid() + 1}" in str(refusal_of(client))


def test_a_daemon_that_accepts_no_connection_is_waited_for_and_nothing_was_sent(folder: Path) -> None:
    path = str(folder / "sotbus.sock")
    with socket.socket(socket.AF_UNIX) as busy, socket.socket(socket.AF_UNIX) as first:
        busy.bind(path)
        busy.listen(0)
        first.connect(path)
        client = NodeClient({}, "vm", socket=path)
        answer = filed(client, timeout_s=SHORT_S)
        assert silence(answer) == "not sent"


def test_a_daemon_that_accepts_late_still_gets_the_request(folder: Path, monkeypatch) -> None:
    path = str(folder / "sotbus.sock")
    with socket.socket(socket.AF_UNIX) as busy, socket.socket(socket.AF_UNIX) as first:
        busy.bind(path)
        busy.listen(0)
        first.connect(path)

        paused = threading.Event()
        monkeypatch.setattr(time, "sleep", lambda _: paused.set())

        def accept() -> None:
            assert paused.wait(PATIENT_S)
            busy.accept()[0].close()
            conn, _ = busy.accept()
            with conn:
                conn.recv(65536)
                conn.sendall(OK)
                conn.recv(1)

        thread = threading.Thread(target=accept)
        thread.start()
        assert filed(NodeClient({}, "vm", socket=path)) is None
        thread.join(10)


# What is not sent


def test_an_unencodable_request_is_refused_before_connecting(fake: Start) -> None:
    client = fake(silent)
    with pytest.raises(BadRequest, match="nothing was sent"):
        filed(client, "a\ud800")
    with pytest.raises(TooLarge, match="the request has 1048577 bytes, but the limit is 1048576; nothing was sent"):
        filed(client, "x" * (MAX_FRAME_BYTES + 1 - len(FILE) + len("/slash msg")))
    assert fake.last.got == []


def test_an_interrupt_closes_the_connection(fake: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    client = fake(silent)

    def interrupted(payload: object) -> int:
        raise KeyboardInterrupt

    fake.last._script = answering(WELCOME)
    monkeypatch.setattr(daemon, "blob_bytes", interrupted)
    with pytest.raises(KeyboardInterrupt):
        filed(client)


# Endpoints


@pytest.mark.parametrize(
    ("endpoint", "text"),
    [
        ("ssh:lab", "ssh endpoints are not supported: ssh:lab"),
        ("pipe:\\\\.\\pipe\\x", "pipe endpoints are not supported: pipe:\\\\.\\pipe\\x"),
        ("tcp://1.2.3.4:5", "'tcp://1.2.3.4:5' is not a valid endpoint"),
        ("relative.sock", "'relative.sock' is not a valid endpoint"),
    ],
)
def test_other_endpoints_are_refused_by_name(endpoint: str, text: str) -> None:
    with pytest.raises(NoDaemonError) as caught:
        NodeClient({}, "vm", socket=endpoint).connect()
    assert str(caught.value) == text
    assert "unix:/path" in caught.value.hint


def test_own_socket_precedence_is_variable_config_runtime_folder(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    environ = {"SOT_SOCKET": "unix:/v/s.sock", "XDG_RUNTIME_DIR": str(folder), "SOT_RELAY_ENDPOINT": "/hub.sock"}
    assert NodeClient(environ, "vm", socket="/c/s.sock").path == "/v/s.sock"
    del environ["SOT_SOCKET"]
    assert NodeClient(environ, "vm", socket="/c/s.sock").path == "/c/s.sock"
    assert NodeClient(environ, "vm").path == f"{folder}/sotbus/sotbus.sock"
    monkeypatch.setattr(runtime_folder, "RUN_USER", str(folder / "none"))
    monkeypatch.setattr(runtime_folder, "TMP", TMP)  # as it was before the tests replaced it
    assert NodeClient({}, "vm").path == f"/tmp/sotbus-{os.geteuid()}/sotbus.sock"


def test_the_hub_socket_comes_from_its_variable_and_is_never_the_own_socket(fake: Start) -> None:
    fake(answering(OK))
    environ = {"SOT_SOCKET": str(fake.path), "SOT_WORKSPACE": "1"}
    assert NodeClient.relay(environ, "vm") is None
    environ["SOT_RELAY_ENDPOINT"] = "ssh:hub"
    with pytest.raises(NoDaemonError):
        NodeClient.relay(environ, "vm").connect()
    environ["SOT_RELAY_ENDPOINT"] = f"unix:{fake.path}"
    relay = NodeClient.relay(environ, "vm", name="h-vm")
    assert relay is not None
    assert filed(relay) is None
    assert b'"role":"agent","name":"h-vm"}}' in got(fake)
