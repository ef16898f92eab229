"""The node's job table, scheduler queries and notices, in this process."""

import os
import time
from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
from support.address_node import AddressNode
from support.agents import U, V
from support.world import WAIT_S

from sotbus.bus.jobs.folder import JobFolder
from sotbus.client.session.budget import passes_pause
from sotbus.client.session.states import PauseReason
from sotbus.comm import Box
from sotbus.errors import BadRequest
from sotbus.folder.mailbox.reader import advance, look_at, read_marks
from sotbus.plugin.guards import GuardedScheduler
from sotbus.protocols import JobOutcome, JobStatus
from sotbus.state.sessions.successors import Successors
from sotbus.state.store.database import StoreError
from sotbus.supervision import notices as notices_module
from sotbus.supervision.jobs import wording
from sotbus.supervision.jobs.job import TrackedJob
from sotbus.supervision.jobs.scheduled import ScheduledJobs
from sotbus.supervision.jobs.table import MAX_JOBS, JobTable
from sotbus.supervision.notices import Notices
from sotbus.testing import FakeScheduler
from sotbus.wire.notices import NoticeKind
from sotbus.wire.operations import FileRequest
from sotbus.wire.stored_message import StoredMessage

pytestmark = pytest.mark.quick


@pytest.fixture
def node(tmp_path):
    made = AddressNode(str(tmp_path / "state"), Box.here(os.environ), max_unread=10_000)
    made.successors = Successors(made.instances, made.store)
    made.notices = Notices(made.store, made.receipts, made.successors, 1 << 18)
    made.jobs = JobTable(made.store, made.notices, JobFolder(made.state))
    made.jobs.load()
    made.register(U)
    yield made
    made.close()


def job_for(status, recipient=U):
    return TrackedJob(0, "fake", "", U, "lead", recipient, None, status, time.time())


def ended(node, *statuses, recipient=U):
    jobs = [node.jobs.add(job_for(status, recipient)) for status in statuses]
    node.jobs.update((job.id, replace(job.status, outcome=JobOutcome.FAILED)) for job in jobs)
    return [node.jobs.get(job.id) for job in jobs]


def send_notices(node, jobs):
    """Run the sender of notices until none of these jobs' is pending, and return them."""

    async def work(pipeline):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.notices.run, pipeline)
            while node.store.read("SELECT 1 FROM notices WHERE state = 'pending' LIMIT 1"):
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    node.run(work)
    return list(node.notices.find([job.notice for job in jobs]).values())


async def test_one_query_covers_all_jobs_and_a_failed_query_is_not_an_end(node):
    scheduler, warnings, asked = FakeScheduler(), [], []
    query = scheduler.query
    scheduler.query = lambda jobs: asked.append(clock.current_time()) or query(jobs)
    log = SimpleNamespace(warning=lambda event, **_: warnings.append(event))
    scheduled = ScheduledJobs(node.jobs, [GuardedScheduler("test", scheduler)], lambda: None, log)
    clock = trio.lowlevel.current_clock()
    first, second = (node.jobs.add(job_for(scheduler.find(scheduler.submit()))) for _ in range(2))
    scheduler.interval_s = 0.05

    async def queries(count):
        wanted = len(asked) + count
        while len(asked) < wanted:
            await trio.sleep(0.01)

    async with trio.open_nursery() as nursery:
        scheduler.finish(first.status.id, 3)
        with scheduler.outage():
            nursery.start_soon(scheduled.run)
            await queries(3)
            assert (len(node.jobs.unfinished()), warnings) == (2, ["scheduler query failed"])
            assert "is down" in scheduled.trouble("fake")
        await queries(3)
        nursery.cancel_scope.cancel()
    assert (node.jobs.unfinished(), scheduled.trouble("fake")) == ([second], "")
    assert node.jobs.get(first.id).status.exit_status == 3
    assert (scheduler.queries[0], scheduler.queries[-1]) == (["1", "2"], ["2"])
    assert all(later - earlier >= scheduler.interval_s for earlier, later in pairwise(asked))
    assert "not loaded" in scheduled.trouble("removed")


def test_schedulers_memo_survives_a_restart(node):
    job = node.jobs.add(job_for(JobStatus("7")))
    node.jobs.update([(job.id, JobStatus("7", "RUNNING", memo="tasks 1-3 failed"))])
    restarted = JobTable(node.store, node.notices, JobFolder(node.state))
    restarted.load()
    assert [job.status for job in restarted.unfinished()] == [JobStatus("7", "RUNNING", memo="tasks 1-3 failed")]


