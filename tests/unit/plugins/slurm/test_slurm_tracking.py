"""The ``slurm`` plugin with scripted programs, for what the test cluster lacks: accounting, rare states, reused IDs.

The rows of ``squeue`` are modelled on the output of Slurm 22.05 and 24.11. Those of ``sacct`` were recorded from Slurm
22.05 with slurmdbd. The IDs 15 and 16 were issued twice, after their first jobs had been backdated by 90 days.
"""

import json
import os
import subprocess
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from sotbus_slurm import programs, tracking
from sotbus_slurm.ids import format_tasks, parse_tasks
from sotbus_slurm.records import ACCOUNTING_FIELDS
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings

from sotbus.api import BadRequest, DialError, JobOutcome, JobStatus, SotbusError, Submitter

T = 1_800_000_000
DAY = 86_400

SUCCEEDED, FAILED, CANCELLED, UNKNOWN = JobOutcome

DISABLED = "Slurm accounting storage is disabled\n"
DOWN = "sacct: error: Problem talking to the database: Connection refused\n"
RECORDING = Path(__file__).with_name("sacct-22.05.txt").read_text()

UNDER_WAY = """\
51|40_1|RUNNING|0:0|1798374346|1798374346|Unknown|00:00:10|47001|gpu1|midcancel|
40|40_[2-5%1]|PENDING|0:0|1798374346|Unknown|Unknown|00:00:00|47001|None assigned|midcancel|
"""
"""The array 40 just after its task 3 was cancelled. Seconds later, the list of pending tasks was ``2,4-5%1``."""


def queued(state="RUNNING", tasks="N/A", **fields):
    """A row of squeue for job 7."""
    return {
        "JobID": 7,
        "ArrayJobID": 7,
        "ArrayTaskID": tasks,
        "HetJobID": "N/A",
        "HetJobOffset": "N/A",
        "State": state,
        "exit_code": 0,
        "SubmitTime": T,
        "StartTime": T + 5,
        "EndTime": T + 65,
        "TimeUsed": "1:00",
        "UserID": 1000,
        "UserName": "ann",
        "NodeList": "gpu1",
        "Name": "train",
        "RestartCnt": 0,
        "Reason": "None",
        "BatchFlag": 1,
        "WorkDir": "/w",
        "STDOUT": "/w/slurm-7.out",
        "STDERR": "",
        "BatchHost": "gpu1",
        "AllocNodes": "login1",
        "AllocSID": 500,
        "Dependency": "(null)",
        "Partition": "all",
        "Account": "(null)",
        "QOS": "(null)",
        "PriorityLong": 4294901759,
        **fields,
    }


def accounted(job, recording=RECORDING):
    """The recorded rows of sacct for a job's number."""
    rows = [dict(zip(ACCOUNTING_FIELDS, line.split("|")[:-1], strict=True)) for line in recording.splitlines()]
    return [row for row in rows if row["JobID"].replace("+", "_").partition("_")[0] == str(job)]


def queued_as(job, state="PENDING", tasks="N/A", **fields):
    """A row of squeue for the first recorded job with this number."""
    first = accounted(job)[0]
    identity = {"JobID": job, "ArrayJobID": job, "SubmitTime": first["Submit"], "UserID": first["UID"]}
    return queued(state, tasks, **{**identity, "StartTime": "N/A", **fields})


class ScriptedSlurm:
    """The plugin, with programs that print the rows in ``squeue`` and ``sacct``. A text there is an error instead."""

    def __init__(self):
        self.squeue, self.sacct, self.now, self.calls = [], DISABLED, T + 10, []
        self.version = "slurm-wlm 22.05.8\n"
        self.far, self.uid = {}, 1000
        self.plugin = SlurmScheduler(SlurmSettings(programs="/bin", clusters=("hpc",)))

    def run(self, argv, **options):
        self.calls.append(SimpleNamespace(program=argv[0], arguments=argv[1:], **options))
        if "--version" in argv:
            return subprocess.CompletedProcess(argv, 0, self.version.encode(), b"")
        rows = getattr(self, argv[0], [])
        if argv[0] == "scontrol":
            return subprocess.CompletedProcess(argv, 0, b"BootTime = 0\nClusterName             = lab\n", b"")
        if argv[1] == "--clusters=far":
            rows = self.far.get(argv[0], [])
        if isinstance(rows, str):
            return subprocess.CompletedProcess(argv, 1, b"", rows.encode())
        given = dict(word.partition("=")[::2] for word in argv)
        if argv[0] == "squeue":
            fields = [field.split(":0", 1) for field in given["--Format"].split(",")]
        else:
            fields = [(field, given["--delimiter"]) for field in given.get("--format", "").split(",") if field]
        output = "".join("".join(f"{row[field]}{end}" for field, end in fields) + "\n" for row in rows)
        return subprocess.CompletedProcess(argv, 0, output.encode(), b"")

    def update(self, job, *rows):
        self.squeue = rows
        [job] = self.plugin.query([job])
        return job

    def track(self, *rows):
        return self.update(JobStatus("7"), *rows)

    def after_purge(self, job_id, *rows):
        """Track a recorded job with these rows of squeue, and return its status once only accounting has it."""
        self.now = int(rows[0]["SubmitTime"]) + 10
        job = self.update(JobStatus(job_id), *rows)
        self.sacct = accounted(rows[0]["ArrayJobID"])
        return self.update(job)

    def programs_run(self):
        calls, self.calls = self.calls, []
        return [call.program for call in calls]


