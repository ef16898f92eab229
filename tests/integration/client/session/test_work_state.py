"""``sotbus status``: it writes the session's work state and changes nothing else."""

from __future__ import annotations

import calendar
import json
import time
from pathlib import Path
from typing import Any

import pytest
from support.world import World

from sotbus.client.session import work_state
from sotbus.errors import BadRequest, GateRefused, NotJoined, RegistryLockFailed, RegistryWriteFailed, TooLarge
from sotbus.folder.settings import Settings
from sotbus.machine.processes import Ancestry
from sotbus.wire import message

NOW = 1_800_000_000.0


@pytest.fixture
def joined(world: World) -> World:
    """Join @a-vm and @b-vm. The first entry has a day-old time stamp and fields from other programs."""
    assert world.sotbus("a", "join").returncode == 0
    assert world.sotbus("b", "join").returncode == 0
    document = registry(world)
    document["later"] = {"load": 1.50}
    document["agents"]["a-vm"].update(
        last_seen="2026-01-01T00:00:00Z", done=True, note="theirs", question={"deep": [0.10]}, stop_at="x"
    )
    Path(world.folder.registry).write_text(json.dumps(document, indent=2) + "\n")
    return world


def registry(world: World) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(Path(world.folder.registry).read_text(), parse_float=str)
    return document


@pytest.mark.quick
def test_a_status_changes_its_own_fields_and_the_stamp_and_nothing_else(joined: World) -> None:
    before = registry(joined)
    done = joined.sotbus("a", "status", "working", "moving the parser")
    assert (done.returncode, done.stdout, done.stderr) == (0, "@a-vm [working] moving the parser\n", "")
    after = registry(joined)
    entry = after["agents"]["a-vm"]
    assert (entry.pop("state"), entry.pop("summary")) == ("working", "moving the parser")
    stamped = entry.pop("status_at")
    assert message.is_stamp(stamped)
    assert abs(time.time() - calendar.timegm(time.strptime(stamped, message.STAMP))) < 60
    assert entry.pop("last_seen") == stamped
    before["agents"]["a-vm"].pop("last_seen")
    assert after == before


def test_status_without_a_summary_clears_the_previous_summary(joined: World) -> None:
    assert joined.sotbus("a", "status", "working", "on it").returncode == 0
    done = joined.sotbus("a", "status", "idle", "--json")
    said = json.loads(done.stdout)
    assert said == {"handle": "a-vm", "state": "idle", "summary": "", "status_at": said["status_at"]}
    assert registry(joined)["agents"]["a-vm"]["summary"] == ""
    assert "    [idle] · just now\n" in joined.sotbus("b", "list").stdout


def test_an_invalid_state_is_a_usage_error_that_lists_the_valid_states(joined: World) -> None:
    before = Path(joined.folder.registry).read_bytes()
    done = joined.sotbus("a", "status", "busy", "x")
    assert (done.returncode, done.stdout) == (2, "")
    assert all(state in done.stderr for state in ("busy", *work_state.STATES))
    assert joined.sotbus("a", "status").returncode == 2
    assert Path(joined.folder.registry).read_bytes() == before


def test_a_session_that_has_not_joined_declares_nothing_and_makes_nothing(world: World) -> None:
    done = world.sotbus("a", "status", "working", "x")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith("Not joined: ")
    assert not world.home.exists()


@pytest.mark.parametrize(
    "text", ["two\nlines", "\x1b[31mred", "nul\0", "c1\x9b", "sep\u2028", "cr\r", "lone \ud800"], ids=ascii
)
def test_a_summary_that_is_not_one_plain_line_is_refused_and_nothing_is_written(joined: World, text: str) -> None:
    before = Path(joined.folder.registry).read_bytes()
    with pytest.raises(BadRequest, match=r"^the summary has .* at character \d+; nothing was written$"):
        work_state.declare(joined.client("a"), "working", text)
    assert Path(joined.folder.registry).read_bytes() == before


def test_a_summary_may_have_500_characters_and_no_more(joined: World) -> None:
    client = joined.client("a")
    assert work_state.declare(client, "working", " " + "☃" * 500 + " ")["summary"] == "☃" * 500
    with pytest.raises(TooLarge, match="501 characters and the limit is 500"):
        work_state.declare(client, "working", "x" * 501)


def test_an_agent_that_merely_inherited_the_identity_declares_nothing(joined: World) -> None:
    before = Path(joined.folder.registry).read_bytes()
    client = joined.client("a")
    client.session.ancestry = Ancestry([], readable=False, complete=False)
    with pytest.raises(GateRefused):
        work_state.declare(client, "working")
    assert Path(joined.folder.registry).read_bytes() == before


@pytest.mark.never_rerun
@pytest.mark.spec("S44")
def test_status_times_out_on_a_held_registry_lock_and_names_the_holder(joined: World) -> None:
    before = Path(joined.folder.registry).read_bytes()
    waiting = joined.client("a", settings=Settings(lock_wait_s=0.1, touch_wait_s=0))
    began = time.monotonic()
    with joined.client("b").registry.lock.hold(1), pytest.raises(RegistryLockFailed) as refused:
        work_state.declare(waiting, "working")
    assert time.monotonic() - began >= 0.1
    assert str(refused.value).startswith(f"FAILED: registry lock {joined.folder.registry_lock} ")
    assert Path(joined.folder.registry).read_bytes() == before


def test_status_fails_without_writing_if_the_registry_is_unreadable(joined: World) -> None:
    Path(joined.folder.registry).write_text("{")
    with pytest.raises(RegistryWriteFailed) as failed:
        work_state.declare(joined.client("a"), "working")
    assert str(failed.value) == "FAILED: the registry could not be read or updated, so nothing was written"
    assert Path(joined.folder.registry).read_text() == "{"


def test_status_does_not_create_a_missing_registry_entry(joined: World) -> None:
    assert joined.sotbus("b", "leave", "--name", "a-vm").returncode == 0
    with pytest.raises(NotJoined, match="@a-vm has no registry row; nothing was written"):
        work_state.declare(joined.client("a"), "working")
    assert "a-vm" not in registry(joined)["agents"]


@pytest.mark.never_rerun
def test_status_does_not_change_a_handle_taken_over_just_before_it_locks(
    joined: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = joined.client("a")
    mine = client.identity()
    document = registry(joined)
    document["agents"]["a-vm"]["root"] = "/elsewhere"
    Path(joined.folder.registry).write_text(json.dumps(document))
    monkeypatch.setattr(client, "identity", lambda **_: mine)
    with pytest.raises(NotJoined, match="taken by another session"):
        work_state.declare(client, "working")
    assert "state" not in registry(joined)["agents"]["a-vm"]
