"""Clusters, the jobs that a command submitted, and jobs that are late or stuck, in a node with a mock clock."""

import json
import os
import re
import threading
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
import trio
import trio.testing
from support.stall_night import HOUR, MINUTE, Night
from support.world import WAIT_S, until

from sotbus.admin.doctor.checks.jobs import judge
from sotbus.bus.jobs import source
from sotbus.bus.jobs.source import JobKind
from sotbus.client.session.budget import passes_pause
from sotbus.client.session.states import PauseReason
from sotbus.errors import BadRequest
from sotbus.plugin.guards import GuardedScheduler
from sotbus.plugin.manager import Plugins
from sotbus.protocols import DialError, JobStatus
from sotbus.supervision.jobs import table as table_module
from sotbus.supervision.jobs.job import TrackedJob, describe
from sotbus.testing import FakeScheduler
from sotbus.wire.resolve.errors import Unavailable
from sotbus.wire.stored_message import StoredMessage

pytestmark = pytest.mark.quick

SESSION = 4242


class Surveyor(FakeScheduler):
    """``ours`` has the Unix session of each of this user's new jobs, and ``calls`` the time of each call."""

    def __init__(self, interval_s, first_id):
        super().__init__(interval_s=interval_s)
        self.ours, self.calls, self.error, self.next_id = {}, [], None, first_id
        self.answers = threading.Event()
        self.answers.set()

    def new(self, session=0, **changes):
        self.next_id += 1
        job_id = self.submit(job_id=str(self.next_id), log=f"/logs/{self.next_id}")
        self.ours[job_id] = session
        self.change(job_id, **changes)
        return job_id

    def change(self, job_id, **changes):
        self.jobs[job_id] = replace(self.jobs[job_id], **changes)

    def submitted_id(self, line):
        return line if line.isdigit() else super().submitted_id(line)

    def survey(self, jobs, submitters):
        found = [
            [self.jobs[job_id] for job_id, session in self.ours.items() if session == one.session or job_id in one.ids]
            for one in submitters
        ]
        return self.query(jobs), found

    def _check_up(self):
        self.calls.append(time.time())
        assert self.answers.wait(WAIT_S)
        if self.error:
            raise self.error
        super()._check_up()


