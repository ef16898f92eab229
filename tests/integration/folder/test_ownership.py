"""Whose a comm folder and its files are: another user's is refused, and root locks nobody out of their own."""

from __future__ import annotations

import os
import pwd
import subprocess
from pathlib import Path

import pytest
from support.tools import require_root
from support.world import World

from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox
from sotbus.comm import Folder
from sotbus.errors import FilingFailed, FolderError
from sotbus.machine import files

UID = os.geteuid()
ME = f"{pwd.getpwuid(UID).pw_name} (uid {UID})"
OTHER = 54321
"""A user without a name."""


@pytest.fixture
def folder(world: World) -> Folder:
    world.folder.ensure()
    return world.folder


def refusal_of(folder: Folder) -> FolderError:
    with pytest.raises(FolderError) as caught:
        folder.check_owner()
    return caught.value


def tree(root: Path) -> set[tuple[str, int]]:
    return {(str(path.relative_to(root)), path.lstat().st_uid) for path in (root, *root.rglob("*"))}


def test_every_entry_point_refuses_another_users_folder_and_names_the_owner(
    world: World, folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = tree(world.home)
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    error = refusal_of(folder)
    assert (
        str(error) == f"FAILED: the comm folder {folder.root} belongs to {ME}, not to uid {OTHER}, so it cannot be used"
    )
    assert error.hint == (
        "set SOT_COMM_HOME, or comm.home in the config, to a folder that you own; to trust that user instead, set "
        f"trust_owner = {UID} under [comm] in the config"
    )
    with pytest.raises(FolderError, match="belongs to"):
        join.join(world.client("proj"))
    assert tree(world.home) == before


@pytest.mark.parametrize("trusted", [UID, pwd.getpwuid(UID).pw_name])
def test_another_users_folder_is_used_where_the_config_trusts_its_owner(
    folder: Folder, monkeypatch: pytest.MonkeyPatch, trusted: str | int
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    Folder(folder.root, trusted).check_owner()
    assert "belongs to" in str(refusal_of(Folder(folder.root, "nobody-of-this-name")))
    assert "belongs to" in str(refusal_of(Folder(folder.root, OTHER + 1)))


def test_an_inbox_folder_link_is_refused_but_an_own_comm_folder_link_is_allowed(world: World, folder: Folder) -> None:
    alias = world.base / "alias"
    alias.symlink_to(folder.root)
    Folder(str(alias)).check_owner()
    (world.home / "inbox").rename(world.base / "elsewhere")
    (world.home / "inbox").symlink_to(world.base / "elsewhere")
    error = refusal_of(folder)
    assert str(error).startswith(f"FAILED: the inbox folder {folder.inboxes} is a symbolic link owned by {ME}")
    assert error.hint.startswith("replace the symbolic link with a real folder; to trust")
    Folder(folder.root, UID).check_owner()


def test_a_comm_folder_that_another_users_link_leads_to_is_refused(
    world: World, folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    alias = world.base / "alias"
    alias.symlink_to(folder.root)
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    assert "is a symbolic link owned by" in str(refusal_of(Folder(str(alias))))


def test_an_inbox_of_another_user_is_not_appended_to(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    require_root("a file of another user")
    join.join(world.client("one"))
    join.join(world.client("two"))
    inbox = world.inbox("two-vm")
    os.chown(inbox, OTHER, OTHER)
    inbox.chmod(0o666)
    with pytest.raises(FilingFailed, match=rf"^the append failed: {inbox} belongs to uid {OTHER}$"):
        Outbox(world.client("one")).send("two-vm", "hello")
    assert inbox.read_bytes() == b""


def test_a_file_that_may_not_be_opened_is_named_with_its_owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    refused = PermissionError(13, "Permission denied", str(path))
    assert files.error_reason(refused) == "Permission denied"  # the folder is this user's
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)
    assert files.error_reason(refused) == f"Permission denied: {tmp_path} belongs to {ME}"
    path.touch()
    assert files.error_reason(refused) == f"Permission denied: {path} belongs to {ME}"
    assert files.error_reason(OSError(28, "No space left on device", str(path))) == "No space left on device"


# --- root


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """Another user's home folder, as root finds it after ``sudo -E``."""
    require_root("a folder of another user")
    home = tmp_path / "home"
    home.mkdir()
    os.chown(home, OTHER, OTHER)
    return home


def sotbus(world: World, home: Path, *words: str, config: str = "") -> subprocess.CompletedProcess[str]:
    file = world.base / "config.toml"
    file.write_text(config)
    environ = {"HOME": str(home), "SOT_COMM_HOME": str(home / ".sot-comm"), "SOTBUS_CONFIG": str(file)}
    return world.run(*words, cwd=world.project("proj"), env=environ)


@pytest.mark.parametrize("words", ["join", "list", "send @a x", "poll", "unread @a", "log", "init", "keys new"])
def test_root_makes_nothing_in_another_users_folder(world: World, home: Path, words: str) -> None:
    done = sotbus(world, home, *words.split())
    assert (done.returncode, done.stdout) == (1, "")
    assert f"belongs to uid {OTHER}, not to root (uid 0)" in done.stderr
    assert f"docker exec --user {OTHER}" in done.stderr
    assert list(home.iterdir()) == []


def test_files_that_root_creates_in_a_trusted_folder_belong_to_its_owner(world: World, home: Path) -> None:
    for words in (["join"], ["send", "@proj-vm", "x"], ["poll"], ["status", "idle"], ["prune", "--all"], ["log"]):
        done = sotbus(world, home, *words, config=f"[comm]\ntrust_owner = {OTHER}\n")
        assert done.returncode == 0, done
    found = tree(home)
    assert {".sot-comm/registry.json", ".sot-comm/inbox/proj-vm.jsonl", ".sot-comm/inbox/proj-vm.lock"} < {
        name for name, _ in found
    }
    assert {uid for _, uid in found} == {OTHER}


def test_wrappers_that_root_writes_in_another_users_home_are_that_users(world: World, home: Path) -> None:
    assert sotbus(world, home, "init", config=f"[comm]\ntrust_owner = {OTHER}\n").returncode == 0
    found = tree(home)
    assert {".sot-comm/bin/comm-send.sh", ".sot-comm/VERSION", ".local/bin/sotd"} < {name for name, _ in found}
    assert {uid for _, uid in found} == {OTHER}


def test_root_does_not_chown_files_that_may_have_existed_before(home: Path) -> None:
    secret = home.parent / "secret"
    secret.write_text("x")
    os.link(secret, home / "linked")
    (home / "old").write_text("x")
    for name in ("linked", "old", "new"):
        os.close(files.open_regular(str(home / name), os.O_RDWR | os.O_CREAT))
    assert {name: (home / name).stat().st_uid for name in ("linked", "old", "new")} == {
        "linked": 0,
        "old": 0,
        "new": OTHER,
    }
