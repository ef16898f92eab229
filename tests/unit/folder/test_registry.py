"""registry.json: outcomes of a read, the one writer path, and how a registry comes to be."""

from __future__ import annotations

import errno
import json
import os
import re
import stat
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from support.comm.registry import GOOD, leaves, path_of
from support.system import refuse, syncs_and_links
from support.world import EXT4, World, until

from sotbus.client.session.outbox import touch
from sotbus.errors import RegistryUnreadable, RegistryWriteFailed
from sotbus.folder.folder import SharedFiles
from sotbus.folder.registry import json_text
from sotbus.folder.registry import registry as module
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.registry import Registry
from sotbus.plugin.defaults import shared_files
from sotbus.wire.activity import Activity

pytestmark = [
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]
NOT_READ = "FAILED: the registry could not be read or updated, so nothing was written"


def facts(path: Path) -> tuple[int, int, bytes | str]:
    """What a file is: inode, mode, and its bytes (a link's target; nothing for a folder)."""
    found = path.lstat()
    if stat.S_ISLNK(found.st_mode):
        return found.st_ino, found.st_mode, os.readlink(path)
    return found.st_ino, found.st_mode, path.read_bytes() if stat.S_ISREG(found.st_mode) else b""


def set_summary(document: dict[str, Any]) -> bool:
    document["agents"]["a"]["summary"] = "new"
    return True


# ---- read


@pytest.mark.spec("S12", "S13")
@pytest.mark.parametrize(
    "data",
    [
        b'{"agents": {}}',
        b'\n\t {"agents": {}} \r\n\n',
        b'{"agents": null, "agents": {}}',
        '{"agents": {"é": null, "b": 5}, "x": "☃"}'.encode(),
    ],
)
def test_one_document_with_an_object_of_agents_is_a_registry(data: bytes, registry: Registry) -> None:
    path_of(registry).write_bytes(data)
    assert registry.agents() == json.loads(data)["agents"]


def test_inaccessible_registry_is_reported_as_unreadable_not_missing(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name is missing for the read, as in the middle of a rename on NFS, and then nothing can be looked at."""
    path_of(registry).write_bytes(b'{"agents": {"a": {}}}')

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", refuse(errno.ESTALE))
        patch.setattr(SharedFiles, "read", staticmethod(refuse(errno.ENOENT)))
        with pytest.raises(RegistryUnreadable, match=r"cannot be read: No such file"):
            registry.read()
        registry.create()
    assert path_of(registry).read_bytes() == b'{"agents": {"a": {}}}'


@pytest.mark.spec("S26")
@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"not json", "it is not JSON"),
        (b'{"agents": {}', "it is not JSON"),
        (b'{"agents": {}} {"agents": {}}', "it is not JSON"),
        (b'{"agents": {}}\n{"agents": {}}\n', "it is not JSON"),
        (b'{"agents": {}},', "it is not JSON"),
        (b" \n", "it is not JSON"),
        (b"\0\0\0\0", "it is not JSON"),
        (b'{"agents": {"a": "\xff"}}', "it is not JSON"),
        (b'{"agents": {"a": "\xed\xa0\x80"}}', "it is not JSON"),
        (b'{"agents": {"a": NaN}}', "NaN is not JSON"),
        (b'{"agents": {}, "x": [-Infinity]}', "-Infinity is not JSON"),
        (b"[" * 100_000, "it is not JSON"),
        (b"[]", "it is not a JSON object"),
        (b'"agents"', "it is not a JSON object"),
        (b"{}", "its 'agents' field is not an object"),
        (b'{"agents": null}', "its 'agents' field is not an object"),
        (b'{"agents": 5}', "its 'agents' field is not an object"),
        (b'{"agents": []}', "its 'agents' field is not an object"),
        (b'{"agents": "{}"}', "its 'agents' field is not an object"),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_an_invalid_registry_is_unreadable_and_left_unchanged(data: bytes, why: str, registry: Registry) -> None:
    path = path_of(registry)
    path.write_bytes(data)
    before = facts(path)
    with pytest.raises(RegistryUnreadable, match=re.escape(f"{path}: {why}")):
        registry.read()
    with pytest.raises(RegistryWriteFailed) as caught:
        registry.update(set_summary, 0)
    assert str(caught.value) == NOT_READ
    assert facts(path) == before
    assert f"move {path} aside" in caught.value.hint


class Reads:
    """Stands in for the reader of a file: each outcome in turn, the last for ever. Notes pauses and folder opens."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *outcomes: bytes | int) -> None:
        self.outcomes = list(outcomes)
        self.log: list[str | float] = []
        monkeypatch.setattr(SharedFiles, "read", staticmethod(self._read))
        monkeypatch.setattr(module, "touch_folder", lambda _path: self.log.append("folder"))
        monkeypatch.setattr(module, "refresh_folder", lambda _path: self.log.append("folder"))
        monkeypatch.setattr(time, "sleep", self.log.append)

    def _read(self, path: str) -> bytes:
        self.log.append("read")
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, int):
            raise OSError(outcome, os.strerror(outcome))
        return outcome


