"""The ways in which an entry leaves the list of what needs the person."""

import time
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest
from support.stall_night import HOUR, MINUTE, Night

from sotbus.config.peers import Peer
from sotbus.errors import SotbusError
from sotbus.node.handlers.dismissals import DismissalService
from sotbus.protocols import JobOutcome, JobStatus
from sotbus.supervision.expect.table import Expectation
from sotbus.supervision.stalls.schedulers import SchedulerStalls
from sotbus.wire.activity import Activity
from sotbus.wire.operations import DismissRequest

DAY = 24 * HOUR

ENDINGS = {
    "died": lambda agent: agent.kill(),
    "ended": lambda agent: agent.exit(closed=False),
    "closed": lambda agent: agent.exit(closed=True),
}


@pytest.fixture
async def night(nodes, monkeypatch, mock_clock) -> AsyncIterator[Night]:
    monkeypatch.setattr(SchedulerStalls.__init__, "__defaults__", (lambda: True,))
    made = Night(nodes, monkeypatch, mock_clock)
    await made.start()
    yield made
    made.close()


async def dismiss(night, name):
    auth = SimpleNamespace(check_on_host=lambda _caller: None)
    service = DismissalService(auth, night.parts.bus.pipeline.router, night.stalls)
    return await service.dismiss(DismissRequest(name), None, 5)


async def commands(night):
    return [need.dismiss for need in await night.needs() if need.kind != "mail"]


async def end_job(night, job, outcome):
    async with night.sending():
        night.parts.state.jobs.table.update([(job.id, JobStatus(job.status.id, outcome=outcome))])


def answer(agent):
    agent.mail(origin={}, awaited=True)


@pytest.mark.parametrize(("how", "harness"), [*((how, "claude") for how in ENDINGS), ("died", "")])
async def test_a_dismissal_outlasts_a_restart_until_new_work_waits(night, mock_clock, how, harness):
    api = night.agent("api", harness)
    ENDINGS[how](api)
    answer(api)
    await night.wait(12 * MINUTE)
    assert await commands(night) == ["sotbus human dismiss api"]
    answer(api)  # the watch has not seen this one yet
    await dismiss(night, "api")
    await dismiss(night, api.id)
    assert (await commands(night), night.stalls.open_stalls()) == ([], [])
    await night.start()
    assert (await night.wait(15 * MINUTE), await commands(night)) == ([], [])
    answer(api)
    assert len(await night.wait(12 * MINUTE)) == 1
    assert [stall.waits for stall in night.stalls.open_stalls()] == ["3 awaited replies"]


@pytest.mark.quick
async def test_an_entry_leaves_a_week_after_its_newest_work(night, mock_clock):
    api = night.agent("api")
    api.kill()
    for _ in range(2):
        api.mail()
        await night.wait(12 * MINUTE)
        night.slept_s += 6 * DAY
    await night.wait(MINUTE)
    assert len(await commands(night)) == 1
    night.slept_s += DAY
    await night.wait(MINUTE)
    assert await commands(night) == []
    api.mail()
    assert await night.wait(9 * MINUTE) == []
    assert await night.wait(3 * MINUTE) == [("api", "died")]


async def test_the_deadline_of_a_dismissed_question_is_no_new_work(night, mock_clock):
    api = night.agent("api")
    expected = night.parts.state.expected
    expected.add(Expectation("asked", api.id, "", "instance", "web@u.vm", "?", time.time(), 9e9, {}))
    api.kill()
    await night.wait(30)
    await dismiss(night, "api")  # before its report
    async with night.sending():
        expected.end_unanswered("asked", api.id, "No reply", {"kind": "unanswered"})
        await night.wait(6 * MINUTE)
    await night.wait(15 * MINUTE)
    assert (night.alerts, await commands(night)) == ([], [])


async def test_a_dismissed_result_does_not_return_as_a_copy(night, mock_clock):
    api = night.agent("api")
    job = api.start_job("run")
    api.kill()
    await end_job(night, job, JobOutcome.SUCCEEDED)
    await night.wait(3 * MINUTE)
    assert (await dismiss(night, "api")).dismissed
    before = night.reports()
    await night.wait(15 * MINUTE)
    assert night.reports() == before


