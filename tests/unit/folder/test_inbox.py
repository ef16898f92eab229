"""The inbox: the steps of an append and what each failure leaves, and one look at what is there."""

from __future__ import annotations

import errno
import fcntl
import os
import tempfile
import time
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st
from support.system import refuse
from support.world import LOCAL, World

from sotbus.api import FlockManager
from sotbus.errors import EX_TRY_AGAIN, FilingFailed, InboxBusy, InboxLockHeld
from sotbus.folder.folder import replace_file
from sotbus.folder.lock import managers
from sotbus.folder.mailbox import blocks, cursor
from sotbus.folder.mailbox.blocks import end_of_last_line
from sotbus.folder.mailbox.cursor import Cursor, Hint, cksum
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.folder.mailbox.reader import Snapshot, advance, look_at, take_snapshot
from sotbus.folder.settings import Settings
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message

NFS4 = "nfs4 filer.example:/export"
LINE = b'{"from":"a","to":"b","repo":"r","msg":"hello","ts":"2026-05-29T18:04:00Z"}\n'


@pytest.fixture
def box(world: World) -> Inbox:
    """The inbox of ``b``, which is not there yet."""
    world.folder.ensure()
    return Inbox(world.folder, "b", FlockManager(LOCAL))


def path_of(box: Inbox) -> Path:
    return Path(box.folder.inbox(box.handle))


def append(box: Inbox, line: bytes = LINE, bound_s: float = 0) -> int:
    """Append; answers how many bytes were told to be cut before."""
    cuts: list[int] = []
    box.on_cut = cuts.append
    box.append(line, bound_s)
    assert len(cuts) < 2
    return sum(cuts)


def is_free(box: Inbox) -> bool:
    """Whether nobody holds the inbox lock."""
    managers.acquire(shared_files, box.folder.inbox_lock(box.handle), exclusive=True, bound_s=0, polling=True).release()
    return True


# ---- append


