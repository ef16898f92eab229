"""Tests of the self file that need other processes."""

from __future__ import annotations

import pytest
from support.world import World, files

pytestmark = pytest.mark.quick


def test_a_join_exits_3_for_a_slot_of_another_project(world: World) -> None:
    row = {"SOT_WORKSPACE_ID": "ws-1"}
    assert world.run("join", cwd=world.project("proj"), env=row).returncode == 0
    before = files(world.home)
    done = world.run("join", cwd=world.project("other"), env=row)
    assert (done.returncode, done.stdout) == (3, "")
    assert "nothing was written\nhint: " in done.stderr
    assert files(world.home) == before
