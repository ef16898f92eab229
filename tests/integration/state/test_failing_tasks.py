"""The node's report of its own failures, and the work that goes on beside an item that crashes."""

import errno
import json
import os
import sys
import time
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio
from support.crashes import find_crashes
from support.paths import SUPPORT
from support.phone import with_phone
from support.stall_night import HOUR, MINUTE
from support.world import until

from sotbus.bus.jobs.source import JobKind
from sotbus.errors import FolderError
from sotbus.protocols import JobOutcome, JobStatus
from sotbus.state.tasks import TaskStep
from sotbus.supervision.jobs.job import TrackedJob
from sotbus.wire.activity import Activity

ALARM = ("the node", "task-fails")

RESULT = {"returncode": 0, "duration_s": 1.0, "cancelled": False, "output": ""}


async def work(night, length_s, error=None):
    """Let a loop that catches its own errors make a pass every 30 s. Return the new alerts."""

    async def make_pass():
        with TaskStep("item", FolderError):
            if error:
                raise error

    before = len(night.alerts)
    for _ in range(length_s // 30):
        await night.parts.supervision.task_stalls.failures.supervise("task", make_pass)
        await night.parts.supervision.task_stalls.look(
            Mock(repeats=Mock(went_away_before=Mock(side_effect=FolderError(""))))
        )
        await night.wait(30)
    return [alert[:2] for alert in night.alerts[before:]]


@asynccontextmanager
async def supervised(night, task):
    async with trio.open_nursery() as nursery:
        await nursery.start(night.parts.bus.writers["instance"].run)
        nursery.start_soon(night.parts.supervision.task_stalls.failures.supervise, "task", task)
        yield
        nursery.cancel_scope.cancel()


def failing(night):
    return [each.name for each in night.parts.supervision.task_stalls.failures.current()]


@pytest.mark.quick
@pytest.mark.parametrize("error", [KeyError("a bug"), FolderError("no folder")], ids=repr)
async def test_work_that_keeps_failing_is_reported_once_for_each_episode(night, mock_clock, error):
    assert await work(night, 3 * MINUTE, error) == [ALARM]
    command = "sotbus node restart" if isinstance(error, KeyError) else "sotbus doctor"
    assert [need.command for need in await night.needs() if need.kind == "stall"] == [command]
    for _ in range(2):
        await night.start()
        assert await work(night, 3 * MINUTE, error) == []
    await work(night, 30)
    assert night.stalls.open_stalls() == []
    assert await work(night, 3 * MINUTE, error) == []
    assert [fields["cause"] for _, fields in night.reports()] == ["task-fails"]
    await work(night, 11 * MINUTE)
    assert await work(night, 3 * MINUTE, error) == [ALARM]


async def test_passing_failures_are_no_alarm(night, mock_clock):
    for _ in range(3):
        await work(night, MINUTE, KeyError())
        await work(night, 30)
        await work(night, MINUTE, KeyError())
        await night.wait(3 * MINUTE)
    assert night.alerts == []


async def test_a_full_disk_that_makes_tasks_fail_gives_only_its_own_alarm(night, mock_clock, monkeypatch):
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", Mock(side_effect=full))
        assert await work(night, HOUR // 4, full) == [("the node", "cannot-write")]
        assert len(night.stalls.open_stalls()) == 1
    assert await work(night, HOUR // 4) == []


async def test_a_session_that_crashes_the_stall_watch_hides_no_other(night, mock_clock):
    bad = night.agent("bad")
    bad.facts = None
    night.agent("api").hook(Activity.BLOCKED)
    await night.parts.supervision.task_stalls.failures.supervise("task", lambda: night.wait(7 * MINUTE))
    assert [alert[:2] for alert in night.alerts] == [("api", "blocked")]
    assert failing(night) == [f"task (session {bad.id})"]


async def test_a_notice_that_crashes_holds_up_no_other(night, mock_clock):
    api = night.agent("api")
    for _ in range(2):
        night.store.change(lambda database: night.parts.state.notices.add(database, api.id, "text", {"kind": "job"}))
    night.store.commit("UPDATE notices SET fields = '{' WHERE id = 1", ())
    async with supervised(night, night.parts.send_notices):
        await trio.to_thread.run_sync(until, lambda: night.store.read("SELECT 1 FROM notices WHERE state = 'unread'"))
    assert failing(night) == ["task (notice 1)"]


async def end_jobs(night, *results):
    """Let the node find commands whose supervisors have left these status files. Return their outcomes."""
    jobs = night.parts.state.jobs
    supervisor = night.agent("supervisor")
    process, _ = jobs.local.find_process(str(supervisor.process.pid))
    supervisor.kill()
    os.makedirs(jobs.local.folder.root, exist_ok=True)
    for number, result in enumerate(results):
        job = jobs.table.add(
            TrackedJob(0, JobKind.RUN, "train", "", "", "", process, JobStatus(str(number)), time.time())
        )
        await trio.Path(jobs.local.folder.status(job.id)).write_text(json.dumps(result))
    async with supervised(night, jobs.local.run):
        await trio.to_thread.run_sync(until, lambda: jobs.table.get(job.id).ended)
    return [each.status.outcome for each in jobs.table.page(0, -1)]


async def test_a_job_whose_status_file_lacks_a_key_ends_as_unknown(night, mock_clock):
    damaged = [{key: value for key, value in RESULT.items() if key != missing} for missing in RESULT]
    assert await end_jobs(night, *damaged, RESULT) == [*[JobOutcome.UNKNOWN] * len(damaged), JobOutcome.SUCCEEDED]
    assert failing(night) == []


async def test_a_job_that_crashes_holds_up_no_other(night, mock_clock):
    assert await end_jobs(night, RESULT | {"left": 7}, RESULT) == [None, JobOutcome.SUCCEEDED]
    assert failing(night) == ["task (job 1)"]


@pytest.mark.slow
@pytest.mark.crashes("ZeroDivisionError")
@pytest.mark.parametrize("has_notifier", [True, False])
def test_a_node_whose_tasks_all_crash_still_tells_the_person(federation, has_notifier):
    broken = federation.site("ann.gpu")
    other = federation.site("ann.laptop")
    with_inbox, without = (broken, other) if has_notifier else (other, broken)
    phone = with_phone(with_inbox)
    without.more_config = f'[human]\ninbox = "human@{with_inbox.name}"\n'
    switch = broken.base / "broken"
    switch.touch()
    broken.more_environ = {"TEST_BROKEN": str(switch)}
    broken.node_program = (sys.executable, str(SUPPORT / "failing_node.py"))
    federation.link(broken, other, same_user=True)
    federation.start()

    phone.until_told("keeps failing")
    [check] = [each for each in json.loads(broken.command("doctor", "--json").stdout) if each["name"] == "stalls"]
    assert check["status"] == "fault"
    assert "ZeroDivisionError" in check["text"]
    assert "the text of a message" not in check["text"]
    assert "sotbus node restart" in broken.command("top", "--once").stdout
    assert "sotbus on gpu node restart" in other.command("top", "--once").stdout
    assert find_crashes(broken.process.text())

    switch.unlink()
    until(lambda: not broken.state()["stalls"])
    assert sum("keeps failing" in line for line in phone.lines()) == 1
    assert sum("keeps failing" in text for text in with_inbox.texts()) == 1