@pytest.fixture
def slurm(monkeypatch):
    scripted = ScriptedSlurm()
    monkeypatch.setattr(programs.subprocess, "run", scripted.run)
    monkeypatch.setattr(os, "getuid", lambda: scripted.uid)
    monkeypatch.setattr(programs.shutil, "which", os.path.basename)
    monkeypatch.setattr("sotbus_slurm.scheduler.time.time", lambda: scripted.now)
    return scripted


@pytest.mark.parametrize(
    ("state", "code", "reason", "expected"),
    [
        ("FAILED", "768", "NonZeroExitCode", (3, None, "")),
        ("FAILED", "3:0", "NonZeroExitCode", (3, None, "")),
        ("FAILED", "0:9", "RaisedSignal", (None, 9, "")),
        ("FAILED", "1", "JobLaunchFailure", (None, None, "reason: JobLaunchFailure")),
        ("FAILED", "0:53", "RaisedSignal", (None, None, "reason: RaisedSignal")),
        ("OUT_OF_MEMORY", "253", "OutOfMemory", (None, None, "")),
        ("OUT_OF_MEMORY", "0:125", "OutOfMemory", (None, None, "")),
        ("TIMEOUT", "0", "TimeLimit", (None, None, "")),
        ("PREEMPTED", "15", "None", (None, 15, "")),
        ("DEADLINE", "1", "DeadLine", (None, None, "reason: DeadLine")),
        ("BOOT_FAIL", "1", "None", (None, None, "")),
    ],
)
def test_a_failure_has_slurms_state_and_only_a_real_exit_code(slurm, state, code, reason, expected):
    job = slurm.track(queued(state, exit_code=code, Reason=reason))
    assert (job.outcome, job.state, job.duration_s) == (FAILED, state, 60)
    assert (job.exit_status, job.signal, job.detail) == expected


@pytest.mark.parametrize("state", ["COMPLETING", "REQUEUED", "REQUEUE_HOLD", "SPECIAL_EXIT", "SUSPENDED", "NEW_STATE"])
def test_any_other_state_is_followed_until_the_job_is_purged(slurm, state):
    job = slurm.track(queued(state, exit_code=768))
    assert (job.outcome, job.state, job.exit_status) == (None, state, None)
    job = slurm.update(job)
    assert (job.outcome, job.name, job.log) == (UNKNOWN, "train", "/w/slurm-7.out")
    assert state in job.detail


@pytest.mark.parametrize(
    "other",
    [{"SubmitTime": T + DAY}, {"UserID": 1001}, {"SubmitTime": T + DAY, "RestartCnt": 1, "WorkDir": "/other"}],
    ids=str,
)
def test_a_reused_id_is_another_job_and_is_never_cancelled(slurm, other):
    job = slurm.track(queued())
    ended = slurm.update(job, queued(**other))
    assert ended.outcome is UNKNOWN
    assert "another job" in ended.detail
    slurm.plugin.cancel(job)
    assert "scancel" not in slurm.programs_run()


def test_a_requeued_job_is_the_same_job_although_its_submit_time_changes_after_its_restart_count(slurm):
    job = slurm.track(queued("COMPLETING", RestartCnt=1))
    job = slurm.update(job, queued("PENDING", RestartCnt=1, SubmitTime=T + 70, Reason="BeginTime"))
    assert (job.outcome, job.detail) == (None, "requeued once; reason: BeginTime")
    slurm.plugin.cancel(job)
    assert (slurm.calls[-1].program, slurm.calls[-1].arguments) == ("scancel", ["7"])


@pytest.mark.parametrize(
    ("number", "expected"),
    [
        (1, ("TIMEOUT", None, None, 87, "")),
        (3, ("NODE_FAIL", None, None, 40, "")),
        (4, ("COMPLETED", 0, None, 0, "requeued once")),
        (5, ("COMPLETED", 0, None, 2, "")),
        (6, ("FAILED", 3, None, 0, "the exit status may be 131, which sacct shows as 3")),
        (8, ("FAILED", 9, None, 0, "the exit status may be 137, which sacct shows as 9")),
        (9, ("FAILED", None, 9, 0, "")),
        (10, ("FAILED", None, None, 0, "")),
        (11, ("CANCELLED", None, None, 0, "it never started")),
        (12, ("CANCELLED", None, None, 12, "")),
        (14, ("CANCELLED", None, None, 0, "requeued once")),
        (54, ("FAILED", 6, None, 0, "the exit status may be 134, which sacct shows as 6")),
    ],
)
def test_accounting_gives_the_result_of_a_purged_job(slurm, number, expected):
    tracked = slurm.after_purge(str(number), queued_as(number))
    for job in (tracked, slurm.plugin.find(str(number))):
        assert job.outcome
        assert (job.state, job.exit_status, job.signal, job.duration_s, job.detail) == expected
    assert bool(tracked.log) == (tracked.detail != "it never started")


