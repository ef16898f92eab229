"""What a session without a handle is told, by ``sotbus`` and in the words of sot-comm."""

from __future__ import annotations

import pytest
from support.world import World

from sotbus.cli.not_joined import explain
from sotbus.client.session import self_file
from sotbus.client.session.client import Client
from sotbus.client.session.join import join
from sotbus.client.session.self_file import SelfFile
from sotbus.client.session.session import Session
from sotbus.machine.processes import Ancestry

pytestmark = pytest.mark.quick


def client_of(world: World, *, terminal: int, harness: str = "") -> Client:
    """A client of a session that nobody pinned, in the project ``here``."""
    client = world.client("here")
    ancestry = Ancestry([], readable=True, complete=True, terminal=terminal)
    client._session = Session(
        f"{world.folder.selves}/vm__sotbus-leader-7-8-00000001.txt",
        f"{world.folder.selves}/vm__nopane.txt",
        "",
        (7, "8"),
        harness,
        ancestry,
        client.box,
    )
    return client


@pytest.mark.parametrize("words", [["poll"], ["unread"], ["status", "idle"], ["whoami"], ["send", "@b", "x"]])
def test_the_error_names_the_project_folder(world: World, words: list[str]) -> None:
    done = world.sotbus("a", *words)
    said = (
        f"Not joined: this session has no handle in the project folder {world.project('a')}\nhint: run 'sotbus join'\n"
    )
    assert (done.returncode, done.stderr.removeprefix("FAILED -> @b: ")) == (1, said)


def test_the_commands_of_sot_comm_keep_its_wording(world: World) -> None:
    assert world.sotbus("a", "comm", "poll").stderr.startswith("Not joined — run comm-join.sh first.\n")


def test_the_handles_of_the_same_session_in_other_folders_are_named(world: World) -> None:
    for name in ("mine", "others", "left"):
        join(world.client(name), name=name)
    for leaf, handle in (("7-8-00000002", "mine"), ("7-9-00000002", "others"), ("7-8-00000003", "left-again")):
        identity = SelfFile(handle, handle, f"/projects/{handle}")
        self_file.write(f"{world.folder.selves}/vm__sotbus-leader-{leaf}.txt", identity)
    error = explain(client_of(world, terminal=1))
    assert error.hint == "this session is @mine in /projects/mine; go back with: cd /projects/mine"


def test_a_pinned_session_in_another_folder_is_sent_back(world: World) -> None:
    world.sotbus("a", "join")
    done = world.run("poll", cwd=world.project("b"), session="a")
    assert done.stderr.endswith(f"go back with: cd {world.project('a')}\n")


@pytest.mark.parametrize(("terminal", "harness", "pin"), [(0, "", True), (1, "", False), (0, "claude", False)])
def test_an_unidentifiable_session_is_told_to_set_a_self_file(
    world: World, terminal: int, harness: str, pin: bool
) -> None:
    hint = explain(client_of(world, terminal=terminal, harness=harness)).hint
    assert ("export SOT_COMM_SELF_FILE=" in hint) is pin