def test_an_end_that_cannot_be_stored_is_shown_is_not_late_and_outlasts_the_schedulers_memory(node):
    job = node.jobs.add(replace(job_for(JobStatus("7")), due=1.0))
    node.store._writer.execute("PRAGMA query_only = 1")
    with pytest.raises(StoreError):
        node.jobs.update([(job.id, JobStatus("7", outcome=JobOutcome.FAILED))])
    assert (node.jobs.as_known(job).status.outcome, node.jobs.expected()) == (JobOutcome.FAILED, [])
    node.store._writer.execute("PRAGMA query_only = 0")
    node.jobs.update([(job.id, JobStatus("7", outcome=JobOutcome.UNKNOWN))])
    assert (node.jobs.get(job.id).status.outcome, node.jobs.unsaved) == (JobOutcome.FAILED, {})


@pytest.mark.never_rerun
def test_job_ends_only_once(node):
    (job,) = ended(node, JobStatus("7"))
    node.jobs.update([(job.id, JobStatus("7", outcome=JobOutcome.SUCCEEDED))])
    send_notices(node, [job])
    assert [line["sotbus"]["notice"]["outcome"] for line in node.mail("instance", U)] == ["failed"]


def test_a_job_passes_a_budget_pause_only_if_its_owner_has_waited_three_minutes_for_it(node):
    cases = [  # the owner, the seconds since 'run' or 'track', and the run time that the scheduler reports
        (U, 180, 180.0),
        (U, 3600, 1.0),  # it was queued
        (U, 3600, None),
        (U, 100, 100.0),
        (U, 0, 3600.0),  # tracking an old job again and again is a loop too
        (V, 3600, 3600.0),
    ]
    jobs = [
        node.jobs.add(replace(job_for(JobStatus(str(n), duration_s=ran_s)), owner=owner, started=time.time() - age_s))
        for n, (owner, age_s, ran_s) in enumerate(cases)
    ]
    node.jobs.update((job.id, replace(job.status, outcome=JobOutcome.FAILED)) for job in jobs)
    send_notices(node, [node.jobs.get(job.id) for job in jobs])
    mail = [line["sotbus"] for line in node.mail("instance", U)]
    assert [fields["notice"]["own"] for fields in mail] == [True] * 5 + [False]
    stored = [StoredMessage.of_fields(fields) for fields in mail]
    assert [passes_pause(each, PauseReason.SPENT) for each in stored] == [True] * 3 + [False] * 3
    assert not any(passes_pause(each, PauseReason.MANUAL) for each in stored)
    assert not any(passes_pause(each.with_fields({"via": "hub"}), PauseReason.SPENT) for each in stored)


def test_notices_are_not_rate_limited_and_keep_their_order(node, monkeypatch):
    monkeypatch.setattr("sotbus.core.send.admission.Rates.take", lambda *_: pytest.fail("counted"))
    send_notices(node, ended(node, *(JobStatus(str(number)) for number in range(20))))
    assert [line["sotbus"]["notice"]["job"] for line in node.mail("instance", U)] == list(range(1, 21))


def test_notice_follows_a_clear_that_the_node_learns_of_while_sending_it(node):
    (job,) = ended(node, JobStatus("7"))
    node.instances.park(node.instances.sessions[U][0])
    node.register(V)
    node.successors.note([U, V], time.time())

    async def work(pipeline):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.notices.run, pipeline)
            with trio.fail_after(WAIT_S):
                while not node.mail("instance", V):
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    node.run(work)
    assert [line["sotbus"]["notice"]["job"] for line in node.mail("instance", V)] == [job.id]


def test_notice_of_a_failed_turn_stays_with_its_conversation_and_can_be_withdrawn(node):
    fields = {"kind": NoticeKind.TURN_FAILED}
    number = node.store.change(lambda database: node.notices.add(database, U, "go on", fields))
    send_notices(node, [])
    node.instances.park(node.instances.sessions[U][0])
    node.register(V)
    node.successors.note([U, V], time.time())
    send_notices(node, ended(node, JobStatus("7")))
    assert [line["sotbus"]["notice"]["kind"] for line in node.mail("instance", V)] == ["job"]
    folder = node.receipts.index.clients["instance"].folder
    assert not read_marks(folder, U)
    node.notices.withdraw(number)
    assert (len(read_marks(folder, U)), node.notices.find([number])) == (1, {})


def test_notice_is_given_up_after_a_week(node, monkeypatch):
    monkeypatch.setattr(notices_module, "GIVE_UP_S", 0)
    (notice,) = send_notices(node, ended(node, JobStatus("7"), recipient=V))
    assert (notice.state, "unknown session" in notice.why) == ("undelivered", True)


