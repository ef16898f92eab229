"""The reports about a conversation that runs, or has run, in two processes."""

import time

import pytest
from support.stall_night import HOUR, MINUTE

from sotbus.machine.processes import start_ticks
from sotbus.protocols import JobOutcome, JobStatus
from sotbus.wire.activity import Activity


def continue_beside(first):
    """Start a second process that resumes an agent's conversation."""
    night, fork = first.night, first.night.agent(f"{first.name}-2")
    instances, pid = night.parts.state.sessions.instances, fork.process.pid
    process = instances.processes.named(pid, int(start_ticks(pid)))
    fork.id = str(instances.register("claude", first.id, process, fork.name).instance)
    fork.hook(instance=fork.id, conversation=first.id, since=time.time())
    return fork


async def start_pair(night):
    first = night.agent("api")
    fork = continue_beside(first)
    await night.wait(MINUTE)
    return first, fork


def parked_rows(night):
    rows = night.parts.handlers.overview._sessions.rows({}, "vm", lambda *_: False)
    return [local.row for local in rows if local.row.state == "parked"]


@pytest.mark.quick
@pytest.mark.parametrize("dies", [0, 1], ids=["plain", "fork"])
async def test_a_death_is_not_reported_if_another_process_goes_on_with_the_conversation(night, mock_clock, dies):
    pair = await start_pair(night)
    dead, survivor = pair[dies], pair[1 - dies]
    dead.start_job()
    dead.hook(Activity.WORKING)
    dead.kill()
    assert await night.wait(15 * MINUTE) == []
    assert parked_rows(night) == []
    survivor.exit(closed=True)
    assert await night.wait(15 * MINUTE) == []


async def test_the_death_of_the_last_process_is_reported_with_the_work_of_the_first(night, mock_clock):
    first, fork = await start_pair(night)
    first.start_job()
    first.exit(closed=True)
    await night.wait(HOUR)
    fork.kill()
    assert await night.wait(3 * MINUTE) == [("api", "died")]
    [need] = await night.needs()
    assert (need.command, "1 unfinished job" in need.text) == (f"sotbus spawn --resume {first.id}", True)


async def test_a_turn_is_reported_if_both_processes_die_together(night, mock_clock):
    first, fork = await start_pair(night)
    first.hook(Activity.WORKING)
    first.kill()
    fork.kill()
    assert await night.wait(3 * MINUTE) == [("api", "died")]


async def test_a_result_that_the_last_process_left_unread_is_reported(night, mock_clock):
    first, fork = await start_pair(night)
    job = first.start_job()
    first.exit(closed=True)
    await night.wait(MINUTE)
    async with night.sending():
        night.parts.state.jobs.table.update([(job.id, JobStatus(job.status.id, outcome=JobOutcome.SUCCEEDED))])
    fork.exit(closed=True)
    assert await night.wait(12 * MINUTE) == [("api-2", "closed")]


async def test_mail_that_does_not_follow_is_reported_with_a_remedy_that_works(night, mock_clock):
    first, fork = await start_pair(night)
    first.mail()
    first.kill()
    assert await night.wait(12 * MINUTE) == [("api", "died")]
    [need] = await night.needs()
    assert need.command == ""
    assert f"close {fork.id}, then run 'sotbus spawn --resume api'" in need.advice
    assert [row.hint for row in parked_rows(night)] == [need.advice]
    fork.kill()
    await night.wait(12 * MINUTE)
    assert [need.command for need in await night.needs()] == [f"sotbus spawn --resume {first.id}"]