@pytest.mark.parametrize(
    ("number", "tasks", "outcome", "detail"),
    [
        (15, "1-5", FAILED, "5 tasks: 2 FAILED (2-3), 3 COMPLETED"),
        (16, "1-10", CANCELLED, "10 tasks: 10 CANCELLED (1-10)"),
        (19, "0-19%2", CANCELLED, "20 tasks: 18 CANCELLED (2-19), 2 COMPLETED"),
        (21, "1-99:2", CANCELLED, "50 tasks: 50 CANCELLED (1-99:2)"),
        (23, "1-3", SUCCEEDED, "3 tasks: 3 COMPLETED"),
        (40, "1-5%1", CANCELLED, "5 tasks: 1 CANCELLED (3), 4 COMPLETED"),
    ],
)
def test_accounting_gives_the_summary_of_a_purged_array(slurm, number, tasks, outcome, detail):
    job = slurm.after_purge(str(number), queued_as(number, tasks=tasks))
    assert (job.outcome, job.detail) == (outcome, detail)


def test_accounting_is_asked_once_and_only_for_purged_jobs(slurm):
    slurm.uid = 47001
    slurm.squeue = [queued_as(number) for number in (5, 6, 9)]
    jobs = slurm.plugin.query([JobStatus(number) for number in "569"])
    assert slurm.programs_run() == ["squeue"]
    slurm.squeue, slurm.sacct = slurm.squeue[2:], accounted(5) + accounted(6)
    assert [job.outcome for job in slurm.plugin.query(jobs)] == [SUCCEEDED, FAILED, None]
    assert "--user=47001" in slurm.calls[0].arguments
    assert "--jobs=5,6" in slurm.calls[1].arguments
    assert slurm.programs_run().count("sacct") == 1


def test_a_lookup_in_accounting_finds_only_the_latest_job_with_the_id(slurm):
    slurm.sacct = accounted(15)
    assert slurm.plugin.find("15").detail == "2 tasks: 2 COMPLETED"
    assert slurm.plugin.find("29").id == "15_2"
    slurm.sacct = accounted(16)
    assert slurm.plugin.find("16").name == "bobs"
    assert slurm.plugin.find("99") is None


@pytest.mark.parametrize("sacct", [DOWN, [], accounted(40, UNDER_WAY)], ids=["down", "empty", "behind"])
def test_a_database_that_is_down_or_behind_is_awaited_for_a_while(slurm, sacct):
    job = slurm.update(JobStatus("40"), queued_as(40, tasks="1-5%1"))
    slurm.sacct = sacct
    job = slurm.update(job)
    slurm.now += tracking.ACCOUNTING_WAIT_S - 1
    job = slurm.update(job)
    assert job.outcome is None
    assert "accounting" in job.detail
    slurm.now += 1
    assert slurm.update(job).outcome is UNKNOWN
    slurm.sacct = accounted(40)
    assert slurm.update(job).detail == "5 tasks: 1 CANCELLED (3), 4 COMPLETED"


def test_a_broken_database_does_not_hold_up_other_jobs_but_fails_a_lookup(slurm):
    slurm.squeue, slurm.sacct = [queued("COMPLETED")], DOWN
    assert [job.outcome for job in slurm.plugin.query([JobStatus("7"), JobStatus("8")])] == [SUCCEEDED, None]
    with pytest.raises(SotbusError, match="Connection refused"):
        slurm.plugin.find("8")


def test_accounting_fills_in_purged_tasks_but_does_not_override_those_that_were_seen(slurm):
    job = slurm.update(JobStatus("40"), queued_as(40, "TIMEOUT", "1"), queued_as(40, tasks="2,4-5%1"))
    job = slurm.update(job, queued_as(40, "RUNNING", "4"), queued_as(40, tasks="5%1"))
    assert job.detail == "4 tasks: 1 TIMEOUT (1), 1 PENDING, 1 RUNNING, 1 unknown (2)"
    assert "sacct" not in slurm.programs_run()
    slurm.sacct = accounted(40)
    job = slurm.update(job)
    assert (job.outcome, job.state, job.duration_s) == (FAILED, "TIMEOUT", 18)
    assert job.detail == "4 tasks: 1 TIMEOUT (1), 3 COMPLETED"


def test_accounting_gives_the_result_of_a_single_task(slurm):
    assert slurm.after_purge("15_2", queued_as(15, tasks="1-5")).exit_status == 2
    assert slurm.after_purge("19_9", queued_as(19, tasks="0-19%2")).outcome is CANCELLED


