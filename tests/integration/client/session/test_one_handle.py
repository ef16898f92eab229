"""A session holds one handle: joining under another name releases the previous one."""

from __future__ import annotations

import os
import subprocess

import pytest
from support.node_world import NodeWorld
from support.world import World, amend, entries, until

from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox
from sotbus.errors import NotHere, SlotTaken

pytestmark = pytest.mark.quick


def test_join_under_another_name_releases_the_old_handle_and_reports_its_unread_mail(world: World) -> None:
    join.join(world.client("proj"), name="one")
    sender = world.client("other")
    join.join(sender, name="far")
    for text in ("first", "second"):
        Outbox(sender).send("one", text)
    mail = world.inbox("one").read_bytes()
    joined = join.join(world.client("proj"), name="two")
    assert joined.left == {"one": 2}
    assert set(entries(world)) == {"two", "far"}
    assert world.inbox("one").read_bytes() == mail
    with pytest.raises(NotHere):
        Outbox(sender).send("one", "nobody reads this")
    assert join.join(sender, name="one").left == {"far": 0}  # which is free at once
    assert join.join(world.client("proj"), name="two").left == {}


def test_the_command_says_how_many_unread_lines_stay(world: World) -> None:
    world.sotbus("proj", "join", "--name", "one")
    world.sotbus("far", "join")
    world.sotbus("far", "send", "@one", "x")
    done = world.sotbus("proj", "join", "--name", "two")
    assert (done.returncode, done.stdout.splitlines()[0]) == (0, "Joined sot-comm as @two  (proj on vm).")
    assert done.stderr == "note: released this session's previous handle @one; its mailbox still has 1 unread message\n"


def test_a_join_leaves_the_entries_of_other_sessions_projects_and_boxes(world: World) -> None:
    join.join(world.client("proj"), name="mine")
    mine = entries(world)["mine"]
    amend(world, "box", **{**mine, "host": "far"})
    amend(world, "session", **{**mine, "slot": "vm__other.txt"})
    amend(world, "foreign", **{**{key: mine[key] for key in mine if key != "slot"}, "workspace_id": "ws-9"})
    assert list(join.join(world.client("proj"), name="new").left) == ["mine"]
    assert set(entries(world)) == {"box", "session", "foreign", "new"}


def test_join_does_not_release_a_handle_that_another_session_has_taken(world: World) -> None:
    join.join(world.client("proj"), name="one")
    amend(world, "one", slot="vm__other.txt")
    assert join.join(world.client("proj"), name="two").left == {}
    assert set(entries(world)) == {"one", "two"}


def test_a_pin_moved_to_another_project_releases_its_first_handle(world: World) -> None:
    join.join(world.client("proj"), name="one")
    moved = world.client("proj")
    moved._project = world.client("other").project
    assert join.join(moved, repin=True).left == {"one": 0}
    assert set(entries(world)) == {"other-vm"}


def test_a_rows_old_handle_is_free_after_it_joins_through_another_program(world: World) -> None:
    """The 0.6.6 scripts write an entry without a slot, over the row's self file, and leave the old entry."""
    row = world.client("proj")
    row.environ = {**row.environ, "SOT_COMM_SELF_FILE": str(world.home / "self" / "vm__ws-1.txt")}
    join.join(row, name="one", pid=os.getpid())
    one = entries(world)["one"]
    with pytest.raises(SlotTaken):
        join.join(world.client("other"), name="one")
    fields = ("host", "workspace_id", "repo", "root", "joined", "last_seen")
    amend(world, "two", **{field: one[field] for field in fields})
    (world.home / "self" / "vm__ws-1.txt").write_text(f"two\nrepo=proj\nroot={one['root']}\n")
    assert join.join(world.client("other"), name="one").handle == "one"
    again = world.client("proj")
    again.environ = dict(row.environ)
    assert join.join(again, name="three", pid=os.getpid()).left == {"two": 0}
    assert set(entries(world)) == {"one", "three"}


@pytest.mark.slow
def test_a_node_keeps_only_the_latest_handle_of_a_session_live(nodes: NodeWorld) -> None:
    nodes.serve()
    pin = {"SOT_COMM_SELF_FILE": str(nodes.home / "self" / "mine.txt")}

    def join(*words: str, **env: str) -> subprocess.CompletedProcess[str]:
        return nodes.command("join", "--pid", str(os.getpid()), *words, env=env or pin)

    assert join("--name", "one").returncode == 0
    until(lambda: nodes.state()["rows"] == ["one"])
    assert join("--name", "two").returncode == 0
    until(lambda: nodes.state()["rows"] == ["two"])
    taken = join("--name", "one", SOT_COMM_SELF_FILE=str(nodes.home / "self" / "other.txt"))
    assert (taken.returncode, taken.stderr) == (0, "")
    until(lambda: nodes.state()["rows"] == ["one", "two"])