class Lab:
    """A node with the scheduler ``fake`` (``local``) and its cluster ``hpc``. A test must also name ``mock_clock``."""

    def __init__(self, night, monkeypatch):
        self.night, self.local, self.hpc = night, Surveyor(30, 0), Surveyor(60, 100)
        self.local.clusters = {"hpc": self.hpc}
        monkeypatch.setattr(Plugins, "schedulers", lambda _: [("fake", GuardedScheduler("fake", self.local))])
        self._seen = 0

    @asynccontextmanager
    async def running(self):
        await self.night.start()
        self.agent = self.night.agents.get("api") or self.night.agent("api")
        self.jobs = self.night.parts.state.jobs
        self.table = self.jobs.table
        async with trio.open_nursery() as nursery:
            for part in (self.jobs.local, self.jobs.scheduled, self.jobs.late):
                nursery.start_soon(part.run)
            await self._settle()
            yield
            nursery.cancel_scope.cancel()

    async def wait(self, length_s, step_s=1):
        """Let time pass, and return the new notices about jobs, each as its fields with ``text`` and ``to``."""
        for step in [0, *[step_s] * int(length_s // step_s)]:
            self.night.clock.jump(step)
            await self._settle()
        return self.notices()

    async def _settle(self):
        await trio.testing.wait_all_tasks_blocked()
        while trio.testing.active_thread_count():
            await trio.testing.wait_all_threads_completed()
            await trio.testing.wait_all_tasks_blocked()

    def notices(self):
        rows = self.night.store.read(
            "SELECT recipient, text, fields FROM notices WHERE fields NOT LIKE '%copy_for%' ORDER BY id"
        )
        new, self._seen = rows[self._seen :], len(rows)
        return [{**json.loads(fields), "text": text, "to": to} for to, text, fields in new]

    def track(self, kind, status, *, expect_s=0, process=None, **changes):
        job = TrackedJob(0, kind, "train", self.agent.id, "api", self.agent.id, process, status, time.time())
        times = {"due": time.time() + expect_s, "expect_s": expect_s} if expect_s else {}
        added = self.table.add(replace(job, **{"hears_more": True} | times | changes))
        self.jobs.late.changed()
        return added

    def command_ends(self, output="", *, ran_s=0.1, may_submit=False, **changes):
        """Act as the supervisor of a command that has succeeded."""
        job = self.track(
            JobKind.RUN, JobStatus(""), process=self.jobs.local.find_process(str(os.getpid()))[0], **changes
        )
        times = {"began": time.time() - ran_s, "ended": time.time(), "duration_s": ran_s, "may_submit": may_submit}
        written = {"returncode": 0, "cancelled": False, "output": output, "pid": SESSION, **times}
        Path(self.jobs.local.folder.status(job.id)).write_text(json.dumps(written))
        Path(self.jobs.local.folder.bell).write_text(f"{job.id}\n")
        self.jobs.local.added()
        return job


@pytest.fixture
def lab(nodes, monkeypatch, mock_clock):
    night = Night(nodes, monkeypatch, mock_clock)
    made = Lab(night, monkeypatch)
    yield made
    made.local.answers.set()
    night.close()


def kinds(notices):
    return [notice["kind"] for notice in notices]


@pytest.mark.never_rerun
async def test_the_jobs_that_a_command_left_are_summed_up_once_even_across_a_restart(lab, mock_clock):
    first, second, early = (lab.local.new(SESSION) for _ in range(3))
    lab.local.new(SESSION + 1)
    lab.local.finish(early)
    async with lab.running():
        command = lab.command_ends()
        (own,) = await lab.wait(0)
        assert (own["kind"], own["outcome"], own["summary_follows"]) == ("job", "succeeded", True)
        assert own["detail"] == "it left 2 batch jobs unfinished: fake:1, fake:2"
        assert "One more notice follows" in own["text"]
        lab.local.finish(first)
        assert await lab.wait(5 * MINUTE, 30) == []
        lab.table.expire(time.time() + 1)
    lab.local.finish(second, 3)
    async with lab.running():
        assert lab.agent.id in lab.table.awaiting()
        (summary,) = await lab.wait(HOUR, 30)
        assert summary["text"].splitlines() == [
            f'Job {command.id} "train" submitted 3 batch jobs, now ended: 1 failed, 2 succeeded.',
            '- fake:2 "job" failed after 1s: FAILED, exit status 3; log: /logs/2',
            '- fake:1 "job" succeeded after 1s: SUCCEEDED, exit status 0; log: /logs/1',
            '- fake:3 "job" succeeded after 1s: SUCCEEDED, exit status 0; log: /logs/3',
        ]
        facts = [summary[name] for name in ("kind", "job", "outcome", "failed", "succeeded", "own")]
        assert facts == ["job_summary", command.id, "failed", 1, 2, True]
        assert (lab.hpc.calls, "summary_follows" in describe(lab.table.get(command.id))) == ([], False)


@pytest.mark.parametrize(
    ("line", "is_in_doubt"),
    [("fake-submit: timed out", True), ("fake-submit: no such queue", False), ("curl: timed out", False)],
)
async def test_a_submission_without_an_answer_is_reported_and_may_arrive_after_the_command(
    lab, mock_clock, line, is_in_doubt
):
    lab.local.may_have_submitted = lambda _, errors: "timed out" in errors
    async with lab.running():
        lab.command_ends(f"{line}\ndone\n")
        (own,) = await lab.wait(0)
        assert ("look before submitting again" in own["detail"]) == is_in_doubt
        assert await lab.wait(40, 10) == []
        assert all(search.submitter.ended > time.time() for search in lab.table.searches().values())
        lab.local.finish(lab.local.new(SESSION), 3)
        assert kinds(await lab.wait(5 * MINUTE, 30)) == ["job_summary"] * is_in_doubt


@pytest.mark.never_rerun
async def test_a_command_that_waited_for_its_jobs_gets_one_notice_which_names_those_that_failed(lab, mock_clock):
    good, bad = lab.local.new(SESSION), lab.local.new(SESSION)
    lab.local.finish(good)
    async with lab.running():
        lab.local.finish(bad, 1)
        lab.command_ends(f"submitted {good}\nsubmitted {bad}\ndone\n")
        (own,) = await lab.wait(5 * MINUTE, 30)
        assert own["detail"] == "it submitted 1 batch job that did not succeed: fake:2"
        lab.local.finish(bad)
        lab.command_ends(f"submitted {good}\n")
        (own,) = await lab.wait(5 * MINUTE, 30)
        assert (own["detail"], "follows" in own["text"]) == ("", False)


@pytest.mark.never_rerun
async def test_a_command_whose_search_ends_on_a_full_disk_gets_its_notice_once_there_is_room(lab, mock_clock):
    lab.local.new(SESSION)
    async with lab.running():
        lab.command_ends()
        lab.night.store._writer.execute("PRAGMA query_only = 1")
        assert await lab.wait(3) == []
        lab.night.store._writer.execute("PRAGMA query_only = 0")
        assert [notice["detail"] for notice in await lab.wait(3)] == ["it left 1 batch job unfinished: fake:1"]


@pytest.mark.never_rerun
async def test_a_program_gets_exactly_one_notice_and_the_person_hears_that_its_job_is_stuck(lab, mock_clock):
    left = lab.local.new(SESSION)
    async with lab.running():
        lab.command_ends(hears_more=False)
        (own,) = await lab.wait(0)
        assert "No notice follows for fake:1; to get one: sotbus track fake:1" in own["text"]
        lab.local.finish(left, 1)
        dead = lab.local.new(state="PENDING")
        lab.track("fake", lab.local.jobs[dead], hears_more=False)
        lab.local.change(dead, stuck="DependencyNeverSatisfied")
        (stuck,) = await lab.wait(HOUR, 30)
        assert (stuck["kind"], stuck["to"].partition("@")[0], stuck["own"]) == ("job_stuck", "human", False)
        assert "Started by: api" in stuck["text"]


@pytest.mark.never_rerun
async def test_a_stuck_job_is_reported_once_and_its_end_still_follows(lab, mock_clock):
    async with lab.running():
        dead = lab.local.new(state="PENDING", stuck="DependencyNeverSatisfied")
        job = lab.track("fake", lab.local.jobs[dead])
        (stuck,) = await lab.wait(MINUTE, 30)
        assert (stuck["kind"], stuck["to"], stuck["reason"]) == ("job_stuck", lab.agent.id, "DependencyNeverSatisfied")
        assert stuck["text"].endswith(f"sotbus jobs cancel {job.id}")
        check = judge([describe(job)], time.time())
        assert (bool(check.remedy), check.text) == (
            True,
            f'job {job.id} "train" cannot start: DependencyNeverSatisfied',
        )
    async with lab.running():
        assert await lab.wait(10 * MINUTE, 30) == []
        lab.local.cancel(lab.local.jobs[dead])
        assert kinds(await lab.wait(MINUTE, 30)) == ["job"]


async def test_the_stuck_jobs_of_one_command_share_a_notice_that_names_the_failed_one(lab, mock_clock):
    first, *rest = (lab.local.new(SESSION, state="PENDING") for _ in range(15))
    async with lab.running():
        command = lab.command_ends()
        await lab.wait(0)
        lab.local.finish(first, 1)
        for job_id in rest:
            lab.local.change(job_id, stuck="DependencyNeverSatisfied")
        (stuck,) = await lab.wait(10 * MINUTE, 30)
        head, failed, waiting, *_, more, _ = stuck["text"].splitlines()
        assert head.endswith("submitted 14 batch jobs that cannot start. Its known jobs: 1 failed, 14 pending.")
        assert failed.startswith('- fake:1 "job" failed')
        assert waiting.startswith('- fake:2 "job" cannot start: DependencyNeverSatisfied')
        assert more.startswith("- and 5 more")
        for job in lab.table.left_by(command.id):
            lab.table.forget(job.id)
        assert [(each["kind"], each["failed"]) for each in lab.notices()] == [("job_summary", 1)]


async def test_an_id_in_the_output_counts_only_if_a_scheduler_confirms_it(lab, mock_clock):
    others = lab.local.submit(job_id="77")
    async with lab.running():
        await lab.wait(MINUTE, 30)
        lab.command_ends(f"submitted {others}\n")
        (own,) = await lab.wait(10 * MINUTE, 30)
        assert own["detail"].startswith("it only submitted batch job 77")
        assert (lab.table.unfinished(), "summary_follows" in own) == ([], False)
        lab.command_ends("the answer is\n42\n")
        (own,) = await lab.wait(10 * MINUTE, 30)
        assert (own["detail"], "follows" in own["text"]) == ("", False)


@pytest.mark.never_rerun
@pytest.mark.parametrize("output", ["", "submitted 1\n"])
async def test_a_controller_that_hangs_delays_a_commands_notice_by_three_seconds_and_loses_no_job(
    lab, mock_clock, output
):
    left = lab.local.new(SESSION)
    async with lab.running():
        lab.local.answers.clear()
        lab.command_ends(output)
        await trio.to_thread.run_sync(until, lambda: lab.local.calls)
        lab.night.clock.jump(3.2)
        found = await trio.to_thread.run_sync(until, lab.notices)
        assert "one more notice follows" in found[0]["text"].lower()
        lab.local.is_down = True
        lab.local.answers.set()
        assert await lab.wait(MINUTE, 30) == []
        calls = len(lab.local.calls)
        lab.command_ends(hears_more=False)
        assert (kinds(await lab.wait(0)), len(lab.local.calls)) == (["job"], calls)
    lab.local.is_down = False
    lab.local.finish(left, 1)
    async with lab.running():
        assert [(each["kind"], each["outcome"]) for each in await lab.wait(HOUR, 30)] == [("job_summary", "failed")]
        assert lab.table.searches() == {}


async def test_a_search_that_nothing_called_for_ends_in_silence(lab, mock_clock):
    async with lab.running():
        with lab.local.outage():
            lab.command_ends(expect_s=10)
            assert kinds(await lab.wait(MINUTE)) == ["job"]
            assert await lab.night.wait(2 * HOUR, 50) == []
            lab.night.slept_s += table_module.SEARCH_S
            lab.table.expire(0)
        assert (await lab.wait(MINUTE, 30), lab.table.searches()) == ([], {})


async def test_a_cluster_gets_at_most_one_login_a_minute_and_none_without_a_job(lab, mock_clock):
    async with lab.running():
        await lab.wait(MINUTE, 30)
        lab.command_ends("42\n")
        assert [each["detail"] for each in await lab.wait(10 * MINUTE, 30)] == [""]
        assert lab.hpc.calls == []
        ids, notices = [lab.hpc.new() for _ in range(5)], []
        for job_id, line in zip(ids, ["submitted {}\n"] * 4 + ["{}\n"], strict=True):
            lab.command_ends(line.format(job_id), may_submit=True)
            notices += await lab.wait(10)
        assert notices[0]["detail"] == "it left 1 batch job unfinished: fake:101@hpc"
        assert notices[1]["detail"] == "it only submitted batch job 102, if its output is right"
        assert [notice["summary_follows"] for notice in notices] == [True] * 5
        assert await lab.wait(3 * MINUTE, 10) == []
        for job_id in ids:
            lab.hpc.finish(job_id)
        assert kinds(await lab.wait(MINUTE, 10)) == ["job_summary"] * 5
        calls = len(lab.hpc.calls)
        await lab.wait(HOUR, 60)
        assert len(lab.hpc.calls) == calls
        assert min(later - earlier for earlier, later in pairwise(lab.hpc.calls)) >= 60


async def test_a_long_command_that_waited_for_its_remote_job_waits_for_the_next_round(lab, mock_clock):
    async with lab.running():
        lab.track("fake@hpc", lab.hpc.jobs[lab.hpc.new()])
        await lab.wait(70, 10)
        lab.hpc.finish(done := lab.hpc.new())
        lab.command_ends(f"submitted {done}\n", ran_s=600)
        assert [(each["kind"], each["detail"]) for each in await lab.wait(5 * MINUTE)] == [("job", "")]


async def test_a_promised_summary_comes_although_no_cluster_has_the_job(lab, mock_clock):
    async with lab.running():
        lab.command_ends("submitted 9\n")
        own, summary = await lab.wait(2 * MINUTE)
        assert (own["summary_follows"], summary["outcome"]) == (True, "unknown")
        assert "only submitted batch job 9" in summary["text"]


async def test_a_remote_submission_without_an_id_is_never_a_plain_success(lab, mock_clock):
    async with lab.running():
        lab.command_ends("done\n", may_submit=True)
        (own,) = await lab.wait(2 * MINUTE, 30)
        assert (own["detail"].endswith("no job is followed"), lab.hpc.calls) == (True, [])
        lab.hpc.finish(done := lab.hpc.new())
        lab.command_ends(f"submitted {done}\n22\n", may_submit=True)
        assert [each["detail"] for each in await lab.wait(2 * MINUTE, 30)] == [""]


async def test_a_cluster_that_is_down_does_not_hold_up_the_summary_of_jobs_on_another(lab, mock_clock):
    other = lab.local.clusters["other"] = Surveyor(60, 200)
    other.is_down = True
    async with lab.running():
        lab.command_ends(f"round 1\nfit: {(job_id := lab.hpc.new())}\ndone\n", may_submit=True)
        assert kinds(await lab.wait(2 * MINUTE, 30)) == ["job"]
        lab.hpc.finish(job_id, 3)
        (summary,) = await lab.wait(2 * MINUTE, 30)
        assert (summary["failed"], "No answer has come from other;" in summary["text"]) == (1, True)


async def test_a_terminal_is_told_how_to_follow_a_job_that_no_cluster_was_asked_about(lab, mock_clock):
    async with lab.running():
        lab.command_ends(f"submitted {lab.hpc.new()}\n", hears_more=False)
        (own,) = await lab.wait(2 * MINUTE)
        assert "No notice follows for that; to get one: sotbus track fake:101@hpc\n" in own["text"]


@pytest.mark.parametrize("confirmed_after_s", [5, 70])
async def test_a_time_for_a_submitted_job_replaces_that_of_its_command(lab, mock_clock, confirmed_after_s):
    async with lab.running():
        lab.command_ends(f"submitted {(job_id := lab.hpc.new())}\n", expect_s=100)
        await lab.wait(confirmed_after_s)
        lab.track("fake@hpc", JobStatus(job_id), expect_s=HOUR)
        assert await lab.wait(10 * MINUTE, 30) == []
        lab.hpc.finish(job_id)
        assert len(await lab.wait(2 * HOUR, 60)) == 1


async def test_single_lookups_on_a_cluster_are_limited(lab, mock_clock):
    async with lab.running():
        found = [await lab.jobs.scheduled.find("fake@hpc", lab.hpc.new(), float("inf")) for _ in range(5)]
        assert ([status.state for status in found], len(lab.hpc.calls)) == (["RUNNING"] * 3 + [""] * 2, 3)


async def test_a_cluster_that_needs_a_login_is_reported_after_a_minute(lab, mock_clock):
    async with lab.running():
        lab.hpc.error = DialError("Permission denied", hint="run 'ssh-add'", retry_s=2100)
        with pytest.raises(Unavailable) as refused:
            await lab.jobs.scheduled.find("fake@hpc", "1", float("inf"))
        assert refused.value.hint == "run 'ssh-add'. Then run 'sotbus node restart'"
        assert await lab.night.wait(10 * MINUTE) == []
        lab.command_ends(f"submitted {lab.hpc.new()}\n")
        await lab.wait(5)
        assert await lab.night.wait(2 * MINUTE) == [("the cluster hpc", "cluster-login")]
        assert "run 'ssh-add'" in lab.night.reports()[-1][0]


@pytest.mark.never_rerun
async def test_a_late_job_gets_one_notice_with_its_current_state_for_each_time(lab, mock_clock):
    async with lab.running():
        job_id = lab.local.new(state="PENDING")
        job = lab.track("fake", lab.local.jobs[job_id], expect_s=200)
        assert await lab.wait(195) == []
        lab.local.change(job_id, detail="reason: Priority")
        (late,) = await lab.wait(7)
        assert late["text"].startswith(f'Job {job.id} "train" (fake:1) is still pending after 3m 2')
        assert (late["kind"], late["detail"], await lab.wait(HOUR, 30)) == ("job_late", "reason: Priority", [])
        assert lab.track("fake", JobStatus(job_id), expect_s=10).id == job.id
    async with lab.running():
        (again,) = await lab.wait(HOUR, 30)
        origin = {"kind": "service", "id": "sotbus", "node": "u.vm"}
        notices = [StoredMessage.of_fields({"origin": origin, "notice": each}) for each in (late, again)]
        assert [passes_pause(notice, PauseReason.SPENT) for notice in notices] == [True, False]
        lab.local.finish(job_id)
        assert kinds(await lab.wait(MINUTE, 30)) == ["job"]
        with pytest.raises(BadRequest, match="already ended"):
            lab.table.expect(job.id, 10)


async def test_a_job_that_ended_while_the_machine_slept_is_not_called_late(lab, mock_clock):
    async with lab.running():
        ended, hung = (lab.track("fake@hpc", lab.hpc.jobs[lab.hpc.new()], expect_s=HOUR) for _ in range(2))
        await lab.wait(70, 10)
        lab.hpc.finish(ended.status.id)
        lab.night.slept_s += 8 * HOUR
        found = [(each["job"], each["kind"]) for each in await lab.wait(70)]
        assert found == [(ended.id, "job"), (hung.id, "job_late")]


async def test_the_time_of_a_command_covers_the_jobs_that_it_left(lab, mock_clock):
    lab.local.new(SESSION, state="PENDING", detail="reason: Resources")
    async with lab.running():
        lab.command_ends(expect_s=100)
        _, late = await lab.wait(101)
        assert "have not all been seen to end after 1m 4" in late["text"]
        assert '- fake:1 "job" is pending; reason: Resources' in late["text"]


async def test_jobs_beyond_the_limit_are_named_as_not_followed(lab, mock_clock, monkeypatch):
    monkeypatch.setattr(table_module, "MAX_JOBS", 3)
    for _ in range(3):
        lab.local.new(SESSION)
    async with lab.running():
        command = lab.command_ends()
        (own,) = await lab.wait(0)
        assert "No notice follows for fake:3;" in own["text"]
        lab.table.forget(command.id)
        assert (lab.table.unfinished(), lab.table.page(0, -1)) == ([], [])


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("fake:7", ("fake", "7")),
        ("fake:7@me@hpc", ("fake@me@hpc", "7")),
        ("pbs:7.server@host", ("pbs", "7.server@host")),
        ("fake:7@other", "not a configured cluster .configured: me@hpc"),
        ("slurm:7@hpc", "not a configured cluster"),
        ("fake:7@", "not a configured cluster"),
        ("fake:@me@hpc", "does not name a job"),
        ("fake@me@hpc:7", "does not name a job"),
        ("7", "does not name a job"),
    ],
)
def test_only_a_configured_cluster_can_be_named(name, expected):
    fake = FakeScheduler()
    fake.clusters = {"me@hpc": FakeScheduler()}
    schedulers = source.by_kind(GuardedScheduler("test", each) for each in (fake, FakeScheduler("pbs")))
    if isinstance(expected, tuple):
        assert (source.split(name, schedulers), source.join(*expected)) == (expected, name)
    else:
        with pytest.raises(BadRequest, match=expected):
            source.split(name, schedulers)