def test_a_pending_task_that_vanishes_was_cancelled_if_accounting_lacks_it_too(slurm):
    job, rest = slurm.update(JobStatus("40_3"), queued_as(40, tasks="1-5%1")), queued_as(40, tasks="2,4-5%1")
    assert "or it was cancelled before it started" in slurm.update(job, rest).detail
    slurm.sacct = accounted(40, UNDER_WAY)
    job = slurm.update(job, rest)
    assert job.outcome is None
    slurm.sacct = accounted(40, UNDER_WAY.replace("2-5", "2,4-5"))
    job = slurm.update(job, rest)
    assert (job.outcome, job.detail) == (CANCELLED, "it never started")


def test_a_task_that_is_requeued_after_it_failed_counts_by_its_last_run(slurm):
    job = slurm.track(queued("FAILED", "1"), queued("RUNNING", "2"))
    again = {"RestartCnt": 1, "SubmitTime": T + 99}
    job = slurm.update(job, queued("PENDING", "1", **again), queued("COMPLETED", "2"))
    assert job.outcome is None
    assert slurm.update(job, queued("COMPLETED", "1", **again)).outcome is SUCCEEDED


@pytest.mark.parametrize(
    ("rows", "age_s", "sacct", "outcome"),
    [
        ([queued_as(22, "COMPLETED", "0-3")], DAY, DISABLED, SUCCEEDED),
        ([queued_as(22, "COMPLETED", "1-3")], tracking.FRESH_S, DISABLED, SUCCEEDED),
        ([queued_as(22, "COMPLETED", "3")], DAY, DISABLED, UNKNOWN),
        ([queued_as(22, "COMPLETED", "0", JobID=34)], DAY, DISABLED, UNKNOWN),
        ([queued_as(22, "COMPLETED", "3")], DAY, accounted(22), FAILED),
        ([queued_as(23, "COMPLETED", "3")], DAY, accounted(23), SUCCEEDED),
        ([queued_as(42, "COMPLETED", "2", RestartCnt=1, SubmitTime=1798374353)], 10, DISABLED, UNKNOWN),
        ([queued_as(42, "COMPLETED", "2", RestartCnt=1, SubmitTime=1798374353)], 10, accounted(42), FAILED),
    ],
)
def test_an_array_that_is_tracked_late_may_have_lost_tasks(slurm, rows, age_s, sacct, outcome):
    slurm.now, slurm.squeue, slurm.sacct = int(rows[0]["SubmitTime"]) + age_s, rows, sacct
    job = slurm.plugin.find(str(rows[0]["ArrayJobID"]))
    assert (job if job.outcome else slurm.update(job, *rows)).outcome is outcome


def test_the_summary_of_many_scattered_failures_is_short(slurm):
    job = slurm.track(*(queued("FAILED" if task % 7 < 2 else "COMPLETED", str(task)) for task in range(7000)))
    assert job.detail.startswith("7000 tasks: 2000 FAILED (0-1,7-8,")
    assert job.detail.endswith(",...), 5000 COMPLETED")
    assert len(job.detail) < 200


def test_a_heterogeneous_job_ends_with_its_last_component_and_fails_with_any(slurm):
    first = queued("COMPLETED", HetJobID=7, HetJobOffset=0)
    second = {"JobID": 8, "ArrayJobID": 8, "HetJobID": 7, "HetJobOffset": 1}
    job = slurm.track(first, queued("COMPLETING", **second))
    assert job.outcome is None
    assert slurm.update(job, first, queued("CANCELLED", **second)).outcome is SUCCEEDED
    job = slurm.update(job, first, queued("TIMEOUT", **second))
    assert (job.state, job.detail) == ("TIMEOUT", "component 1")


@pytest.mark.parametrize(
    ("fields", "log"),
    [
        ({"STDOUT": "logs/%x.%6j.%N"}, "/w/logs/train.000007.gpu1"),
        ({"STDOUT": "/l/%N-%q", "NodeList": "gpu[1-2]"}, "/l/gpu1-%q"),
        ({"STDOUT": "/l/a\\%j"}, "/l/a%j"),
        ({"STDOUT": ""}, "/w/slurm-7.out"),
        ({"STDOUT": "/l/%A_%a_%j", "ArrayTaskID": "1-3"}, "/l/7_%a_%j"),
        ({"BatchFlag": 0}, ""),
    ],
)
def test_the_log_path_is_expanded_as_far_as_possible(slurm, fields, log):
    assert slurm.track(queued(**fields)).log == log


@pytest.mark.parametrize(
    "rows", [[queued(tasks="1-5,8,...")], [queued(SubmitTime="Ystday 20:14")]], ids=["cut", "time"]
)
def test_output_that_cannot_be_read_is_a_failed_query(slurm, rows):
    with pytest.raises(SotbusError, match="cannot read the output of squeue"):
        slurm.track(*rows)


@pytest.mark.parametrize(
    "job_id",
    ["0", "-1", "7,8", "7.0", "7_[2-1]", "7_[]", "7/-M", "7/all", "7_[0-9999999]", "7_", "4294967303", "٧", "7\n"],
)
def test_a_malformed_id_reaches_no_program(slurm, job_id):
    with pytest.raises(BadRequest):
        slurm.plugin.find(job_id)
    with pytest.raises(BadRequest):
        slurm.plugin.cancel(JobStatus(job_id))
    assert slurm.calls == []


