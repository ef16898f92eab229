"""The ``slurm`` plugin with scripted programs, for what the test cluster lacks: accounting, rare states, reused IDs.

The rows of ``squeue`` are modelled on the output of Slurm 22.05 and 24.11, and those of ``sacct`` on sacct(1).
"""

import os
import subprocess
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from sotbus_slurm import programs, tracking
from sotbus_slurm.ids import format_tasks, parse_tasks
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings

from sotbus.api import BadRequest, JobOutcome, JobStatus, SotbusError

T = 1_800_000_000
DAY = 86_400

SUCCEEDED, FAILED, CANCELLED, UNKNOWN = JobOutcome

DISABLED = "Slurm accounting storage is disabled\n"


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
        **fields,
    }


def accounted(state, job="7", **fields):
    """A row of sacct for job 7."""
    return {
        "JobIDRaw": 7,
        "JobID": job,
        "State": state,
        "ExitCode": "0:0",
        "Submit": T,
        "Start": T + 5,
        "End": T + 65,
        "Elapsed": "1-02:03:04",
        "UID": 1000,
        "NodeList": "gpu1",
        "JobName": "train",
        **fields,
    }


class ScriptedSlurm:
    """The plugin, with programs that print the rows in ``squeue`` and ``sacct``. A text there is an error instead."""

    def __init__(self):
        self.squeue, self.sacct, self.now, self.calls = [], DISABLED, T + 10, []
        self.plugin = SlurmScheduler(SlurmSettings())

    def run(self, argv, **options):
        self.calls.append(SimpleNamespace(program=argv[0], arguments=argv[1:], **options))
        rows = getattr(self, argv[0], [])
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

    def programs_run(self):
        calls, self.calls = self.calls, []
        return [call.program for call in calls]


@pytest.fixture
def slurm(monkeypatch):
    scripted = ScriptedSlurm()
    monkeypatch.setattr(programs.subprocess, "run", scripted.run)
    monkeypatch.setattr(os, "getuid", lambda: 1000)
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


def test_accounting_is_asked_once_and_only_for_purged_jobs(slurm):
    rows = [queued(JobID=number, ArrayJobID=number) for number in (7, 8, 9)]
    slurm.squeue = rows
    jobs = slurm.plugin.query([JobStatus(number) for number in "789"])
    assert slurm.programs_run() == ["squeue"]
    slurm.squeue = rows[2:]
    slurm.sacct = [accounted("OUT_OF_MEMORY", ExitCode="0:125"), accounted("CANCELLED by 1000", "8", JobIDRaw=8)]
    first, second, third = slurm.plugin.query(jobs)
    assert (first.state, first.signal, first.duration_s, first.log) == ("OUT_OF_MEMORY", None, 93784, "/w/slurm-7.out")
    assert (second.state, second.outcome, third.outcome) == ("CANCELLED", CANCELLED, None)
    assert "--user=1000" in slurm.calls[0].arguments
    assert "--jobs=7,8" in slurm.calls[1].arguments
    assert slurm.programs_run() == ["squeue", "sacct"]


def test_accounting_gives_the_last_run_of_this_job_and_not_another_job_with_its_id(slurm):
    job = slurm.track(queued())
    slurm.sacct = [
        accounted("COMPLETED", Submit=T - 90 * DAY, End=T - 89 * DAY),
        accounted("NODE_FAIL"),
        accounted("FAILED", Submit=T + 66, End=T + 300, ExitCode="2:0"),
        accounted("COMPLETED", Submit=T + 90 * DAY, End=T + 91 * DAY),
    ]
    assert slurm.update(job).exit_status == 2
    assert slurm.plugin.find("7").outcome is SUCCEEDED
    del slurm.sacct[1:3]
    assert slurm.update(job).outcome is UNKNOWN


@pytest.mark.parametrize("sacct", ["sacct: error: Connection refused\n", [accounted("RUNNING", End="Unknown")]])
def test_a_database_that_is_down_or_behind_is_awaited_for_a_while(slurm, sacct):
    job = slurm.track(queued())
    slurm.sacct = sacct
    job = slurm.update(job)
    slurm.now += tracking.ACCOUNTING_WAIT_S - 1
    job = slurm.update(job)
    assert job.outcome is None
    assert "accounting" in job.detail
    slurm.now += 1
    assert slurm.update(job).outcome is UNKNOWN
    slurm.sacct = [accounted("COMPLETED")]
    assert slurm.update(job).outcome is SUCCEEDED