async def test_a_submission_that_its_cluster_has_yet_to_confirm_counts_as_a_job_of_its_agent(lab, mock_clock):
    async with lab.running():
        with lab.hpc.outage():
            command = lab.command_ends(f"submitted {lab.hpc.new()}\n")
            assert kinds(await lab.wait(5)) == ["job"]
            lab.agent.kill()
            assert await lab.night.wait(3 * MINUTE) == [("api", "died")]
            assert [job.id for job in lab.table.outstanding()] == [command.id]
        await lab.wait(2 * MINUTE, 30)
        assert [job.parent for job in lab.table.outstanding()] == [command.id]


async def test_the_time_of_a_local_job_stands_still_while_the_machine_sleeps(lab, mock_clock):
    async with lab.running():
        process, status = lab.jobs.local.find_process(str(os.getpid()))
        lab.track(JobKind.PID, status, process=process, expect_s=10 * MINUTE)
        await lab.wait(5 * MINUTE, 30)
        lab.night.slept_s += 8 * HOUR
        assert await lab.wait(MINUTE, 30) == []
    async with lab.running():
        assert await lab.wait(3 * MINUTE, 30) == []
        assert kinds(await lab.wait(MINUTE, 30)) == ["job_late"]


@pytest.mark.parametrize(("offline_s", "late"), [(MINUTE, []), (5 * MINUTE, ["has not been seen to end"])])
async def test_a_laptop_that_wakes_without_a_network_does_not_say_that_a_job_still_runs(
    lab, mock_clock, offline_s, late
):
    async with lab.running():
        job = lab.track("fake@hpc", lab.hpc.jobs[lab.hpc.new()], expect_s=HOUR)
        await lab.wait(70, 10)
        lab.hpc.finish(job.status.id)
        lab.night.slept_s += 8 * HOUR
        with lab.hpc.outage():
            notices = await lab.wait(offline_s, 10)
        assert [re.search(r"\) (.*) after", each["text"])[1] for each in notices] == late
        assert kinds(await lab.wait(5 * MINUTE, 10)) == ["job"]