def test_the_settings_replace_the_location_in_the_environment(slurm, monkeypatch):
    for name in ("SLURM_CONF", "SACCT_FEDERATION", "SLURM_JWT"):
        monkeypatch.setenv(name, "mine")
    SlurmScheduler(SlurmSettings(conf_server="ctl1")).find("7")
    for call in slurm.calls:
        assert {"SLURM_CONF", "SACCT_FEDERATION"}.isdisjoint(call.env)
        assert (call.env["SLURM_CONF_SERVER"], call.env["SLURM_JWT"]) == ("ctl1", "mine")
    assert slurm.programs_run() == ["squeue", "sacct"]


def test_a_program_that_hangs_or_is_missing_is_an_error(slurm, monkeypatch):
    def hang(argv, timeout, **options):
        assert timeout < 20
        raise subprocess.TimeoutExpired(argv, timeout)

    monkeypatch.setattr(programs.subprocess, "run", hang)
    with pytest.raises(SotbusError, match="squeue did not answer"):
        slurm.plugin.find("7")
    monkeypatch.setattr(programs.shutil, "which", lambda _: None)
    with pytest.raises(SotbusError, match="squeue is not in /bin"):
        slurm.track()


def test_a_packaged_slurm_is_detected_only_with_a_sign_of_a_cluster(tmp_path, monkeypatch):
    (tmp_path / "squeue").touch(0o755)
    monkeypatch.setattr(programs, "SYSTEM_FOLDER", os.path.realpath(tmp_path))
    monkeypatch.setattr(programs, "SIGNS_OF_A_CLUSTER", [str(tmp_path / "slurm.conf")])
    environ = {"PATH": str(tmp_path)}
    assert programs.detect(environ) is None
    assert programs.detect(environ | {"SLURM_CONF": "/s.conf"}) == {"programs": str(tmp_path), "conf": "/s.conf"}
    (tmp_path / "slurm.conf").touch()
    assert programs.detect(environ) == {"programs": str(tmp_path)}


@pytest.mark.parametrize(
    "setting",
    [
        *({"interval_s": 0}, {"programs": "bin"}, {"conf": "/a\0"}, {"conf_server": "a\0"}, {"clusters": ("a", "a")}),
        *({"clusters": (name,)} for name in ("", "-oX=y", "a b", "a\n", "me@-x", "a;b", "a:22", "$(id)", "me@")),
    ],
)
def test_invalid_settings_are_refused(setting):
    with pytest.raises(ValueError, match="expected"):
        SlurmSettings(**setting)


@given(st.sets(st.integers(0, 40), min_size=1), st.integers(1, 3))
def test_a_list_of_tasks_survives_formatting(tasks, step):
    tasks = {task * step for task in tasks}
    assert parse_tasks(format_tasks(tasks)) == tasks
    assert parse_tasks(plain := format_tasks(tasks, with_steps=False)) == tasks
    assert ":" not in plain


# ---- submissions


@pytest.mark.parametrize(
    ("fields", "is_ours"),
    [
        ({}, True),
        ({"SubmitTime": T + 99, "RestartCnt": 1}, True),
        ({"UserID": 1001}, False),
        ({"SubmitTime": T - 9}, False),
        ({"SubmitTime": T + 9}, False),
        ({"SubmitTime": T - 9, "RestartCnt": 1}, False),
    ],
    ids=str,
)
def test_a_submission_must_be_ours_and_new(slurm, fields, is_ours):
    slurm.now = T + 2
    job = slurm.update(slurm.plugin.assume("07", T + 0.5, T + 0.7), queued("COMPLETED", **fields))
    assert (job.id, job.outcome) == ("7", SUCCEEDED if is_ours else UNKNOWN)
    assert ("another cluster" in job.detail, job.name) == (not is_ours, "train" * is_ours)
    assert slurm.programs_run() == ["squeue"]


def test_a_submission_that_is_first_queried_after_its_purge_is_found_in_accounting_by_its_time(slurm):
    slurm.sacct, submitted = accounted(15), int(accounted(15)[0]["Submit"])
    slurm.uid = int(accounted(15)[0]["UID"])
    first, other = slurm.plugin.query([slurm.plugin.assume("15", at, at) for at in (submitted, submitted - DAY)])
    assert first.detail == "5 tasks: 2 FAILED (2-3), 3 COMPLETED"
    assert (other.outcome, other.detail) == (None, "waiting for Slurm's accounting: it has no record of the job")


