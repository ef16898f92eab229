"""``prune --rows``: which registry entries it removes, and that it removes nothing else."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path

import pytest
from support.world import World

from sotbus.client.session import old_rows
from sotbus.client.session.join import join
from sotbus.machine.processes import start_ticks
from sotbus.wire import message

pytestmark = pytest.mark.quick

DAY_S = 86_400


def stamp(days: float) -> str:
    return message.stamp(time.time() - days * DAY_S)


@pytest.fixture
def rows(world: World) -> Path:
    """Register @a and @b for running sessions, and others for dead ones; by default last seen 8 days ago."""
    join(world.client("a"), name="a")
    join(world.client("b"), name="b")
    path = Path(world.folder.registry)
    document = json.loads(path.read_text())
    agents = document["agents"]
    for handle in ("a", "b"):
        agents[handle] |= {"last_seen": stamp(8), "pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}
    agents["old"] = {"host": "vm", "root": "/x", "last_seen": stamp(8), "pid": 2**22 + 1, "start": 1}
    agents["elsewhere"] = {"host": "hub", "last_seen": stamp(40)}
    agents["of-6-days"] = {"host": "vm", "last_seen": stamp(6)}
    agents["ahead"] = {"host": "vm", "last_seen": stamp(-400)}
    agents["no-time"] = {"host": "vm", "last_seen": "2026-99-99T00:00:00Z"}
    agents["no-object"] = 7
    path.write_text(json.dumps(document))
    world.inbox("old").write_bytes(b"mail\n")
    return path


def test_prune_keeps_running_sessions_and_entries_without_a_time_stamp(world: World, rows: Path) -> None:
    agents = json.loads(rows.read_text())["agents"]
    found = old_rows.find(world.client("a"), agents, 7 * DAY_S)
    assert {handle: age // DAY_S for handle, age in found.items()} == {"old": 8, "elsewhere": 40}
    assert list(old_rows.find(world.client("a"), agents, 5 * DAY_S)) == ["old", "elsewhere", "of-6-days"]


def test_a_row_that_was_seen_since_the_dry_run_stays(world: World, rows: Path) -> None:
    document = json.loads(rows.read_text())
    document["agents"]["old"]["last_seen"] = stamp(0)
    rows.write_text(json.dumps(document))
    assert list(old_rows.remove(world.client("a"), 7 * DAY_S)) == ["elsewhere"]
    del document["agents"]["elsewhere"]
    assert json.loads(rows.read_text()) == document


def test_prune_rows_is_a_dry_run_without_yes(world: World, rows: Path) -> None:
    before = rows.read_bytes()
    done = world.sotbus("a", "prune", "--rows")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == (
        "  @old: last seen 8d ago; would be removed\n"
        "  @elsewhere: last seen 40d ago; would be removed\n"
        "Nothing was changed; add --yes to prune. Mailboxes and cursors are kept.\n"
    )
    assert rows.read_bytes() == before
    done = world.sotbus("a", "prune", "--rows", "--older", "30", "--yes")
    assert done.stdout == "  @elsewhere: last seen 40d ago; removed\n"
    removed = json.loads(world.sotbus("a", "prune", "--rows", "--yes", "--json").stdout)
    assert [(row["handle"], row["done"]) for row in removed] == [("old", True)]
    assert world.inbox("old").read_bytes() == b"mail\n"
    done = world.sotbus("a", "prune", "--rows")
    assert done.stdout == "No registry entries to remove: no ended session was last seen more than 7 days ago.\n"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--older", "30"], "--older needs --rows or --ended"),
        (["--rows", "--older", "0"], "is not a positive duration"),
        (["--rows", "--all"], "not allowed with argument --rows"),
    ],
)
def test_invalid_arguments_are_refused(world: World, words: list[str], said: str) -> None:
    done = world.sotbus("a", "prune", *words)
    assert done.returncode == 2
    assert said in done.stderr