def test_a_broken_database_does_not_hold_up_other_jobs_but_fails_a_lookup(slurm):
    slurm.squeue, slurm.sacct = [queued("COMPLETED")], "sacct: error: Connection refused\n"
    assert [job.outcome for job in slurm.plugin.query([JobStatus("7"), JobStatus("8")])] == [SUCCEEDED, None]
    with pytest.raises(SotbusError, match="Connection refused"):
        slurm.plugin.find("8")


def test_accounting_fills_in_purged_tasks_but_does_not_override_those_that_were_seen(slurm):
    job = slurm.track(queued("TIMEOUT", "1"), queued("PENDING", "2-9%2"))
    job = slurm.update(job, queued("RUNNING", "4"), queued("PENDING", "5-9%2"))
    assert job.detail == "9 tasks: 1 TIMEOUT (1), 5 PENDING, 2 unknown (2-3), 1 RUNNING"
    assert "sacct" not in slurm.programs_run()
    slurm.sacct = [
        accounted("RUNNING", "7_1"),
        *(accounted("COMPLETED", f"7_{task}", End=T + 105) for task in (2, 3, 4)),
        accounted("CANCELLED by 1000", "7_[5-9%2]", Start="None", NodeList="None assigned", End=T + 900),
    ]
    job = slurm.update(job)
    assert (job.outcome, job.state, job.duration_s, job.log) == (FAILED, "TIMEOUT", 100, "/w/slurm-7_%a.out")
    assert job.detail == "9 tasks: 1 TIMEOUT (1), 5 CANCELLED (5-9), 3 COMPLETED"


def test_accounting_gives_the_result_of_a_single_task(slurm):
    job = slurm.update(JobStatus("7_2"), queued("PENDING", "1-3"))
    assert "cancelled before it started" in slurm.update(job, queued("PENDING", "1,3")).detail
    slurm.sacct = [accounted("FAILED", "7_2", ExitCode="4:0"), accounted("PENDING", "7_[1-3]", Start="Unknown")]
    assert slurm.update(job).exit_status == 4


def test_a_task_that_is_requeued_after_it_failed_counts_by_its_last_run(slurm):
    job = slurm.track(queued("FAILED", "1"), queued("RUNNING", "2"))
    again = {"RestartCnt": 1, "SubmitTime": T + 99}
    job = slurm.update(job, queued("PENDING", "1", **again), queued("COMPLETED", "2"))
    assert job.outcome is None
    assert slurm.update(job, queued("COMPLETED", "1", **again)).outcome is SUCCEEDED


@pytest.mark.parametrize(
    ("first", "sacct", "outcome"),
    [
        (0, DISABLED, SUCCEEDED),
        (3, DISABLED, UNKNOWN),
        (3, [accounted("FAILED", "7_2")], FAILED),
        (3, [accounted("COMPLETED", "7_3")], SUCCEEDED),
    ],
)
def test_an_array_that_is_tracked_late_may_have_lost_tasks(slurm, first, sacct, outcome):
    slurm.now, slurm.sacct = T + DAY, sacct
    slurm.squeue = [queued("COMPLETED", str(task)) for task in range(first, 5)]
    job = slurm.plugin.find("7")
    assert (job if job.outcome else slurm.update(job, *slurm.squeue)).outcome is outcome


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
        ({"STDOUT": "/l/%N-%q", "NodeList": "gpu[1-2]"}, "/l/%N-%q"),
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


@pytest.mark.parametrize("job_id", ["0", "-1", "7,8", "7.0", "7_[1-2]", "7_", "4294967303", "٧", "7\n"])
def test_a_malformed_id_reaches_no_program(slurm, job_id):
    with pytest.raises(BadRequest):
        slurm.plugin.find(job_id)
    with pytest.raises(BadRequest):
        slurm.plugin.cancel(JobStatus(job_id))
    assert slurm.calls == []


@pytest.mark.parametrize("line", ["Submitted batch job 7 on cluster far\n", "7;far\n"])
def test_a_submission_to_another_cluster_is_refused(slurm, line):
    with pytest.raises(SotbusError, match="job 7 was submitted to the cluster far"):
        slurm.plugin.submitted_id(line)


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
    with pytest.raises(SotbusError, match="squeue is not in PATH"):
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


@pytest.mark.parametrize("setting", [{"interval_s": 0}, {"programs": "bin"}, {"conf": "/a\0"}, {"conf_server": "a\0"}])
def test_invalid_settings_are_refused(setting):
    with pytest.raises(ValueError, match="expected"):
        SlurmSettings(**setting)


@given(st.sets(st.integers(0, 40), min_size=1), st.integers(1, 3))
def test_a_list_of_tasks_survives_formatting(tasks, step):
    tasks = {task * step for task in tasks}
    assert parse_tasks(format_tasks(tasks)) == tasks
