"""Jobs in ``sotbus top``, ``doctor`` and ``prune``."""

import json
import os
import sqlite3
import time
from contextlib import closing
from types import SimpleNamespace

import pytest
from support.agent_world import conversation
from support.jobs import listed, only_notice, until_notice
from support.world import until

from sotbus.admin.doctor.checks import jobs as job_checks
from sotbus.cli.screen import tables
from sotbus.core.send.counters import Counters
from sotbus.errors import Refused
from sotbus.node.handlers.overview import Events
from sotbus.protocols import JobStatus
from sotbus.supervision.jobs.job import TrackedJob
from sotbus.supervision.overview_jobs import JobsBySession
from sotbus.wire.message import stamp
from sotbus.wire.results import Job, SessionRow

MONTH_S = 30 * 86_400


def overview(box):
    return json.loads(box.command("top", "--json").stdout)


def row(desk, **wanted):
    (found,) = until(lambda: [one for one in overview(desk.nodes)["sessions"] if wanted.items() <= one.items()])
    return found


def diagnosis(desk):
    checks = json.loads(desk.nodes.command("doctor", "--json").stdout)
    return next(check for check in checks if check["name"] == "jobs")


def change_store(desk, sql):
    """Stop the node, and change its store."""
    desk.node.end()
    with closing(sqlite3.connect(desk.nodes.base / "state/sotbus/node.db")) as database, database:
        database.execute(sql)


@pytest.mark.slow
def test_top_shows_jobs_through_clear_and_while_parked(desk, gated):
    agent = desk.claude(conversation(1))
    own, told = gated(agent, "--name", "[bold]\x1b[2J"), gated(agent, "--name", "eval", "--to", "@sender")
    agent.clear(conversation(2))
    found = row(desk, id=conversation(2), state="idle", job_count=2, awaited_count=1)
    assert [(job["id"], job["awaited"]) for job in found["jobs"]] == [(own.id, True), (told.id, False)]
    assert [job["name"] for job in row(desk, handle="sender", awaited_count=1)["jobs"]] == ["eval"]
    assert conversation(1) not in [one.get("id") for one in overview(desk.nodes)["sessions"]]
    assert f"waiting for 1 job: #{own.id} [bold]\\x1b[2J (" in desk.nodes.command("top", "--once").stdout
    agent.exit()
    assert "why" not in row(desk, id=conversation(2), state="parked", job_count=2)
    own.finish()
    row(desk, id=conversation(2), state="parked", unread=1, job_count=1, awaited_count=0)
    told.finish()
    assert "jobs" not in row(desk, handle="sender", unread=1)


@pytest.mark.parametrize(
    ("state", "line"),
    [
        (
            "idle",
            "waiting for 999 jobs: #2 b (PENDING 2m), #3 b (PENDING 2m), #4 b (PENDING 2m) and 996 more; ",
        ),
        ("working", "1000 jobs: #2 b (PENDING 2m), #3 b (PENDING 2m), #4 b (PENDING 2m) and 997 more"),
    ],
)
def test_a_row_names_three_of_a_thousand_jobs(state, line):
    status, started, asked = JobStatus("7", "PENDING"), time.time() - 125, []
    jobs = [
        TrackedJob(n, "fake", "b", "old", "", "old" if n > 1 else "", None, status, started) for n in range(1, 1001)
    ]
    session = SessionRow(kind="instance", address="new@vm", box="vm", state=state, id="new")
    JobsBySession(jobs, lambda name: asked.append(name) or "new").add_to(session, "vm")
    lines = tables.Table([session], 80).lines(session)
    assert lines[1].text.startswith(f"  └ {line}")
    assert (len(lines), asked) == (tables.Table.height(session), ["old"])
    assert tables.in_order([session], "jobs pending") == [session]


@pytest.mark.never_rerun
@pytest.mark.slow
def test_retries_of_a_notice_are_reported_once(federation, gated):
    here, there = federation.site("bob.laptop"), federation.site("bob.gpu")
    federation.star(here, there)
    federation.start()
    near = here.agent("near")
    there.agent("far")
    job = gated(near, "--to", "far@bob.gpu")
    there.process.end()
    here.until_links(up=False)
    job.finish()
    until(lambda: listed(near)[job.id].get("notice_detail"))
    until(lambda: here.state()["filings"].get("unavailable", 0) > 1)
    assert [event["count"] for event in overview(here)["events"] if "far@" in event["subject"]] == [1]


def test_a_retry_that_cannot_be_filed_is_not_logged_again():
    logged, events, error = [], Events(), Refused("disk full", "file_failed")
    counters = Counters(lambda event, **_: logged.append(event))
    for has_failed in (False, True, True):
        sender, hop = SimpleNamespace(label="sotbus", is_remote=False), SimpleNamespace(offer=False, peer="")
        new = SimpleNamespace(to="@far", sender=sender, hop=hop, has_failed=has_failed)
        counters.failed(new, error)
        events.failed(new, error)
    assert (logged, [event.count for event in events.recent()]) == (["filing failed"], [1])