def test_an_assumed_id_without_times_is_resolved_like_a_lookup(slurm):
    alias = slurm.update(slurm.plugin.assume("9"), queued(tasks="2", JobID=9, UserID=1001))
    assert (alias.id, alias.state, alias.log) == ("9", "RUNNING", "/w/slurm-7.out")
    slurm.plugin.cancel(alias)
    assert slurm.calls[-1].arguments == ["7_2"]
    slurm.sacct = accounted(15)
    assert slurm.update(slurm.plugin.assume("29")).outcome is SUCCEEDED
    missing = slurm.update(slurm.plugin.assume("99"))
    assert (missing.outcome, missing.detail[:21]) == (UNKNOWN, "Slurm has no such job")


def test_the_obstacle_and_the_error_file_do_not_depend_on_the_words_of_the_last_status(slurm):
    held = queued("PENDING", Reason="JobHeldUser", STDERR="/l/reason: %j.err")
    first = slurm.update(JobStatus("7"), held)
    assert first.stuck == ""
    reworded = replace(first, detail="error file: another")
    assert slurm.update(reworded, held).stuck == "JobHeldUser"
    assert slurm.update(reworded).detail.endswith("; error file: /l/reason: 7.err")


def test_a_status_that_a_release_has_stored_keeps_its_tasks_reason_and_error_file(slurm):
    memo = (
        '{"uid": 1000, "folder": "/w", "first_submitted": 1800000000, "last_submitted": 1800000000, '
        '"tasks": {"FAILED": "1", "PENDING": "2-3"}, "started": 1800000005, "ended": 1800000065, '
        '"is_partial": false, "waiting_since": null}'
    )
    detail = "3 tasks: 1 FAILED (1), 2 PENDING; reason: JobHeldUser; error file: /w/%a.err"
    stored = JobStatus("7", "PENDING", name="train", log="/w/slurm-7_%a.out", detail=detail, memo=memo)

    held = slurm.update(stored, queued("PENDING", "2-3", Reason="JobHeldUser", STDERR="%a.err"))
    assert (held.stuck, held.detail) == ("JobHeldUser", detail)
    assert json.loads(held.memo) == json.loads(memo) | {"obstacle": "JobHeldUser", "error_file": "/w/%a.err"}

    purged = slurm.update(stored)
    assert (purged.outcome, purged.log, purged.duration_s) == (FAILED, stored.log, 60)
    assert purged.detail.endswith("/w/%a.err")


@pytest.mark.parametrize(
    ("typed", "canonical"),
    [
        *(("7_[1-20%4]", "7_[1-20]"), ("7_[3]", "7_3"), ("7_[3,1,2]", "7_[1-3]"), ("7_[1-2", "7"), ("7_[", "7")),
        *(("7_[1,3,...]", "7"), ("7;lab", "7/lab"), ("7_2/lab", "7_2/lab"), ("7+1;far-2", "7+1/far-2")),
    ],
)
def test_an_id_is_normalised_without_a_program(slurm, typed, canonical):
    assert slurm.plugin.assume(typed).id == slurm.plugin.assume(canonical).id == canonical
    assert slurm.calls == []


def test_accounting_gives_the_result_of_a_list_of_tasks(slurm):
    job = slurm.after_purge("15_[3-5]", queued_as(15, tasks="1-5"))
    assert job.detail == "3 tasks: 1 FAILED (3), 2 COMPLETED; any other tasks of the array are not followed"


# ---- the search


def search(slurm, *rows, ids=(), ended=T + 1):
    slurm.squeue = rows
    return slurm.plugin.survey([], [Submitter(T - 1, ended, 500, ids)])[1][0]


@pytest.mark.parametrize(
    ("host", "is_here"),
    [
        *((host, True) for host in ("login1", "LOGIN1.lab.org", "login1-ib0", "ln01", "10.1.2.3", "localhost")),
        *((host, False) for host in ("login2", "login10", "gateway")),
    ],
)
def test_a_session_is_searched_with_one_call_and_only_on_this_host(slurm, monkeypatch, host, is_here):
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename="login1.example.org"))
    other = {"JobID": 8, "ArrayJobID": 8, "AllocSID": 501}
    found = search(slurm, queued(tasks="1", AllocNodes=host), queued(tasks="2", AllocNodes=host), queued(**other))
    assert [job.id for job in found] == ["7"] * is_here
    assert slurm.programs_run() == ["squeue"]


def test_a_search_looks_again_if_a_job_may_be_about_to_end(slurm, monkeypatch):
    def sleep(_):
        slurm.squeue = [queued("COMPLETED", AllocNodes="localhost")]

    monkeypatch.setattr("time.sleep", sleep)
    running, slurm.now = queued(AllocNodes="localhost"), T + 65
    assert [job.outcome for job in search(slurm, running, ended=T + 64.9)] == [SUCCEEDED]
    assert [job.outcome for job in search(slurm, running, ended=T + 60)] == [None]
    running["SubmitTime"] = running["StartTime"] = T + 64
    assert [job.outcome for job in search(slurm, running, ended=T + 64.9)] == [None]


def test_a_job_that_srun_saw_succeed_is_not_followed_through_its_epilog(slurm):
    slurm.now, ended = T + 70, T + 65.5
    assert search(slurm, queued("COMPLETING", AllocNodes="localhost"), ended=ended) == []
    assert search(slurm, queued("COMPLETING", AllocNodes="localhost", exit_code=256), ended=ended)


