"""The self file: its format, its location, its row ID, and the project check for pins and rows."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

import pytest
from support.world import World, entries, files

from sotbus.client.session import join, self_file
from sotbus.client.session.client import Client
from sotbus.client.session.self_file import SelfFile
from sotbus.client.session.session import find_project
from sotbus.errors import BadRequest, FolderError, NotJoined, SlotTaken
from sotbus.folder.settings import Settings
from sotbus.machine.box import Box
from sotbus.plugin.defaults import shared_files


def client_of(
    world: World, environ: Mapping[str, str], *, project: str = "proj", host: str = "vm", box: Box | None = None
) -> Client:
    """Return an in-process client with exactly this environment."""
    client = Client(world.folder, box or world.box(host), environ, Settings(), notify=world.notes.append)
    client._project = find_project(str(world.project(project)))
    return client


def pinned(world: World, leaf: str, **more: str) -> dict[str, str]:
    return {"SOT_COMM_SELF_FILE": str(world.home / "self" / leaf), **more}


def put(world: World, leaf: str, text: str) -> Path:
    path = world.home / "self" / leaf
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


# --- the three lines


@pytest.mark.spec("S76")
def test_a_join_writes_three_lines_and_no_more(world: World) -> None:
    join.join(client_of(world, pinned(world, "mine.txt")), name="alice")
    expected = f"alice\nrepo=proj\nroot={world.project('proj')}\n"
    assert (world.home / "self" / "mine.txt").read_bytes() == expected.encode()


@pytest.mark.spec("S76")
def test_the_repo_is_the_folder_as_it_was_written_and_the_root_is_resolved(world: World) -> None:
    link = world.base / "a link"
    link.symlink_to(world.project("proj"))
    client = client_of(world, pinned(world, "mine.txt"))
    client._project = find_project(str(link))
    join.join(client, name="alice")
    assert (world.home / "self" / "mine.txt").read_text() == f"alice\nrepo=a link\nroot={world.project('proj')}\n"


@pytest.mark.parametrize("name", [b"b\xf6x", b"two\nlines", b"tab\there"], ids=repr)
def test_join_refuses_a_project_name_that_a_self_file_cannot_store(world: World, name: bytes) -> None:
    folder = os.fsdecode(os.fsencode(world.base) + b"/" + name)
    os.mkdir(folder)
    client = client_of(world, pinned(world, "mine.txt"))
    client._project = find_project(folder)
    with pytest.raises(BadRequest, match="nothing was written"):
        join.join(client, name="alice")
    assert not world.home.exists()


@pytest.mark.spec("S9")
def test_a_self_file_is_private_and_its_temp_file_is_gone(world: World) -> None:
    before = os.umask(0)
    try:
        join.join(client_of(world, {"SOT_WORKSPACE_ID": "ws-1"}))
    finally:
        os.umask(before)
    assert [(path.name, path.stat().st_mode & 0o777) for path in (world.home / "self").iterdir()] == [
        ("vm__ws-1.txt", 0o600)
    ]


def test_a_self_file_is_replaced_by_a_rename_and_never_written_in_place(world: World) -> None:
    client = client_of(world, pinned(world, "mine.txt"))
    join.join(client, name="alice")
    with (world.home / "self" / "mine.txt").open() as old:
        join.join(client, name="a-much-longer-name")
        assert old.read().startswith("alice\n")


def test_a_write_that_fails_leaves_the_old_file_and_no_temp_file(tmp_path: Path) -> None:
    path = tmp_path / "self.txt"
    path.mkdir()
    with pytest.raises(OSError):
        self_file.write(str(path), SelfFile("alice", "proj", "/proj"))
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.spec("S76", "S78")
@pytest.mark.parametrize(
    ("text", "handle"),
    [
        ("alice\nrepo=p\nroot=/p\n", "alice"),
        ("alice\nrepo=p\nroot=/p", "alice"),
        ("alice\nrepo=\nroot=/p\n", "alice"),
        ("alice\nrepo=p\nroot=/p\nmore=x\n", "alice"),
        ("", None),
        ("alice", None),
        ("alice\n", None),
        ("alice\nrepo=p\n", None),
        ("alice\nrepo=p\nroot=", None),
        ("alice\nrepo=p\nroot\n", None),
        ("alice\nrepo=p\nROOT=/p\n", None),
        ("alice\nrepo=p\n\nroot=/p\n", None),
        ("alice\nroot=/p\nrepo=p\n", None),
        ("alice\nroot=/p\n", None),
        ("\nrepo=p\nroot=/p\n", None),
        ("a b\nrepo=p\nroot=/p\n", None),
        ("../x\nrepo=p\nroot=/p\n", None),
        ("alice\r\nrepo=p\r\nroot=/p\r\n", None),
    ],
    ids=repr,
)
def test_a_file_names_a_handle_only_with_all_three_lines(tmp_path: Path, text: str, handle: str | None) -> None:
    path = tmp_path / "self.txt"
    path.write_bytes(text.encode())
    found = self_file.read(shared_files, str(path))
    assert (found.handle if found else None) == handle
    if found:
        assert found.root == "/p"


def test_an_unreadable_self_file_is_an_error_and_does_not_block(tmp_path: Path) -> None:
    assert self_file.read(shared_files, str(tmp_path / "absent")) is None
    os.mkfifo(tmp_path / "fifo")
    for path in (tmp_path, tmp_path / "fifo"):
        with pytest.raises(FolderError, match="cannot be read"):
            self_file.read(shared_files, str(path))


# --- whom it names


@pytest.mark.spec("S77")
def test_a_pinned_file_of_another_root_is_not_used_and_a_note_says_so(world: World) -> None:
    join.join(client_of(world, pinned(world, "mine.txt")), name="alice")
    with pytest.raises(NotJoined):
        client_of(world, pinned(world, "mine.txt"), project="other").identity()
    assert len(world.notes) == 1
    assert world.notes[0].startswith("note: ")
    assert f"@alice for another project, {world.project('proj')}" in world.notes[0]


@pytest.mark.spec("S78")
@pytest.mark.parametrize("leaf", ["mine.txt", "vm__ws-1.txt", "vm__nopane.txt"])
def test_a_self_file_without_a_root_is_ignored_even_for_a_registered_handle(world: World, leaf: str) -> None:
    join.join(client_of(world, pinned(world, leaf)), name="alice")
    put(world, leaf, "alice\nrepo=proj\n")
    with pytest.raises(NotJoined):
        client_of(world, pinned(world, leaf)).identity()


@pytest.mark.spec("S77")
def test_a_project_below_the_root_of_a_self_file_is_another_project(world: World) -> None:
    join.join(client_of(world, pinned(world, "mine.txt")), name="alice")
    (world.project("proj/inner") / ".git").mkdir()
    (world.project("proj/inner") / ".git" / "HEAD").write_text("ref: refs/heads/main\n")
    with pytest.raises(NotJoined):
        client_of(world, pinned(world, "mine.txt"), project="proj/inner").identity()


# --- which row


@pytest.mark.spec("S74", "S75")
@pytest.mark.parametrize(
    ("row", "leaf"),
    [
        ("ws-1", "ws-1"),
        ("ws 1/x", "ws_1_x"),
        ("A.b_c-9", "A.b_c-9"),
        ("é", "__"),
        ("a\nb", "a_b"),
        ("..", ".."),
        ("", "nopane"),
    ],
    ids=repr,
)
def test_unsafe_bytes_in_a_row_id_become_underscores(row: str, leaf: str) -> None:
    assert self_file.row_leaf(row) == leaf


@pytest.mark.spec("S74", "S75")
def test_a_row_has_its_own_file_and_its_whole_id_in_the_registry(world: World) -> None:
    join.join(client_of(world, {"SOT_WORKSPACE_ID": "ws 1/x"}))
    assert [path.name for path in (world.home / "self").iterdir()] == ["vm__ws_1_x.txt"]
    assert entries(world)["proj-vm"]["workspace_id"] == "ws 1/x"


@pytest.mark.parametrize(
    ("leaf", "row"),
    [
        ("vm__ws-1.txt", "ws-1"),
        ("vm__a__b.txt", "a__b"),
        ("far__ws-1.txt", "ws-1"),
        ("far__a__b.txt", "a__b"),
        ("vmx__ws-1.txt", "ws-1"),
        ("vm__nopane.txt", ""),
        ("far__nopane.txt", ""),
        ("mine.txt", ""),
        ("vm__ws-1", ""),
        ("vm_ws-1.txt", ""),
    ],
)
def test_the_name_of_a_pinned_file_names_its_row(leaf: str, row: str) -> None:
    assert self_file.find_row_id(f"/some__where/{leaf}", "vm") == row


def test_a_host_name_with_a_double_underscore_still_finds_its_rows() -> None:
    assert self_file.find_row_id("/x/a__b__ws-1.txt", "a__b") == "ws-1"


@pytest.mark.spec("S74")
@pytest.mark.parametrize(("leaf", "row"), [("vm__ws-1.txt", "ws-1"), ("mine.txt", ""), ("vm__nopane.txt", "")])
def test_the_ambient_row_never_overrides_a_pin(world: World, leaf: str, row: str) -> None:
    client = client_of(world, pinned(world, leaf, SOT_WORKSPACE_ID="ws-9"))
    join.join(client)
    assert entries(world)["proj-vm"]["workspace_id"] == row
    assert [path.name for path in (world.home / "self").iterdir()] == [leaf]


def test_a_relative_pin_is_taken_from_the_working_directory(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(world.project("proj"))
    join.join(client_of(world, {"SOT_COMM_SELF_FILE": "self.txt"}), name="alice")
    assert (world.project("proj") / "self.txt").read_text().startswith("alice\n")


# --- the conflict guard


GUARDED = [
    pytest.param({"SOT_COMM_SELF_FILE": "{self}/vm__ws-1.txt"}, id="pinned row"),
    pytest.param({"SOT_COMM_SELF_FILE": "{self}/mine.txt"}, id="private pin"),
    pytest.param({"SOT_WORKSPACE_ID": "ws-1"}, id="row"),
]


def filled(world: World, environ: Mapping[str, str]) -> dict[str, str]:
    return {name: value.replace("{self}", str(world.home / "self")) for name, value in environ.items()}


@pytest.mark.spec("S79")
@pytest.mark.parametrize("environ", GUARDED)
@pytest.mark.parametrize("name", [None, "bob"])
def test_a_slot_of_another_project_is_refused_with_nothing_written(
    world: World, environ: dict[str, str], name: str | None
) -> None:
    environ = filled(world, environ)
    join.join(client_of(world, environ), name="alice")
    before = files(world.home)
    with pytest.raises(SlotTaken, match=r"@alice for another project .*nothing was written") as caught:
        join.join(client_of(world, environ, project="other"), name=name)
    assert caught.value.exit_status == 3
    assert "--repin" in caught.value.hint
    assert files(world.home) == before


@pytest.mark.spec("S79")
@pytest.mark.parametrize("environ", GUARDED)
def test_repin_takes_over_the_self_file_of_another_project(world: World, environ: dict[str, str]) -> None:
    environ = filled(world, environ)
    join.join(client_of(world, environ), name="alice")
    client = client_of(world, environ, project="other")
    assert join.join(client, repin=True).handle == "other-vm"
    assert client.identity().handle == "other-vm"
    with pytest.raises(NotJoined):
        client_of(world, environ).identity()


@pytest.mark.spec("S79")
def test_an_old_file_without_a_root_is_judged_by_its_repo(world: World) -> None:
    put(world, "vm__ws-1.txt", "alice\nrepo=elsewhere\n")
    before = files(world.home)
    with pytest.raises(SlotTaken, match="@alice for another project"):
        join.join(client_of(world, {"SOT_WORKSPACE_ID": "ws-1"}))
    assert files(world.home) == before
    put(world, "vm__ws-1.txt", "alice\nrepo=proj\n")
    assert join.join(client_of(world, {"SOT_WORKSPACE_ID": "ws-1"})).handle == "proj-vm"


@pytest.mark.spec("S75")
def test_the_shared_self_file_belongs_to_the_last_session_to_join(world: World) -> None:
    environ = pinned(world, "vm__nopane.txt")
    join.join(client_of(world, environ), name="alice")
    join.join(client_of(world, environ, project="other"), name="bob")
    assert (world.home / "self" / "vm__nopane.txt").read_text().startswith("bob\nrepo=other\n")


@pytest.mark.parametrize(
    "text",
    ["#!/bin/sh\necho hello\n", "#!/bin/sh\nrepo=x\nroot=/x\n", "a-token", "\n\nnotes\n", "\x7fELF\0\0"],
    ids=["script", "script with a repo", "one word", "notes", "program"],
)
@pytest.mark.parametrize("repin", [False, True])
def test_an_unrelated_pinned_file_is_neither_overwritten_nor_removed(world: World, text: str, repin: bool) -> None:
    path = world.project("proj") / "mine"
    path.write_text(text)
    environ = {"SOT_COMM_SELF_FILE": str(path)}
    with pytest.raises(FolderError, match=r"mine is not a self file, .*nothing was written") as caught:
        join.join(client_of(world, environ), repin=repin)
    assert "SOT_COMM_SELF_FILE" in caught.value.hint
    assert not world.home.exists()
    with pytest.raises(NotJoined):
        join.leave(client_of(world, environ))
    assert path.read_text() == text


@pytest.mark.parametrize("text", ["", "\n", "old\nrepo=proj\n", "a..b-vm\nrepo=proj\nroot=/gone\n"])
def test_a_pinned_file_that_is_empty_or_an_old_self_file_is_taken(world: World, text: str) -> None:
    path = world.project("proj") / "mine"
    path.write_text(text)
    assert join.join(client_of(world, {"SOT_COMM_SELF_FILE": str(path)}), repin=True).handle == "proj-vm"
    assert path.read_text().startswith("proj-vm\n")


def test_a_torn_file_among_the_self_files_is_replaced(world: World) -> None:
    put(world, "mine.txt", "\0\0ali")
    assert join.join(client_of(world, pinned(world, "mine.txt"))).handle == "proj-vm"


# --- hosts that cannot name a file


@pytest.mark.parametrize(
    "host",
    ["", "a/b", "a\\b", "../x", "a\nb", "a\x01b", "a\x7fb", "h" * 300, "é" * 130],
    ids=["empty", "slash", "backslash", "parent", "newline", "control", "delete", "300 bytes", "130 letters"],
)
@pytest.mark.parametrize(
    "environ",
    [{}, {"SOT_WORKSPACE_ID": "ws-1"}, {"SOT_COMM_SELF_FILE": "{self}/mine.txt"}],
    ids=["no row", "row", "pin"],
)
def test_a_host_that_cannot_name_a_file_is_refused_before_anything_is_made(
    world: World, host: str, environ: dict[str, str]
) -> None:
    client = client_of(world, filled(world, environ), host=host)
    with pytest.raises(FolderError, match=r"^FAILED: the host name .*nothing was written$") as caught:
        join.join(client)
    assert caught.value.exit_status == 1
    assert not world.home.exists()


@pytest.mark.parametrize(
    ("host", "environ"),
    [("h" * 240, {}), ("vm", {"SOT_WORKSPACE_ID": "w" * 250}), ("h" * 200, {"SOT_WORKSPACE_ID": "w" * 60})],
    ids=["long host", "long row", "both"],
)
def test_a_self_file_whose_name_would_be_too_long_is_refused_before_anything_is_made(
    world: World, host: str, environ: dict[str, str]
) -> None:
    with pytest.raises(FolderError, match=r"(too|bytes) long.*nothing was written"):
        join.join(client_of(world, environ, host=host))
    assert not world.home.exists()