@pytest.mark.slow
def test_doctor_reports_stuck_notices_and_a_missing_scheduler_until_they_are_dismissed(desk, gated):
    parked, gone = desk.claude(conversation(1)), desk.agent("pi", "other")
    gone.join("gone")
    unread, lost, waiting, batch = gated(parked), gated(gone), gated(desk.sender), gated(desk.sender)
    parked.exit()
    gone.end()
    for job, state in ((unread, "unread"), (lost, "undelivered"), (waiting, "unread")):
        job.finish()
        until_notice(desk.sender, job.id, state)
    found = diagnosis(desk)
    assert (found["status"], found["text"].count("the notice of"), "forget ID" in found["remedy"]) == ("ok", 1, True)
    assert found["text"].startswith(f"the notice of job {lost.id} ")
    change_store(desk, "UPDATE jobs SET ended = max(0, ended - 600), kind = iif(ended, kind, 'pbs')")
    assert diagnosis(desk)["text"] == "the end of 1 job is not reported while no node runs"
    desk.serve()
    found = diagnosis(desk)
    assert (found["status"], "has not loaded a plugin for pbs" in found["text"]) == ("fault", True)
    assert "sotbus setup" in found["remedy"]
    assert "resume that session" in found["remedy"]
    assert [f"job {job.id} " in found["text"] for job in (unread, lost, waiting, batch)] == [True, True, False, True]
    assert desk.sender.run("jobs", "forget", *(str(job.id) for job in (unread, lost, batch)))[0] == 0
    found = diagnosis(desk)
    assert (found["status"], found["text"], bool(found["remedy"])) == ("ok", "0 unfinished jobs", False)


def test_doctor_reports_a_pending_notice_after_ten_minutes_and_failing_queries_at_once():
    pending = Job(id=1, name="a", outcome="failed", ended=stamp(1000), notice="pending", notice_detail="link\ndown")
    assert not job_checks.judge([pending], 1599).remedy
    found = job_checks.judge([pending], 1600)
    assert (found.status, found.text) == ("ok", 'the notice of job 1 "a" still cannot be sent: link\\x0adown')
    failing = [Job(id=number, name="b", trouble="queries have failed", trouble_hint="start it") for number in range(99)]
    found = job_checks.judge(failing, 0)
    assert (found.status, found.remedy.partition(";")[0]) == ("fault", "start it")
    assert found.text.endswith("and 94 more cannot be followed: queries have failed")


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize("has_node", [True, False])
def test_prune_removes_only_the_logs_that_nobody_needs(desk, gated, has_node):
    def prune(*options):
        done = desk.nodes.command("prune", "--ended", "--json", *options)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)["counts"].get("job logs", 0), done.stderr

    def logs():
        return {int(path.stem) for path in folder.glob("*.log")}

    read, recent, unread, running, forgotten = jobs = [gated(desk.sender) for _ in range(5)]
    for job in (read, recent):
        job.finish()
        only_notice(desk.sender, job.id)
    unread.finish()
    until_notice(desk.sender, unread.id, "unread")
    for job in (read, recent, unread):
        job.until_supervisor_exits()
    assert desk.sender.run("jobs", "forget", str(forgotten.id))[0] == 0
    change_store(desk, f"UPDATE jobs SET ended = ended - {MONTH_S} WHERE id IN ({read.id}, {unread.id})")
    if has_node:
        desk.serve()
    folder = read.log.parent
    (folder / f"{forgotten.id}.json").unlink(missing_ok=True)  # as the node does; only the lock protects this log now
    for name in ("90.log", "90.json.new", "notes.log.txt", f"{forgotten.id}.json.new"):
        (folder / name).touch()
    waiting = set() if has_node else {91}  # a node would remove this status file
    for number in waiting:
        (folder / f"{number}.log").touch()
        (folder / f"{number}.json").touch()
    for path in folder.iterdir():
        os.utime(path, (time.time() - MONTH_S,) * 2)
    kept = {recent.id, running.id, forgotten.id, *waiting}
    count, note = prune()
    assert (count, "unread notices: 1" in note, len(logs())) == (2, True, len(jobs) + 1 + len(waiting))
    assert (prune("--yes")[0], logs()) == (2, {*kept, unread.id})
    assert (prune("--yes", "--unread"), logs()) == ((1, ""), kept)
    assert [path.name for path in folder.glob("*.new")] == [f"{forgotten.id}.json.new"]
    assert (folder / "bell").is_fifo()
    assert (folder / "notes.log.txt").exists()