async def test_an_ended_agent_without_an_entry_is_not_called_dismissed(night, mock_clock):
    night.agent("api").kill()
    await night.wait(MINUTE)
    assert not (await dismiss(night, "api")).dismissed


@pytest.mark.parametrize("steps", ["cancel", "forget", "cancel forget", "fail forget"])
async def test_a_cancelled_or_forgotten_job_is_no_waiting_work(night, mock_clock, steps):
    api = night.agent("api")
    job = api.start_job("run")
    api.exit(closed=False)
    assert await night.wait(3 * MINUTE) == [("api", "ended")]
    for step in steps.split():
        if step == "forget":
            night.parts.state.jobs.table.forget(job.id)
        else:
            await end_job(night, job, JobOutcome.CANCELLED if step == "cancel" else JobOutcome.FAILED)
        await night.wait(2, step_s=2)
    assert await commands(night) == []
    assert (await night.wait(15 * MINUTE), len(night.reports())) == ([], 1)


@pytest.mark.quick
async def test_a_reply_that_nobody_awaited_is_no_waiting_work(night, mock_clock):
    for how, end in ENDINGS.items():
        end(agent := night.agent(how))
        agent.mail("thanks", re="result")
    assert (await night.wait(20 * MINUTE), await commands(night)) == ([], [])


async def test_a_name_must_select_one_ended_agent_of_this_box(night, mock_clock):
    night.agent("running")
    twins = []
    for number in range(2):
        twins.append(agent := night.agent("api"))
        night.agents[number] = agent
        agent.hook(Activity.WORKING)
        agent.kill()
        await night.wait(3 * MINUTE)
    assert set(await commands(night)) == {f"sotbus human dismiss {agent.id}" for agent in twins}
    codes = {"api": "ambiguous", "web": "not_found", **dict.fromkeys(["running", "api@gpu", ""], "bad_request")}
    for name, code in codes.items():
        with pytest.raises(SotbusError) as refusal:
            await dismiss(night, name)
        assert (refusal.value.code, bool(refusal.value.hint)) == (code, True)
    await dismiss(night, twins[0].id)
    assert await commands(night) == ["sotbus human dismiss api"]


async def test_a_scheduler_that_never_answers_can_be_dismissed_and_keeps_its_jobs(night, mock_clock):
    job = night.agent("api").start_job("slurm")
    await night.wait(63 * MINUTE, 50)
    assert await commands(night) == ["sotbus human dismiss slurm"]
    await dismiss(night, "slurm")
    assert (await commands(night), len(night.parts.state.jobs.table.unfinished())) == ([], 1)
    night.parts.state.jobs.table.update([(job.id, JobStatus(job.status.id, stuck="PartitionTimeLimit"))])
    assert await commands(night) == ["sotbus jobs forget 1"]  # it cannot be cancelled


async def test_a_link_that_stays_down_can_be_dismissed_until_new_work_waits_on_it(night, mock_clock):
    night.peers = [Peer("bob", "gpu", allow=("send",))]
    await night.start()
    statistics = {"transport": {"peers": [{"name": "bob.gpu", "why": "refused", "hint": "log in"}]}}
    night.links.deliveries = {"fake": SimpleNamespace(statistics=lambda: statistics)}
    night.parts.bus.held.restore([("bob.gpu", "bob.gpu", "api@bob.gpu", 1, 9, time.time())])
    for name in ("first", "as many as before, but new"):
        night.store.commit("DELETE FROM held", ())
        night.store.commit("INSERT INTO held VALUES (NULL, ?, 'bob.gpu', 'bob.gpu', '', '', 9, 0, 0, 0, 0)", [name])
        assert len(await night.wait(3 * MINUTE)) == 1
        assert await commands(night) == ["sotbus human dismiss link-bob.gpu"]
        await dismiss(night, "link-bob.gpu")
        assert (await night.wait(3 * MINUTE), await commands(night)) == ([], [])


async def test_the_failed_jobs_that_are_only_counted_share_a_command(night, mock_clock):
    api = night.agent("api")
    for _ in range(8):
        await end_job(night, api.start_job(), JobOutcome.FAILED)
        mock_clock.jump(1)
    assert (await commands(night))[4:] == ["sotbus jobs forget 4", "sotbus jobs forget 3 2 1"]
