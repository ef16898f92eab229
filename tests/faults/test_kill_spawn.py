"""SIGKILL of a spawner between any two system calls: its handle is free again later, and its task is whole."""

from __future__ import annotations

import json
import shutil
import time

import pytest
from faults.aftermath import by_another_process
from faults.killpoints import KillPoint, answer
from faults.survival import survive
from support.world import World, entries

from sotbus.client.session import join
from sotbus.client.session.session import find_project
from sotbus.client.session.spawn import Spawn
from sotbus.errors import SlotTaken
from sotbus.folder.mailbox import reader
from sotbus.folder.registry.entry import LIVE_S

pytestmark = [pytest.mark.faults, pytest.mark.slow]


def test_a_killed_spawner_leaves_a_handle_that_is_free_after_ten_minutes(shm_world: World) -> None:
    project = find_project(str(shm_world.project("api")))

    def prepare() -> None:
        shutil.rmtree(shm_world.home, ignore_errors=True)
        by_another_process(lambda: join.join(shm_world.client("boss"), name="boss").handle)

    def spawner() -> None:
        spawn = Spawn(shm_world.client("boss"), project)
        spawn.announce("helper")
        spawn.give_task("the task")
        answer("started")

    def check(point: KillPoint) -> None:
        def next_spawner() -> str:
            left = set(entries(shm_world))
            assert left in ({"boss"}, {"boss", "helper"})
            box = shm_world.inbox("helper")
            texts = [json.loads(line)["msg"] for line in box.read_bytes().splitlines()] if box.exists() else []
            assert texts in ([], ["the task"])
            assert not point.answered or (texts, "helper" in left) == (["the task"], True)
            if "helper" in left:
                with pytest.raises(SlotTaken):
                    Spawn(shm_world.client("boss"), project).announce("helper")
            later = shm_world.client("boss", now=time.time() + LIVE_S + 1)
            assert Spawn(later, project).announce("helper") == "helper"
            assert reader.count_unread_mail(later, "helper") == 0
            return "done"

        assert by_another_process(next_spawner) == "done"

    survive("a spawn", spawner, prepare, check)