def test_a_suggested_job_that_is_purged_is_confirmed_by_accounting(slurm):
    slurm.uid, slurm.sacct, submitted = 47001, accounted(6), int(accounted(6)[0]["Submit"])
    submitters = [Submitter(at, at + 1, ids=("6", "99")) for at in (submitted, submitted + 60)]
    found = slurm.plugin.survey([], submitters)[1]
    assert [[(job.id, job.exit_status) for job in jobs] for jobs in found] == [[("6", 3)], []]


def test_a_number_in_the_output_suggests_an_array_but_not_one_of_its_tasks(slurm):
    slurm.squeue = [queued("PENDING", "2"), queued(tasks="1", JobID=8)]
    found = slurm.plugin.survey([], [Submitter(T, T + 1, ids=(number,)) for number in ("7", "8")])[1]
    assert [[job.id for job in jobs] for jobs in found] == [["7"], []]


def test_a_machine_without_slurm_runs_nothing_to_search(slurm, monkeypatch):
    monkeypatch.setattr(programs.shutil, "which", lambda *_, **__: None)
    laptop = SlurmScheduler(SlurmSettings(clusters=("hpc",)))
    assert laptop.survey([], [Submitter(T, T, 500, ("7",))]) == ([], [[]])


# ---- other clusters


def test_a_named_cluster_is_queried_by_itself_and_its_failure_ends_no_job(slurm):
    jobs = [slurm.plugin.assume(job) for job in ("7", "7/lab", "7/far")]
    slurm.squeue, slurm.far = [queued("COMPLETED")], {"squeue": [queued(Name="there")]}
    jobs = slurm.plugin.query(jobs)
    assert [job.name for job in jobs] == ["train", "train", "there"]
    assert slurm.programs_run() == ["scontrol", "squeue", "squeue"]
    assert [job.id for job in search(slurm, queued(AllocSID=1), ids=("7/lab", "7;far"))] == ["7/lab", "7/far"]
    slurm.plugin.cancel(jobs[2])
    assert slurm.calls[-1].arguments == ["--clusters=far", "7"]

    slurm.squeue, slurm.far = [queued("COMPLETED")], {"squeue": "squeue: error: 'far' can't be reached now"}
    jobs = slurm.plugin.query(jobs)
    assert [job.outcome for job in jobs] == [SUCCEEDED, SUCCEEDED, None]
    assert "can't be reached" in jobs[2].detail
    with pytest.raises(SotbusError, match="can't be reached"):
        slurm.plugin.query(jobs[2:])


@pytest.fixture
def hpc(slurm, monkeypatch):
    """The scheduler of a cluster whose clock is an hour ahead, and where the user has another ID."""

    def run(argv, environ, unset, timeout_s):
        if slurm.lost_at == argv[0]:
            raise DialError("the connection ended")
        return slurm.run(argv)

    @contextmanager
    def login(shell, timeout_s, needs):
        slurm.logins.append(shell)
        yield SimpleNamespace(uid=2000, clock_offset_s=3600.0, run=run)

    slurm.logins, slurm.lost_at, slurm.now = [], "", T - 3600 + 60
    monkeypatch.setattr("sotbus_ssh.remote.RemoteShell.login", login)
    return slurm.plugin.clusters["hpc"]


def test_a_remote_cluster_has_its_own_user_clock_and_paths_and_one_login_for_each_call(slurm, hpc):
    assert hpc.interval_s == 60
    slurm.squeue, then = [queued(UserID=2000, STDERR="/w/%j.err")], T - 3600
    submitters = [Submitter(then, then, 500), Submitter(then, then, ids=("7",))]
    assert hpc.survey([], submitters[:1]) == ([], [[]])
    assert slurm.logins == []
    [job, lost], found = hpc.survey([hpc.assume("7", then, then), hpc.assume("8", then, then)], submitters)
    assert (job.log, job.detail) == ("hpc:/w/slurm-7.out", "error file: hpc:/w/7.err")
    assert (lost.outcome, found) == (UNKNOWN, [[], [job]])
    slurm.squeue, slurm.lost_at = [], "sacct"
    with pytest.raises(DialError):
        hpc.query([job])
    first, second = slurm.logins
    assert first is second


# ---- jobs that cannot start