class Calls:
    """Notes the system calls of an append by what they are called on."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.log: list[str] = []
        self.names: dict[int, str] = {}
        self.flags: dict[str, int] = {}
        self._real_open = os.open
        monkeypatch.setattr(os, "open", self._open)
        for module, name in ((os, "write"), (os, "fdatasync"), (os, "fsync"), (os, "ftruncate"), (os, "close")):
            self._note(monkeypatch, module, name)
        real_flock = fcntl.flock

        def lock(fd: int, operation: int) -> None:
            self.log.append(f"{'unlock' if operation == fcntl.LOCK_UN else 'lock'} {self.names[fd]}")
            real_flock(fd, operation)

        monkeypatch.setattr(fcntl, "flock", lock)

    def _open(self, path: str, flags: int, mode: int = 0o777) -> int:
        fd = self._real_open(path, flags, mode)
        self.names[fd] = os.path.basename(path)
        self.flags[self.names[fd]] = flags
        self.log.append(f"open {self.names[fd]}")
        return fd

    def _note(self, monkeypatch: pytest.MonkeyPatch, module: object, name: str) -> None:
        real = getattr(os, name)

        def call(fd: int, *rest: object) -> object:
            self.log.append(f"{name} {self.names[fd]}")
            return real(fd, *rest)

        monkeypatch.setattr(module, name, call)


@pytest.mark.never_rerun
@pytest.mark.spec("S56", "S57")
def test_an_append_locks_opens_writes_syncs_closes_and_unlocks(box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    box.append(LINE, 0)
    calls = Calls(monkeypatch)
    box.append(LINE, 0)
    assert calls.log == [
        *("open b.lock", "lock b.lock"),
        *("open b.jsonl", "lock b.jsonl", "write b.jsonl", "fdatasync b.jsonl", "unlock b.jsonl", "close b.jsonl"),
        *("unlock b.lock", "close b.lock"),
    ]
    assert calls.flags["b.lock"] & os.O_ACCMODE == os.O_RDWR
    assert calls.flags["b.jsonl"] & (os.O_ACCMODE | os.O_APPEND | os.O_TRUNC) == os.O_RDWR | os.O_APPEND


@pytest.mark.spec("S9", "S56", "S57")
def test_a_torn_tail_is_cut_before_and_a_first_line_syncs_the_folder(
    box: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    path_of(box).write_bytes(b"torn")
    calls = Calls(monkeypatch)
    assert append(box) == 4
    assert calls.log == [
        *("open b.lock", "lock b.lock"),
        *("open b.jsonl", "lock b.jsonl", "unlock b.jsonl", "close b.jsonl"),
        *("open b.jsonl", "close b.jsonl"),  # to ask who has it open
        *("open b.jsonl", "lock b.jsonl", "ftruncate b.jsonl", "open inbox", "fsync inbox", "close inbox"),
        *("write b.jsonl", "fdatasync b.jsonl", "unlock b.jsonl", "close b.jsonl"),
        *("unlock b.lock", "close b.lock"),
    ]


TAILS = [1, 2, 4094, 4095, 4096, 4097, 4098, 8190, 8191, 8192, 8193, 8194, 12287, 12288, 12289, 20000]


@pytest.mark.spec("S55", "S56")
@pytest.mark.parametrize("fill", [b"x", b"\0"], ids=["text", "nul"])
@pytest.mark.parametrize("size", TAILS)
@pytest.mark.parametrize("kept", [0, 1, 75, 4096, 8191])
def test_a_tail_without_its_newline_is_cut_whatever_its_size(kept: int, size: int, fill: bytes, box: Inbox) -> None:
    before = b"k" * (kept - 1) + b"\n" if kept else b""
    path_of(box).write_bytes(before + fill * size)
    assert append(box) == size
    assert path_of(box).read_bytes() == before + LINE


@settings(max_examples=60, deadline=None)
@given(st.binary(max_size=60), st.integers(1, 8))
def test_the_end_of_the_last_line_is_the_byte_after_its_newline(data: bytes, block: int) -> None:
    with tempfile.TemporaryFile() as file:
        fd = os.dup(file.fileno())
    try:
        os.write(fd, data)
        with mock.patch.object(blocks, "TAIL_BLOCK_BYTES", block):
            assert end_of_last_line(fd, len(data)) == data.rfind(b"\n") + 1
    finally:
        os.close(fd)


def test_a_file_that_became_shorter_is_not_truncated() -> None:
    with tempfile.TemporaryFile() as file:
        fd = os.dup(file.fileno())
    try:
        os.write(fd, b"line\n")
        with pytest.raises(OSError, match="was truncated"):
            end_of_last_line(fd, 9)
    finally:
        os.close(fd)


@pytest.mark.spec("S57")
@pytest.mark.parametrize("size", [1, 7, 4096])
def test_short_writes_are_continued(size: int, box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.write
    monkeypatch.setattr(os, "write", lambda fd, data: real(fd, data[:size]))
    box.append(LINE, 0)
    box.append(LINE, 0)
    assert path_of(box).read_bytes() == LINE * 2


@pytest.mark.spec("S49", "S57")
@pytest.mark.parametrize("size", [64 * 1024, (1 << 20) - 2, 1 << 20, 3_000_000])
def test_long_line_is_written_and_read_completely(size: int, box: Inbox) -> None:
    long = b"y" * size + b"\n"
    for line in (LINE, long, LINE):
        box.append(line, 0)
    assert path_of(box).read_bytes() == LINE + long + LINE
    for shown in range(4):
        seen = take_snapshot(shared_files, str(path_of(box)), Cursor.parse(str(shown)))
        assert (seen.offset, seen.total) == (shown, 3)
        assert [len(line) + 1 for line in seen.lines] == [len(LINE), len(long), len(LINE)][shown:]


BEFORE = [b"", LINE, LINE + b"torn", b"\0" * 5000]


@pytest.mark.spec("S57")
@pytest.mark.parametrize("written", [0, 1, 30, len(LINE) - 1])
@pytest.mark.parametrize("before", BEFORE, ids=["new", "line", "torn", "nul"])
def test_a_full_disk_in_mid_line_restores_the_file_length(
    before: bytes, written: int, box: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    path_of(box).write_bytes(before)
    real = os.write
    left = [written]

    def write(fd: int, data: memoryview) -> int:
        if left[0] == 0:
            raise OSError(errno.ENOSPC, "No space left on device")
        took = real(fd, data[: left[0]])
        left[0] -= took
        return took

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write)
        with pytest.raises(FilingFailed) as caught:
            box.append(LINE, 0)
    assert str(caught.value) == "the append failed: No space left on device"
    assert caught.value.outcome_unknown is False
    kept = before[: before.rfind(b"\n") + 1]
    assert path_of(box).read_bytes() == kept
    assert is_free(box)
    assert append(box) == 0
    assert path_of(box).read_bytes() == kept + LINE


@pytest.mark.spec("S57")
@pytest.mark.parametrize(
    ("call", "number", "before"),
    [
        ("fdatasync", errno.EIO, LINE),
        ("fdatasync", errno.EDQUOT, b""),
        ("fsync", errno.EIO, b""),
        ("fdatasync", errno.EIO, LINE + b"torn"),
    ],
)
def test_a_failed_sync_rolls_the_line_back(
    call: str, number: int, before: bytes, box: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    path_of(box).write_bytes(before)
    monkeypatch.setattr(os, call, refuse(number))
    with pytest.raises(FilingFailed) as caught:
        box.append(LINE, 0)
    assert str(caught.value) == f"the append failed: {os.strerror(number)}"
    assert caught.value.outcome_unknown is False
    assert path_of(box).read_bytes() == before[: before.rfind(b"\n") + 1]
    assert is_free(box)


@pytest.mark.spec("S57")
def test_a_failed_line_rollback_is_an_unknown_outcome(box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    path_of(box).write_bytes(LINE)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", refuse(errno.EIO))
        patch.setattr(os, "ftruncate", refuse(errno.EROFS))
        with pytest.raises(FilingFailed) as caught:
            box.append(LINE, 0)
    assert caught.value.outcome_unknown is True
    assert str(caught.value) == (
        "the append failed: Input/output error; rolling it back failed too (Read-only file system), so the outcome "
        "is unknown"
    )
    assert is_free(box)
    assert path_of(box).read_bytes() == LINE * 2


def test_a_torn_tail_that_cannot_be_cut_files_nothing(box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    path_of(box).write_bytes(LINE + b"torn")
    monkeypatch.setattr(os, "ftruncate", refuse(errno.EIO))
    with pytest.raises(FilingFailed) as caught:
        box.append(LINE, 0)
    assert caught.value.outcome_unknown is False
    assert path_of(box).read_bytes() == LINE + b"torn"


@pytest.mark.parametrize("call", ["write", "fdatasync"])
def test_an_interrupt_rolls_the_line_back_and_propagates(
    call: str, box: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    path_of(box).write_bytes(LINE)
    real = os.write

    def interrupt(fd: int, data: bytes = b"") -> int:
        if data:
            real(fd, data[:9])
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(os, call, interrupt)
        with pytest.raises(KeyboardInterrupt):
            box.append(LINE, 0)
    assert path_of(box).read_bytes() == LINE
    assert is_free(box)


@pytest.mark.parametrize("name", ["b.jsonl", "b.lock"])
def test_a_failed_close_after_the_sync_keeps_the_line(name: str, box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    append(box)
    real = os.close
    inode = Path(box.folder.inboxes, name).stat().st_ino

    def close(fd: int) -> None:
        ours = os.fstat(fd).st_ino == inode
        real(fd)
        if ours:
            raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "close", close)
        append(box)
    assert path_of(box).read_bytes() == LINE * 2
    assert is_free(box)


@pytest.mark.spec("S56", "S57")
def test_truncation_is_reported_even_if_the_append_fails(box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    path_of(box).write_bytes(LINE + b"torn")
    monkeypatch.setattr(os, "fdatasync", refuse(errno.EIO))
    cuts: list[int] = []
    box.on_cut = cuts.append
    with pytest.raises(FilingFailed):
        box.append(LINE, 0)
    assert cuts == [4]


@pytest.mark.parametrize("name", ["b.jsonl", "b.lock"])
def test_a_folder_in_place_of_a_file_fails_the_filing(name: str, box: Inbox) -> None:
    Path(box.folder.inboxes, name).mkdir()
    with pytest.raises(FilingFailed) as caught:
        box.append(LINE, 0)
    assert str(caught.value) == "the append failed: Is a directory"
    assert caught.value.outcome_unknown is False


# ---- the lock's bound


@pytest.mark.never_rerun
@pytest.mark.spec("S58", "S59")
@pytest.mark.parametrize(
    ("environ", "said"),
    [({}, "2s"), ({"SOT_INBOX_LOCK_WAIT_SECS": "0.25"}, "0.25s"), ({"SOT_INBOX_LOCK_WAIT_SECS": "x"}, "2s")],
)
def test_nothing_is_appended_after_the_lock_timeout(
    environ: dict[str, str], said: str, world: World, box: Inbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    bound_s = Settings.of(environ).inbox_lock_wait_s
    now = [100.0]

    def sleep(for_s: float) -> None:
        now[0] += for_s

    with (
        managers.acquire(shared_files, world.folder.inbox_lock("b"), exclusive=False, bound_s=0, polling=False),
        monkeypatch.context() as patch,
    ):
        patch.setattr(time, "monotonic", lambda: now[0])
        patch.setattr(time, "sleep", sleep)
        with pytest.raises(InboxLockHeld) as caught:
            Inbox(world.folder, "b", FlockManager(NFS4)).append(LINE, bound_s)
    assert str(caught.value) == f"the inbox lock for @b was held for {said} — nothing was appended"
    assert now[0] == pytest.approx(100 + bound_s)
    assert not path_of(box).exists()


@pytest.mark.never_rerun
@pytest.mark.spec("S73")
def test_readers_share_the_lock_and_are_told_to_retry_while_a_writer_holds_it(world: World, box: Inbox) -> None:
    assert Settings().inbox_read_wait_s == 3
    assert Settings.of({"SOT_INBOX_READ_WAIT_SECS": "7"}).inbox_read_wait_s == 7
    with box.locked_for_reading(0), box.locked_for_reading(0), pytest.raises(InboxLockHeld):
        box.append(LINE, 0)
    with managers.acquire(shared_files, world.folder.inbox_lock("b"), exclusive=True, bound_s=0, polling=False):
        with pytest.raises(InboxBusy) as caught:
            box.locked_for_reading(0.02)
        assert str(caught.value) == "the inbox for @b is being written — nothing was read"
        assert caught.value.exit_status == EX_TRY_AGAIN == 75


class Expected(NamedTuple):
    """What a look at an inbox must find."""

    offset: int
    cut_back: bool
    total: int
    lines: list[bytes]


def expected(data: bytes | None, text: str) -> Expected:
    """The table of cursor forms, by splitting the whole file."""
    whole = (data or b"").split(b"\n")[:-1]
    total = len(whole)
    offset, note = 0, False
    text = text.rstrip("\n")
    word, _, hash_ = text.partition(" ")
    if word and set(word) <= set("0123456789"):
        count = int(word)
        if count > total:
            if count == total + 1 and hash_:
                offset, note = total, True
        elif count > 0 and hash_ and hash_ != cksum(whole[count - 1]):
            offset, note = count - 1, True
        else:
            offset = count
    elif message.is_stamp(text) and text <= message.stamp():
        for line in whole:
            value = message.parse(line)
            ts = value.get("ts") if value is not None else None
            if isinstance(ts, str) and ts > text:
                break
            offset += 1
    return Expected(offset, note, total, whole[offset:])


def found(seen: Snapshot) -> Expected:
    return Expected(seen.offset, seen.cut_back, seen.total, seen.lines)


STAMPS = [f"2026-05-29T18:00:0{n}Z" for n in range(5)]
lines = st.lists(
    st.one_of(
        st.sampled_from([b"", b"x", b"xx", b"x" * 20, b"\0", b"[]"]),
        st.sampled_from(STAMPS).map(lambda ts: f'{{"ts":"{ts}"}}'.encode()),
        st.sampled_from([b'{"ts":5}', b'{"ts":null}', b'{"ts":"zzz"}']),
    ),
    max_size=12,
)


@st.composite
def inboxes(draw: st.DrawFn) -> tuple[bytes, str]:
    """An inbox's bytes and a cursor's text, which is often nearly right."""
    drawn = draw(lines)
    data = b"".join(line + b"\n" for line in drawn) + draw(st.sampled_from([b"", b"t", b"torn" * 5, b"\0\0"]))
    count = draw(st.integers(0, len(drawn) + 2))
    right = cksum(drawn[count - 1]) if 0 < count <= len(drawn) else cksum(b"x")
    text = draw(
        st.sampled_from(
            [
                *(f"{count}", f"{count} {right}", f"{count} 1-1", f"{count} ", f"{count}  {right}"),
                *(f"00{count} {right}\n", f"{count}\t{right}", f" {count}", f"+{count}"),
                *("9" * 30, "9" * 30 + f" {right}", "", "oops", "~", "0", f"0 {right}"),
                *(*STAMPS, STAMPS[0] + " ", "2026-13-45T99:99:99Z"),
            ]
        )
    )
    return data, text


@pytest.mark.spec("S55", "S68", "S69", "S70", "S71")
@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(case=inboxes(), block=st.integers(1, 9))
def test_snapshot_matches_splitting_the_whole_file(case: tuple[bytes, str], block: int, tmp_path: Path) -> None:
    data, text = case
    path = tmp_path / "b.jsonl"
    path.write_bytes(data)
    with mock.patch.object(blocks, "BLOCK_BYTES", block):
        seen = take_snapshot(shared_files, str(path), Cursor.parse(text))
    assert found(seen) == expected(data, text)
    whole = data.split(b"\n")[:-1]
    if whole:
        assert seen.last == whole[-1]
        assert data[seen.last_start : seen.end] == whole[-1] + b"\n"
    assert seen.end == data.rfind(b"\n") + 1


@pytest.mark.spec("S70")
@pytest.mark.parametrize("text", ["", "0", "1", "1 ", "1 2-3", "2 2-3", STAMPS[0], "oops"])
def test_an_absent_inbox_has_no_lines(text: str, tmp_path: Path) -> None:
    assert found(take_snapshot(shared_files, str(tmp_path / "none"), Cursor.parse(text))) == expected(None, text)


def spans(data: bytes) -> list[tuple[int, int]]:
    """Where each whole line begins, and the byte after its newline."""
    ends = [at + 1 for at, byte in enumerate(data) if byte == 0x0A]
    return list(zip([0, *ends], ends, strict=False))


KINDS = ["right", "stale inode", "wrong hash", "beyond", "replaced", "shifted", "garbage"]


@pytest.mark.spec("S68", "S69", "S70", "S71")
@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    drawn=st.lists(st.sampled_from([b"", b"x", b"xx", b"y" * 20]), min_size=1, max_size=9),
    torn=st.sampled_from([b"", b"x"]),
    at=st.integers(0, 8),
    further=st.integers(-1, 4),
    hashed=st.sampled_from(["right", "wrong", "none"]),
    block=st.integers(1, 9),
    shift=st.sampled_from([-3, -1, 1, 2, 40]),
)
def test_offset_hint_never_changes_a_snapshot(
    kind: str,
    drawn: list[bytes],
    torn: bytes,
    at: int,
    further: int,
    hashed: str,
    block: int,
    shift: int,
    tmp_path: Path,
) -> None:
    data = b"".join(line + b"\n" for line in drawn) + torn
    path = tmp_path / "b.jsonl"
    path.unlink(missing_ok=True)
    path.write_bytes(data)
    number = at % len(drawn) + 1
    start, end = spans(data)[number - 1]
    hint = Hint(path.stat().st_ino, number, start, end, cksum(drawn[number - 1]))
    count = max(0, number + (-1 if kind == "beyond" else further))
    right = cksum(drawn[count - 1]) if 0 < count <= len(drawn) else "1-1"
    text = {"right": f"{count} {right}", "wrong": f"{count} 2-2", "none": str(count)}[hashed]
    if kind == "stale inode":
        hint.inode += 1
    elif kind == "wrong hash":
        hint.hash = "1-1"
    elif kind == "replaced":
        path.rename(tmp_path / "old")
        data = b"new\n" + data
        path.write_bytes(data)
    elif kind == "shifted":
        hint.start, hint.end = start + shift, end + shift
        # Its place is another line's; were that one the same byte for byte, no look at it could tell the two apart.
        assume(data[hint.start : hint.end] != data[start:end])
    elif kind == "garbage":
        hint.start, hint.end, hint.count = -shift, shift * 1000, 10**17
    with mock.patch.object(blocks, "BLOCK_BYTES", block):
        assert found(take_snapshot(shared_files, str(path), Cursor.parse(text), hint)) == expected(data, text)


@pytest.mark.parametrize(
    ("inode", "place", "hash_"),
    [
        *((1, (9, 12), "xx"), (0, (9, 12), "y"), (0, (10, 12), "x")),
        *((0, (9, 11), "x"), (0, (8, 12), "xx"), (0, (9, 15), "xx")),
    ],
)
def test_a_wrong_hint_is_not_used_even_where_all_lines_are_alike(
    inode: int, place: tuple[int, int], hash_: str, tmp_path: Path
) -> None:
    path = tmp_path / "b.jsonl"
    path.write_bytes(b"xx\n" * 6)
    text = f"3 {cksum(b'xx')}"
    hint = Hint(path.stat().st_ino + inode, 2, *place, cksum(hash_.encode()))
    assert found(take_snapshot(shared_files, str(path), Cursor.parse(text), hint)) == expected(b"xx\n" * 6, text)


def test_a_right_hint_spares_the_count_from_the_start(box: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    data = b"".join(f"line {number}\n".encode() for number in range(1000))
    path_of(box).write_bytes(data + b"new\n")
    start, end = spans(data)[-1]
    hint = Hint(path_of(box).stat().st_ino, 1000, start, end, cksum(data[start : end - 1]))
    read: list[int] = []
    real = os.pread

    def pread(fd: int, size: int, at: int) -> bytes:
        read.append(at)
        return real(fd, size, at)

    monkeypatch.setattr(os, "pread", pread)
    seen = take_snapshot(shared_files, str(path_of(box)), Cursor.parse(f"1000 {hint.hash}"), hint)
    assert (seen.lines, seen.total) == ([b"new"], 1001)
    assert min(read) >= start - blocks.TAIL_BLOCK_BYTES > 0


def test_a_hint_is_kept_beside_the_other_scratch_and_read_back(world: World) -> None:
    world.folder.ensure()
    assert cursor.read_hint(world.folder, "b") is None
    cursor.write_hint(world.folder, "b", Hint(7, 3, 10, 20, "1-2"))
    kept = cursor.read_hint(world.folder, "b")
    assert kept is not None
    assert (kept.inode, kept.count, kept.start, kept.end, kept.hash) == (7, 3, 10, 20, "1-2")
    assert cursor.hint_path(world.folder, "b") == f"{world.folder.state}/sotbus-offset-b"


@pytest.mark.parametrize("text", ["", "1 2 3 4", "a b c d e", "1 2 3", "\xff 1 2 3 x", "1.5 1 2 3 x"])
def test_malformed_hint_is_ignored(text: str, world: World) -> None:
    Path(world.folder.state).mkdir(parents=True)
    Path(cursor.hint_path(world.folder, "b")).write_bytes(text.encode("latin-1"))
    assert cursor.read_hint(world.folder, "b") is None


def test_a_hint_that_cannot_be_written_is_no_error(world: World) -> None:
    world.folder.ensure()
    Path(world.folder.state).write_text("a file")
    cursor.write_hint(world.folder, "b", Hint(1, 1, 0, 1, "1-1"))
    assert cursor.read_hint(world.folder, "b") is None


# ---- the cursor file


@pytest.mark.spec("S68")
def test_a_cursor_is_written_as_count_and_hash_without_a_newline(world: World) -> None:
    world.folder.ensure()
    path = world.folder.cursor("b")
    replace_file(path, cursor.written_form(3, b"a"))
    assert Path(path).read_bytes() == b"3 1220704766-1"
    replace_file(path, cursor.written_form(0, b""))
    assert Path(path).read_bytes() == b"0"
    assert os.listdir(os.path.dirname(path)) == ["b.cursor"]


@pytest.mark.never_rerun
def test_the_slower_of_two_polls_does_not_move_the_cursor_back(world: World, box: Inbox) -> None:
    client = world.client("b")
    append(box)
    slower = look_at(client, "b", print)
    append(box)
    advance(client, "b", look_at(client, "b", print))
    advance(client, "b", slower)
    assert look_at(client, "b", print).lines == []


@pytest.mark.parametrize("call", ["write", "rename"])
def test_a_failed_cursor_write_keeps_the_old_cursor(call: str, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.folder.ensure()
    path = world.folder.cursor("b")
    replace_file(path, b"3 1-1")
    monkeypatch.setattr(os, call, refuse(errno.ENOSPC))
    with pytest.raises(OSError, match="No space left"):
        replace_file(path, b"4 1-1")
    assert Path(path).read_bytes() == b"3 1-1"
    assert os.listdir(os.path.dirname(path)) == ["b.cursor"]


@pytest.mark.never_rerun
def test_the_next_write_removes_leftovers_of_killed_writers_and_reads_do_not_wait(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.folder.ensure()
    path = Path(world.folder.cursor("b"))
    left, recent, another = (
        path.with_name(name) for name in ("b.cursor.tmp.7.8", "b.cursor.tmp.9.1", "b.cursor.tmp.x")
    )
    for temp in (left, another):
        temp.write_bytes(b"3 1-1")
        os.utime(temp, (time.time() - 61, time.time() - 61))
    pauses: list[float] = []
    monkeypatch.setattr(time, "sleep", pauses.append)
    assert cursor.read(shared_files, str(path)).count is None
    assert pauses == []
    recent.write_bytes(b"3 1-1")
    assert cursor.read(shared_files, str(path)).count is None
    assert pauses  # somebody may be about to rename it
    replace_file(str(path), b"4 1-1")
    assert sorted(path.parent.iterdir()) == [path, recent, another]


def test_an_absent_or_unreadable_cursor_is_0(world: World) -> None:
    world.folder.ensure()
    assert cursor.read(shared_files, world.folder.cursor("b")).count is None
    Path(world.folder.cursor("b")).mkdir()
    assert cursor.read(shared_files, world.folder.cursor("b")).count is None