@pytest.mark.spec("S25")
@pytest.mark.parametrize("first", [b"", errno.ESTALE, errno.EIO, errno.EACCES])
def test_a_failed_read_opens_the_folder_and_retries(
    first: bytes | int, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = Reads(monkeypatch, first, GOOD)
    assert list(registry.agents()) == ["a"]
    assert reads.log == ["folder", "read", 0.0, "folder", "read"]


def test_a_registry_that_a_network_mount_has_cut_off_is_read_again(registry, world, monkeypatch):
    Reads(monkeypatch, GOOD[:-5], GOOD)
    with pytest.raises(RegistryUnreadable, match="it is not JSON"):
        registry.read()
    world.mountinfo.write_text(f"{world.mountinfo.read_text()}22 21 0:50 / {world.home} rw - fuse.sshfs fs:/home rw\n")
    mounted = Registry(world.folder, world.box())
    Reads(monkeypatch, GOOD[:-5], GOOD)
    assert list(mounted.agents()) == ["a"]
    reads = Reads(monkeypatch, GOOD[:-5])
    with pytest.raises(RegistryUnreadable, match="it is not JSON"):
        Registry(world.folder, world.box()).read()
    assert reads.log.count("read") == 4


@pytest.mark.spec("S25", "S26")
@pytest.mark.parametrize(
    ("outcomes", "why"),
    [
        ((errno.ESTALE,), "Stale file handle"),
        ((b"",), "it is empty"),
        ((errno.ESTALE, errno.ENOENT), "No such file or directory"),
        ((b"", errno.ENOENT, b""), "it is empty"),
    ],
)
def test_the_registry_is_unreadable_after_three_retries_in_200_ms(
    outcomes: tuple[bytes | int, ...], why: str, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = Reads(monkeypatch, *outcomes)
    with pytest.raises(RegistryUnreadable) as caught:
        registry.read()
    assert str(caught.value) == f"{path_of(registry)} cannot be read: {why}"
    assert reads.log == ["folder", "read", 0.0, "folder", "read", 0.1, "folder", "read", 0.1, "folder", "read"]


@pytest.mark.spec("S26")
def test_only_the_first_open_can_report_a_missing_registry(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    path_of(registry).unlink(missing_ok=True)
    reads = Reads(monkeypatch, errno.ENOENT)
    with pytest.raises(RegistryUnreadable, match="is missing"):
        registry.read()
    assert reads.log.count("read") == 1


def test_a_registry_whose_name_is_gone_while_it_is_being_written_is_read_again(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An NFS client replaces a file that its box has open in two steps, and between them the name is nobody's."""
    path = path_of(registry)
    data = path.read_bytes()
    path.unlink()
    Path(registry.folder.registry_lock).write_text("vm:m:b:1:2:3\n")
    pauses: list[float] = []

    def sleep(for_s: float) -> None:
        pauses.append(for_s)
        if len(pauses) == 2:
            path.write_bytes(data)

    monkeypatch.setattr(time, "sleep", sleep)
    assert list(registry.agents()) == ["a"]
    path.unlink()
    pauses.clear()
    monkeypatch.setattr(time, "sleep", pauses.append)
    with pytest.raises(RegistryUnreadable, match="is missing"):
        registry.read()
    assert sum(pauses) == pytest.approx(0.2)


@pytest.mark.parametrize("left", [b"", b"{", b"[]", b'{"agents": 5}', None])
def test_an_incomplete_temp_file_of_a_killed_writer_is_not_a_registry(left: bytes | None, registry: Registry) -> None:
    path = path_of(registry)
    path.unlink()
    if left is not None:
        Path(f"{path}.tmp").write_bytes(left)
    registry.create()
    assert registry.agents() == {}


NFS = "21 1 0:34 / / rw - nfs4 srv:/home rw,vers=4.2,local_lock=none\n"


def test_a_whole_document_that_a_killed_writer_was_about_to_rename_becomes_the_registry(
    world: World, registry: Registry
) -> None:
    """Between the two steps of an NFS client's rename only the new document is there."""
    world.mountinfo.write_text(NFS)
    path = path_of(registry)
    path.rename(f"{path}.tmp")
    registry.create()
    assert list(registry.agents()) == ["a"]
    assert registry.update(set_summary, 0)
    assert list(registry.agents()) == ["a"]


@pytest.mark.spec("S26")
@pytest.mark.parametrize("mount", [EXT4, NFS], ids=["local", "nfs"])
def test_a_registry_moved_aside_is_followed_by_an_empty_one_whatever_a_killed_writer_left(
    mount: str, world: World, registry: Registry
) -> None:
    world.mountinfo.write_text(mount)
    path = path_of(registry)
    Path(f"{path}.tmp").write_bytes(path.read_bytes())
    clock = world.base / "clock"  # file times advance once per kernel tick
    until(lambda: clock.touch() or clock.stat().st_ctime_ns > Path(f"{path}.tmp").stat().st_ctime_ns)
    path.rename(f"{path}.bad")
    registry.create()
    assert registry.agents() == {}


@pytest.mark.parametrize("text", [GOOD, b"{"], ids=["whole", "unreadable"])
def test_leftovers_of_a_killed_writer_are_removed_under_the_next_lock(text: bytes, registry: Registry) -> None:
    path = path_of(registry)
    path.write_bytes(text)
    temp = Path(f"{path}.tmp")
    temp.write_bytes(GOOD)
    with suppress(RegistryWriteFailed):
        registry.update(lambda _: False, 0)
    assert not temp.exists()
    assert path.read_bytes() == text


def test_a_parse_error_is_not_retried(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    reads = Reads(monkeypatch, b"{", GOOD)
    with pytest.raises(RegistryUnreadable, match="not JSON"):
        registry.read()
    assert reads.log == ["folder", "read"]


def test_a_folder_that_cannot_be_opened_is_a_failed_try(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    Reads(monkeypatch, errno.ESTALE, GOOD)
    refused = iter([True, False])

    def touch_folder(path: str) -> None:
        if next(refused):
            raise OSError(errno.ESTALE, "Stale file handle")

    monkeypatch.setattr(module, "touch_folder", touch_folder)
    assert list(registry.agents()) == ["a"]


@pytest.mark.spec("S26")
@pytest.mark.parametrize("make", [Path.touch, Path.mkdir, os.mkfifo], ids=["empty", "folder", "fifo"])
def test_an_empty_file_a_folder_or_a_fifo_is_unreadable_and_never_absent(
    make: Callable[[Path], None], registry: Registry
) -> None:
    path = path_of(registry)
    path.unlink()
    make(path)
    before = facts(path)
    with pytest.raises(RegistryUnreadable, match="cannot be read"):
        registry.read()
    assert facts(path) == before


def test_an_entry_is_an_object_and_a_field_is_a_string() -> None:
    agents: dict[str, Any] = {"null": None, "five": 5, "list": [], "good": {"host": "vm", "n": 5}}
    assert "null" in agents
    assert [Entry.find(agents, name) for name in ("null", "five", "list", "none")] == [None] * 4
    assert Entry.find(agents, "good").host == "vm"


# ---- what a write keeps


digits = st.integers(0, 10**30).map(str)
numbers = st.builds(
    lambda sign, whole, rest: sign + whole + rest if rest or whole != "0" else whole,
    st.sampled_from(["", "-"]),
    digits,
    st.one_of(
        st.just(""),
        st.builds("{}{}".format, digits.map(".{}".format), st.sampled_from(["", "0", "e5", "E+400", "e-007"])),
        st.sampled_from(["e0", "E9999", "e-30"]),
    ),
)
strings = st.one_of(
    st.text(st.characters(exclude_categories=[]), max_size=8).map(json.dumps),
    st.text(max_size=8).map(lambda text: json.dumps(text, ensure_ascii=False)),
)
values = st.recursive(
    st.one_of(numbers, strings, st.sampled_from(["null", "true", "false"])),
    lambda inner: st.one_of(
        st.lists(inner, max_size=4).map(lambda items: "[" + ", ".join(items) + "]"),
        st.lists(st.tuples(strings, inner), max_size=4, unique_by=lambda pair: json.loads(pair[0])).map(
            lambda pairs: "{" + ",".join(f"{key} :{value}" for key, value in pairs) + "}"
        ),
    ),
    max_leaves=12,
)
fields = st.lists(st.tuples(strings, values), max_size=4, unique_by=lambda pair: json.loads(pair[0]))


def meaning(data: bytes) -> object:
    """A document with its order of keys and its numbers' digits."""
    return json.loads(data, parse_int=lambda text: ("number", text), parse_float=lambda text: ("number", text),
                      object_pairs_hook=lambda pairs: ("object", pairs))  # fmt: skip


def document_of(top: list[tuple[str, str]], entry: list[tuple[str, str]]) -> bytes:
    """A registry with these fields of its own, and one entry ``mine`` with these; keys and values are JSON text."""
    inner = "{" + ", ".join(f"{key}: {value}" for key, value in entry) + "}"
    outer = [(key, value) for key, value in top if json.loads(key) != "agents"]
    outer.insert(len(outer) // 2, ('"agents"', '{"other": 1.50, "mine": ' + inner + "}"))
    return ("{" + ", ".join(f"{key}: {value}" for key, value in outer) + "}").encode("utf-8", "surrogatepass")


@pytest.mark.slow
@pytest.mark.spec("S17", "S22")
@settings(max_examples=60, deadline=None)
@given(fields, fields)
@example([('"zero"', "-0")], [])
@example([('"big"', "123456789012345678901234567890"), ('"f"', "1.10")], [('"e"', "1E+2"), ('"z"', "-0.0")])
@example([('"huge"', "1" * 5000), ('"over"', "1e999")], [('"last_seen"', "0"), ('"\\ud800"', '"\\udfff"')])
def test_values_are_written_back_digit_for_digit(top: list[tuple[str, str]], entry: list[tuple[str, str]]) -> None:
    data = document_of(top, entry)
    once = json_text.dump(json_text.parse(data))
    assert meaning(once) == meaning(data)
    assert json_text.dump(json_text.parse(once)) == once
    assert once.endswith(b"}\n")


ENTRY = st.fixed_dictionaries(
    {},
    optional={
        "n": st.integers(),
        "s": st.text(max_size=3),
        "l": st.lists(st.booleans(), max_size=2),
        "{": st.none(),
        "o": st.dictionaries(st.text(max_size=1), st.text(max_size=1), max_size=1),
    },
)
AGENTS = st.dictionaries(st.sampled_from(["a", "b", "c", "agents", 'q"', "é", "\ud800"]), ENTRY | st.none(), max_size=5)


@pytest.mark.spec("S17", "S22")
@settings(max_examples=100, deadline=None)
@given(AGENTS, AGENTS, st.sets(st.sampled_from("abc")), st.integers(0, 1))
@example({"a": {"n": 1}, "b": {"n": 2}, "c": {"n": 3}}, {"b": {"n": 4}, "d": {"n": 5}}, {"c"}, 0)
@example({"a": {"n": 1}, "b": {"n": 2}, "c": {"n": 3}}, {}, {"b", "c"}, 0)
def test_incremental_write_equals_a_full_encoding(
    agents: dict[str, Any], put: dict[str, Any], left: set[str], version: int
) -> None:
    data = json_text.dump({"agents": agents, "protocol_version": 0})
    text = json_text.RegistryText(data)
    document = text.document()
    before = json_text.RegistryBaseline(text, document)
    document["protocol_version"] = version
    for handle in left:
        document["agents"].pop(handle, None)
    for handle, entry in put.items():
        if entry and isinstance(document["agents"].get(handle), dict):
            document["agents"][handle].update(entry)
        else:
            document["agents"][handle] = entry
    assert before.put(document).data == json_text.dump(document)


def test_a_write_encodes_only_the_entries_that_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    data = json_text.dump({"agents": {f"h{n}": {"l": ["x"], "n": n} for n in range(9)}, "protocol_version": 1})
    text = json_text.RegistryText(data)
    document = text.document()
    before = json_text.RegistryBaseline(text, document)
    document["agents"]["h3"]["l"].append("y")
    Entry(document["agents"]["h4"]).set_state(Activity.WORKING, "now")
    expected = json_text.dump(document)
    monkeypatch.setattr(json_text, "dump", None)
    assert before.put(document).data == expected


@settings(max_examples=100, deadline=None)
@given(AGENTS, ENTRY, st.sampled_from("ab"))
@example({"a": {"n": 1}, "b": {"n": 2}}, {"s": "{"}, "b")
@example({"a": {"n": 1}}, {"o": {"k": "v"}}, "a")
@example({"agents": {"n": 1}, "a": {}}, {"n": 2}, "a")
def test_writing_one_entry_equals_encoding_the_whole_registry(
    agents: dict[str, Any], put: dict[str, Any], handle: str
) -> None:
    text = json_text.RegistryText(json_text.dump({"protocol_version": 1, "agents": agents}))
    for _ in range(2):
        found = text.find(handle)
        if found is None:
            return
        assert found.entry == agents[handle]
        agents[handle] = found.entry
        found.entry.update(put)
        text = found.put()
        assert text.data == json_text.dump({"protocol_version": 1, "agents": agents})


@settings(max_examples=100, deadline=None)
@given(st.dictionaries(st.text(max_size=3), ENTRY | st.none(), max_size=5), ENTRY)
def test_a_registry_is_written_as_the_standard_library_writes_it(agents: dict[str, Any], top: dict[str, Any]) -> None:
    document = {**top, "agents": agents}
    assert json_text.dump(document) == json.dumps(document, indent=2, ensure_ascii=False).encode() + b"\n"


def test_text_that_resembles_an_entry_is_not_mistaken_for_it() -> None:
    data = b'{\n  "x": {\n    "a": {\n      "n": 1\n    }\n  },\n  "agents": {"a": {"n": 1}}\n}\n'
    text = json_text.RegistryText(data)
    document = text.document()
    before = json_text.RegistryBaseline(text, document)
    document["agents"]["a"]["n"] = 2
    assert json.loads(before.put(document).data) == {"x": {"a": {"n": 1}}, "agents": {"a": {"n": 2}}}


@pytest.mark.spec("S17")
@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(fields, fields)
def test_a_write_changes_only_its_own_field(
    registry: Registry, top: list[tuple[str, str]], entry: list[tuple[str, str]]
) -> None:
    entry = [(key, value) for key, value in entry if json.loads(key) != "last_seen"]
    entry.insert(len(entry) // 2, ('"last_seen"', '"then"'))
    data = document_of(top, entry)
    plain = json_text.dump(json_text.parse(data))
    path_of(registry).write_bytes(data)

    def change(document: dict[str, Any]) -> bool:
        document["agents"]["mine"]["last_seen"] = "now\u2028"
        return True

    assert registry.update(change, 1) is True
    changed = [
        (a, b) for a, b in zip(plain.split(b"\n"), path_of(registry).read_bytes().split(b"\n"), strict=True) if a != b
    ]
    assert [(a.strip(), b.strip()) for a, b in changed] in (
        [(b'"last_seen": "then"' + end, '"last_seen": "now\u2028"'.encode() + end)] for end in (b"", b",")
    )


def test_a_written_registry_is_two_space_json_with_a_newline(registry: Registry) -> None:
    registry.update(set_summary, 1)
    text = path_of(registry).read_text()
    assert text == json.dumps(json.loads(text), indent=2, ensure_ascii=False) + "\n"
    assert text.startswith('{\n  "protocol_version": 1,\n  "agents": {\n    "a": {\n')


@pytest.mark.spec("S17", "S19", "S45")
def test_a_touch_changes_last_seen_and_nothing_else(world: World, registry: Registry) -> None:
    entry = {"host": "vm", "future": [1, {"x": None}], "last_seen": "2026-05-29T18:00:00Z", "root": "/é"}
    document = {"agents": {"z": None, "a": entry, "b": {"last_seen": "2026-05-29T18:00:00Z"}}, "protocol_version": 1}
    path_of(registry).write_text(json.dumps(document))
    touch(world.client("a", now=1780077840), "a")
    entry["last_seen"] = "2026-05-29T18:04:00Z"
    assert list(json.loads(path_of(registry).read_text()).items()) == list(document.items())
    assert list(json.loads(path_of(registry).read_text())["agents"]["a"]) == list(entry)


@pytest.mark.parametrize("handle", ["absent", "null", "text"])
def test_touching_a_missing_entry_does_nothing(handle: str, world: World, registry: Registry) -> None:
    path_of(registry).write_text('{"agents": {"null": null, "text": "x"}}')
    before = facts(path_of(registry))
    touch(world.client("a"), handle)
    assert facts(path_of(registry)) == before
    assert world.notes == []


def test_an_unchanged_registry_is_not_parsed_again(
    world: World, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry.update(set_summary, 1)
    path = path_of(registry)
    parsed: list[bytes] = []
    real = json_text.parse

    def parse(data: bytes) -> dict[str, Any]:
        parsed.append(data)
        return real(data)

    monkeypatch.setattr(json_text, "parse", parse)
    client = world.client("a", now=1780077840)
    touch(client, "a")
    assert parsed == [path.read_bytes().replace(b"18:04:00Z", b"18:00:00Z")]
    client.clock = lambda: 1780077900
    touch(client, "a")
    assert client.registry.agents()["a"] == {"last_seen": "2026-05-29T18:05:00Z", "summary": "new"}
    assert len(parsed) == 2
    registry.entry("a")
    registry.update(set_summary, 1)
    assert len(parsed) == 3


def test_an_entry_update_keeps_concurrent_changes_of_another_process(registry: Registry) -> None:
    def put(entry: dict[str, Any]) -> bool:
        entry["n"] = 1
        return True

    assert registry.update_entry("a", put, 1)
    other = Registry(registry.folder, registry.box)
    other.update(set_summary, 1)
    other.update(lambda document: bool(document["agents"].update(b={"n": 0}, c=None)) or True, 1)
    assert registry.update_entry("b", put, 1)
    assert [registry.update_entry(handle, put, 1) for handle in ("c", "d")] == [False, False]
    expected = {"a": {"last_seen": "2026-05-29T18:00:00Z", "n": 1, "summary": "new"}, "b": {"n": 1}, "c": None}
    assert registry.agents() == expected


def test_reading_an_entry_returns_a_copy(registry: Registry) -> None:
    registry.update(set_summary, 1)
    for reader in (Registry(registry.folder, registry.box), registry):
        for _ in range(2):
            entry = reader.entry("a")
            assert entry is not None
            entry["summary"] = "mine"
        reader.update(lambda document: bool(document["agents"].update(b={})) or True, 1)
        assert reader.agents()["a"]["summary"] == "new"


# ---- the steps of a write


@pytest.mark.spec("S9", "S22")
def test_a_write_is_under_the_lock_synced_and_then_renamed(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    log: list[str] = []
    real_fsync, real_rename, real_read = os.fsync, os.rename, shared_files.read
    lock, path = Path(registry.folder.registry_lock), path_of(registry)
    temp = path.with_name("registry.json.tmp")

    def read(name: str) -> bytes:
        log.append(f"read {os.path.basename(name)} {lock.exists()}")
        return real_read(name)

    def fsync(fd: int) -> None:
        assert os.fstat(fd).st_ino == temp.stat().st_ino
        assert json.loads(temp.read_bytes())["agents"]["a"]["summary"] == "new"
        assert stat.S_IMODE(temp.stat().st_mode) == 0o600
        log.append(f"fsync {lock.exists()}")
        real_fsync(fd)

    def rename(source: str, target: str) -> None:
        log.append(f"rename {source == str(temp)} {target == str(path)} {lock.exists()}")
        real_rename(source, target)

    monkeypatch.setattr(SharedFiles, "read", staticmethod(read))
    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(os, "rename", rename)
    assert registry.update(set_summary, 1) is True
    assert log == ["read registry.json True", "fsync True", "rename True True True"]
    assert leaves(registry) == {"inbox", "self", "read", "registry.json"}


class Failing:
    """Makes one system call fail; what the writer is to say of it."""

    def __init__(self, call: str, error: BaseException, said: str) -> None:
        self.call = call
        self.error = error
        self.said = said

    def apply(self, monkeypatch: pytest.MonkeyPatch) -> None:
        def fail(*args: object) -> None:
            raise self.error

        def write_part(fd: int, data: memoryview) -> int:
            if len(data) < 20:
                raise self.error
            return real_write(fd, data[:10])

        real_write = os.write
        if self.call == "write":  # the lock's record is written too, and it fits
            first: list[int] = []

            def write(fd: int, data: memoryview | bytes) -> int:
                if not first:
                    first.append(fd)
                    return real_write(fd, data)
                return write_part(fd, memoryview(data))

            monkeypatch.setattr(os, "write", write)
        else:
            monkeypatch.setattr(os, self.call, fail)


@pytest.mark.spec("S22", "S23")
@pytest.mark.parametrize(
    "failing",
    [
        Failing("fsync", OSError(errno.EIO, "Input/output error"), "flushed (Input/output error)"),
        Failing("fsync", OSError(errno.EDQUOT, "Disk quota exceeded"), "flushed (Disk quota exceeded)"),
        Failing("rename", OSError(errno.EXDEV, "Cross-device link"), "renamed into place (Cross-device link)"),
        Failing("write", OSError(errno.ENOSPC, "No space left on device"), "flushed (No space left on device)"),
    ],
    ids=lambda failing: f"{failing.call}-{failing.error.errno}",
)  # fmt: skip
def test_a_failed_write_step_is_reported_and_leaves_the_file_unchanged(
    failing: Failing, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = facts(path_of(registry))
    failing.apply(monkeypatch)
    with pytest.raises(RegistryWriteFailed) as caught:
        registry.update(set_summary, 1)
    monkeypatch.undo()
    assert str(caught.value) == f"FAILED: the registry update could not be {failing.said}, so nothing was written"
    assert facts(path_of(registry)) == before
    assert leaves(registry) == {"inbox", "self", "read", "registry.json"}
    assert registry.update(set_summary, 0) is True


@pytest.mark.parametrize("call", ["fsync", "rename"])
def test_an_interrupt_passes_through_and_leaves_nothing(
    call: str, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = facts(path_of(registry))
    Failing(call, KeyboardInterrupt(), "").apply(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        registry.update(set_summary, 1)
    assert facts(path_of(registry)) == before
    assert leaves(registry) == {"inbox", "self", "read", "registry.json"}


@pytest.mark.parametrize("kind", ["file", "link"])
def test_a_dead_writers_temp_file_is_replaced_and_never_written_through(kind: str, registry: Registry) -> None:
    temp, other = Path(registry.folder.registry + ".tmp"), Path(registry.folder.root, "inbox", "other")
    other.write_text("not yours")
    if kind == "link":
        temp.symlink_to(other)
    else:
        temp.write_text("{ half")
    assert registry.update(set_summary, 1) is True
    assert other.read_text() == "not yours"
    assert stat.S_ISREG(path_of(registry).lstat().st_mode)
    assert registry.agents()["a"]["summary"] == "new"


@pytest.mark.spec("S23")
def test_a_missing_registry_is_not_made_by_a_write(registry: Registry) -> None:
    path_of(registry).unlink()
    with pytest.raises(RegistryWriteFailed) as caught:
        registry.update(set_summary, 0)
    assert str(caught.value) == NOT_READ
    assert leaves(registry) == {"inbox", "self", "read"}


def test_a_decision_to_change_nothing_writes_nothing(registry: Registry) -> None:
    before = facts(path_of(registry))
    assert registry.update(lambda _document: False, 0) is False
    assert facts(path_of(registry)) == before
    assert leaves(registry) == {"inbox", "self", "read", "registry.json"}


def test_an_exception_of_the_decision_passes_through_and_writes_nothing(registry: Registry) -> None:
    before = facts(path_of(registry))

    def change(document: dict[str, Any]) -> bool:
        document.clear()
        raise LookupError("mine")

    with pytest.raises(LookupError, match="mine"):
        registry.update(change, 0)
    assert facts(path_of(registry)) == before
    assert leaves(registry) == {"inbox", "self", "read", "registry.json"}


def test_a_change_that_makes_the_registry_invalid_is_not_written(registry: Registry) -> None:
    before = facts(path_of(registry))

    def change(document: dict[str, Any]) -> bool:
        document["agents"] = None
        return True

    with pytest.raises(RegistryWriteFailed, match="so nothing was written"):
        registry.update(change, 0)
    assert facts(path_of(registry)) == before
    assert leaves(registry) == {"inbox", "self", "read", "registry.json"}


@pytest.mark.spec("S11", "S24", "S108")
def test_a_new_registry_is_the_skeleton(missing_registry: Registry) -> None:
    missing_registry.create()
    assert path_of(missing_registry).read_bytes() == b'{"protocol_version": 1, "agents": {}}\n'
    assert stat.S_IMODE(path_of(missing_registry).stat().st_mode) == 0o600
    assert path_of(missing_registry).stat().st_nlink == 1
    assert leaves(missing_registry) == {"inbox", "self", "read", "registry.json"}


@pytest.mark.spec("S6", "S24")
def test_the_skeleton_is_synced_and_then_linked(missing_registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    log = syncs_and_links(monkeypatch)
    missing_registry.create()
    temp = log[0].removeprefix("fsync ")
    assert re.fullmatch(rf"registry\.json\.new\.{os.getpid()}\.\d+", temp)
    assert log == [f"fsync {temp}", f"link {temp}", f"fsync {os.path.basename(missing_registry.folder.root)}"]


def _dangling(path: Path) -> None:
    path.symlink_to("nowhere")


def _garbage(path: Path) -> None:
    path.write_text("{ half")


@pytest.mark.spec("S24")
@pytest.mark.parametrize("make", [Path.touch, Path.mkdir, _dangling, _garbage, os.mkfifo])
def test_create_never_changes_an_existing_registry(make: Callable[[Path], None], missing_registry: Registry) -> None:
    make(path_of(missing_registry))
    before = facts(path_of(missing_registry))
    missing_registry.create()
    assert facts(path_of(missing_registry)) == before
    assert leaves(missing_registry) == {"inbox", "self", "read", "registry.json"}
    assert not Path(missing_registry.folder.root, "nowhere").exists()


@pytest.mark.spec("S24")
@pytest.mark.parametrize("make", [Path.touch, Path.mkdir, _dangling, _garbage])
def test_a_file_created_just_before_the_link_is_never_replaced(
    make: Callable[[Path], None], missing_registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_link = os.link
    made: list[tuple[int, int, bytes | str]] = []

    def link(source: str, target: str) -> None:
        make(Path(target))
        made.append(facts(Path(target)))
        real_link(source, target)

    monkeypatch.setattr(os, "link", link)
    missing_registry.create()
    assert made == [facts(path_of(missing_registry))]
    assert leaves(missing_registry) == {"inbox", "self", "read", "registry.json"}


@pytest.mark.spec("S24")
@pytest.mark.parametrize(
    ("call", "error"),
    [("fsync", OSError(errno.EIO, "Input/output error")), ("link", OSError(errno.EPERM, "Operation not permitted"))],
)
def test_a_skeleton_that_fails_is_not_published(
    call: str, error: OSError, missing_registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    Failing(call, error, "").apply(monkeypatch)
    with pytest.raises(RegistryWriteFailed) as caught:
        missing_registry.create()
    assert str(caught.value) == f"FAILED: the registry could not be created ({error.strerror}), so nothing was written"
    assert leaves(missing_registry) == {"inbox", "self", "read"}


def test_failed_folder_sync_does_not_claim_that_nothing_was_written(
    missing_registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.fsync

    def fsync(fd: int) -> None:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            raise OSError(errno.EIO, "Input/output error")
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(RegistryWriteFailed) as caught:
        missing_registry.create()
    assert str(caught.value) == (
        "FAILED: the registry was created, but its folder could not be synced (Input/output error); "
        "run the command again"
    )
    assert missing_registry.agents() == {}