@pytest.mark.parametrize(
    ("fields", "queries"),
    [
        ({"Reason": "DependencyNeverSatisfied"}, 1),
        *(
            ({"Reason": reason}, 2)
            for reason in (
                *("JobHeldAdmin", "launch failed requeued held", "job_requeued_in_held_state", "BadConstraints"),
                *("QOSMaxGRESPerJob", "QOSMaxWallDurationPerJobLimit", "AssocMaxCpuPerNode", "QOSMinGRES"),
                *("InvalidQOS", "QOSNotAllowed", "AccountNotAllowed", "PartitionConfig"),
                *("AssocGrpBillingMinutes", "AssocGrpCPUMinutesLimit", "QOSGrpGRESMinutes"),
                "Job's QOS not permitted to use this partition (gpu allows gpuq not normal)",
                "Job's account not permitted to use this partition (gpu denies a,b including a)",
            )
        ),
        ({"Reason": "InvalidAccount", "Account": "a", "QOS": "normal"}, 2),
        ({"Reason": "BadConstraints", "Partition": "a,b", "PriorityLong": 0}, 2),
        *(
            ({"Reason": reason}, None)
            for reason in (
                *("Priority", "Resources", "BeginTime", "Dependency", "JobArrayTaskLimit", "PartitionDown"),
                *("QOSMaxJobsPerUserLimit", "QOSMaxGRESPerUser", "AssocMaxJobsLimit", "AssocGrpCPURunMinutesLimit"),
                *("QOSGrpBillingRunMinutes", "AssocGrpBilling"),
                *("ReqNodeNotAvail, Reserved for maintenance", "ReqNodeNotAvail, UnavailableNodes:held", "Reservation"),
                "InvalidAccount",
            )
        ),
        ({"Reason": "InvalidAccount", "Account": "a"}, None),
        ({"Reason": "PartitionTimeLimit", "Partition": "a,b"}, None),
        ({"Reason": "QOSMaxGRESPerJob", "QOS": "a,b"}, None),
    ],
    ids=str,
)
def test_a_job_is_stuck_only_for_a_lasting_reason(slurm, fields, queries):
    job = JobStatus("7")
    for count in (1, 2, 3):
        job = slurm.update(job, queued("PENDING", **fields))
        assert job.stuck == (fields["Reason"] if queries and count >= queries else "")
    assert slurm.update(job, queued("CANCELLED", **fields)).stuck == slurm.update(job).stuck == ""


def test_an_array_is_stuck_once_no_task_can_go_on(slurm):
    orphans = queued("PENDING", "2-3", Reason="DependencyNeverSatisfied")
    job = slurm.track(orphans, queued(tasks="1", JobID=8))
    assert job.stuck == ""
    assert slurm.update(job, orphans, queued("COMPLETED", "1", JobID=8)).stuck == "DependencyNeverSatisfied"


def test_an_array_whose_logs_are_named_by_job_id_names_those_of_its_first_failed_task(slurm):
    def task(state, index, job_id):
        return queued(state, index, JobID=job_id, STDOUT="sweep_%j.out", STDERR="%a_%4j.err")

    job = slurm.track(task("RUNNING", "1", 8), task("RUNNING", "2", 9), task("RUNNING", "3", 7))
    assert job.log == "/w/sweep_%j.out"
    job = slurm.update(job, task("COMPLETED", "1", 8), task("FAILED", "2", 9), task("RUNNING", "3", 7))
    job = slurm.update(job, task("FAILED", "3", 7))  # the others are purged
    assert (job.outcome, job.log) == (FAILED, "/w/sweep_9.out")
    assert job.detail.endswith("/w/2_0009.err")


def test_the_log_of_a_failed_task_is_named_when_only_accounting_has_it(slurm):
    job = slurm.track(queued("PENDING", "1-2", STDOUT="sweep_%j.out"))
    rest = f"{T}|{T}|{T + 5}|00:00:05|1000|gpu1|train|"
    slurm.sacct = accounted(7, f"8|7_1|FAILED|1:0|{rest}\n7|7_2|COMPLETED|0:0|{rest}")
    assert slurm.update(job).log == "/w/sweep_8.out"


# ---- differences between releases


@pytest.mark.parametrize(("version", "has_remark"), [("slurm 25.05.3", True), ("slurm 25.11.0", False), ("?", True)])
def test_only_an_older_sacct_may_have_subtracted_128(slurm, version, has_remark):
    slurm.version = version
    assert ("may be 131" in slurm.after_purge("6", queued_as(6)).detail) == has_remark


@pytest.mark.parametrize(("version", "log"), [("slurm 24.05.8", "/l/%b"), ("slurm 24.11.0", "/l/3")])
def test_only_a_newer_slurm_expands_the_last_digit_of_a_task(slurm, version, log):
    slurm.version = version
    assert slurm.update(JobStatus("7_13"), queued(tasks="13", STDOUT="/l/%b")).log == log


@pytest.mark.parametrize(("version", "log"), [("slurm 24.11.0", r"/l/a\b"), ("slurm 26.05.0", ""), ("?", "")])
def test_a_path_with_a_double_backslash_is_given_only_where_it_is_known(slurm, version, log):
    slurm.version = version
    assert slurm.update(JobStatus("7_13"), queued(tasks="13", STDOUT=r"/l/a\\b")).log == log


def test_the_error_file_is_still_named_when_only_accounting_has_the_job(slurm):
    job = slurm.update(JobStatus("9"), queued_as(9, STDERR="/l/%j.err"))
    for slurm.sacct in (DOWN, accounted(9)):
        job = slurm.update(job)
    assert (job.outcome, job.detail) == (FAILED, "error file: /l/9.err")