def test_notice_that_another_node_may_have_filed_long_ago_is_not_sent_again(node):
    (job,) = ended(node, JobStatus("7"), recipient="far@u.gpu")
    message_id = node.notices.find([job.notice])[job.notice].message_id
    columns = "message_id, sender, target, text_hash, kind, mailbox, address, waits, name, node, at"
    values = (message_id, "sotbus", "far@u.gpu", b"", "remote", "far", "far@u.gpu", "", "", "u.gpu", 0)
    node.store.commit(f"INSERT INTO sends ({columns}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values)
    (notice,) = send_notices(node, [job])
    assert (notice.state, "never confirmed" in notice.why) == ("undelivered", True)


def test_only_old_and_surplus_ended_jobs_expire(node, monkeypatch):
    monkeypatch.setattr("sotbus.supervision.jobs.table.MAX_JOBS", 2)
    running = node.jobs.add(job_for(JobStatus("0")))
    *_, kept, last = (ended(node, JobStatus(str(number)))[0] for number in (1, 2, 3))
    node.jobs.expire(0)
    assert node.jobs.page(0, MAX_JOBS) == [running, kept, last]
    node.jobs.expire(time.time() + 1)
    assert node.jobs.page(0, MAX_JOBS) == [running]


def test_a_short_list_has_the_latest_jobs_and_those_that_still_matter(node):
    running = node.jobs.add(job_for(JobStatus("0")))
    (awaited,) = ended(node, JobStatus("1"))
    *_, kept, last = (ended(node, JobStatus(str(number)), recipient="")[0] for number in range(2, 7))
    assert node.jobs.page(0, MAX_JOBS, latest=2) == [running, awaited, kept, last]
    assert node.jobs.page(awaited.id, 1, latest=2) == [kept]


def test_notices_that_have_been_read_are_recorded_in_one_commit(node):
    jobs = ended(node, *(JobStatus(str(number)) for number in range(5)))
    assert {notice.state for notice in send_notices(node, jobs)} == {"unread"}
    client = node.receipts.index.clients["instance"]
    advance(client, U, look_at(client, U, print))
    before = node.store.statistics().commits
    assert {notice.state for notice in node.notices.find([job.notice for job in jobs]).values()} == {"read"}
    assert node.store.statistics().commits == before + 1


def test_newest_successor_wins_whatever_the_order_of_the_records(node):
    older, newer = (f"{digit * 8}{V[8:]}" for digit in "12")
    for instance in (older, newer):
        node.register(instance)
    node.instances.park(node.instances.sessions[U][0])
    node.successors.note([U, newer], 20.0)
    node.successors.note([U, older], 10.0)
    restarted = Successors(node.instances, node.store)
    restarted.load()
    assert restarted.current(U) == newer
    node.register(U)
    assert restarted.current(U) == U


def test_closed_fork_that_succeeds_its_own_conversation_stands_for_that_conversation(node):
    fork = node.register(U, pid=os.getppid())
    assert fork.instance.fork == 2
    node.successors.note([U, str(fork.instance)], time.time())
    for session in node.instances.sessions[U]:
        node.instances.park(session)
    assert node.successors.current(U) == node.successors.current(str(fork.instance)) == U


@pytest.mark.parametrize("output", ["x" * 20_000, "\0" * 20_000, "line\n" * 5_000, ("y" * 390 + "\n") * 50])
def test_output_in_a_notice_is_bounded(output):
    text, _ = wording.ended(job_for(JobStatus("7", outcome=JobOutcome.FAILED)), output + "the error")
    assert len(text) < 2300
    assert text.count("\n| ") <= 20
    assert text.endswith("the error")


def test_only_a_node_can_mark_a_message_as_a_notice():
    def read(origin_id, notice):
        origin = {"kind": "service", "id": origin_id, "node": "u.gpu"}
        return FileRequest.read({"from": "a", "to": "b", "text": "t", "sotbus": {"origin": origin, "notice": notice}})

    assert read("sotbus", {"kind": "job"}).attested_by("u.gpu").more["notice"] == {"kind": "job"}
    assert not read("sotbus", {"kind": "job"}).attested_by(None).more
    assert "notice" not in read("guard", {"kind": "job"}).more
    for invalid in ("job", {}, {"kind": "job", "inner": {}}, {"kind": "x" * 20_000}):
        with pytest.raises(BadRequest):
            read("sotbus", invalid)
