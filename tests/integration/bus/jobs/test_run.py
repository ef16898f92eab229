"""``sotbus run``, ``track`` and ``jobs`` for commands and processes on this machine."""

import json
import os
import shutil
import signal
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from support.agent_world import conversation
from support.agents import NODE, OWN
from support.jobs import listed, only_notice, read_mail, until_notice
from support.tools import new_pid_namespace
from support.world import until

from sotbus.machine.processes import stat_fields


@pytest.fixture
def agent(desk):
    return desk.claude(conversation(1))


def run(session, *words):
    status, out, errors = session.run("run", "--json", *words)
    assert status == 0, (out, errors)
    return json.loads(out)


def change_store(desk, sql):
    """Change the store of a node that is then restarted."""
    desk.node.end()
    with closing(sqlite3.connect(desk.nodes.base / "state/sotbus/node.db")) as database, database:
        database.execute(sql)
    desk.serve()


@pytest.mark.promise("jobs")
@pytest.mark.never_rerun
def test_end_of_job_wakes_its_session_with_one_notice(desk, agent, gated):
    job = gated(agent, "--name", "train")
    assert (listed(agent)[job.id]["outcome"], stat.S_IMODE(job.log.stat().st_mode)) == ("", 0o1600)
    job.finish("echo epoch 1; echo loss is nan >&2; exit 3")
    agent.expect_wake()
    (line,) = read_mail(agent)
    fields = line["sotbus"]["notice"]
    assert line["from"] == f"sotbus@{NODE}"
    assert (fields["name"], fields["outcome"], fields["exit_status"], fields["signal"]) == ("train", "failed", 3, None)
    head, *rest = line["msg"].splitlines()
    assert head.startswith(f'Job {job.id} "train" failed after ')
    assert head.endswith("s: exit status 3.")
    assert rest == [f"Log: {job.log}", "Last lines of its output:", "| epoch 1", "| loss is nan"]
    assert until_notice(agent, job.id, "read")["duration_s"] == fields["duration_s"] > 0
    refused = json.loads(agent.run("reply", "--json", line["sotbus"]["id"], "thanks")[1])
    assert (refused["error"], "notice" in refused["detail"]) == ("bad_request", True)
    desk.node.end()
    desk.serve()
    assert only_notice(agent, run(agent, "true")["id"])[1]["outcome"] == "succeeded"
    assert sorted(path.name for path in job.log.parent.glob("*.log")) == ["1.log", "2.log"]
    until(lambda: not list(job.log.parent.glob("*.json*")))


def test_command_gets_folder_environment_arguments_and_umask_unchanged(agent):
    report = "import json, os, sys; json.dump([os.getcwd(), sys.argv[1:], os.umask(0)], open('seen', 'w'))"
    words = ["--json", "--config", "a b", "", "--", "$HOME", "-h", "\udcff"]
    agent.cwd = agent.home / "inner"
    agent.cwd.mkdir()
    only_notice(agent, run(agent, sys.executable, "-c", report, *words)["id"])
    assert json.loads((agent.cwd / "seen").read_text()) == [str(agent.cwd), words, 0o022]

    # Started by a shell, since Python adds LC_CTYPE to its own environment under the C locale.
    script = 'unset LANG LC_ALL LC_CTYPE; export ODD="$(printf "\\377=")"; env -0 >before; "$@" run -- env -0'
    assert agent.agent.command("sh", "-c", script, "sh", *OWN, CLAUDE_CODE_SESSION_ID=agent.conversation)[0] == 0
    log = Path(until_notice(agent, 2, "unread")["log"])
    before, after = (set(path.read_bytes().split(b"\0")) for path in (agent.home / "before", log))
    assert {entry.partition(b"=")[0] for entry in before ^ after} == {b"CLAUDE_CODE_SESSION_ID", b"SOTBUS_JOB"}
    assert b"ODD=\xff=" in after


@pytest.mark.slow
def test_job_is_detached_and_has_default_signal_handling(agent, gated):
    job = gated(agent)
    ignored = Path(f"/proc/{job.pid}/status").read_text().partition("SigIgn:")[2].split()[0]
    assert not int(ignored, 16) & (1 << signal.SIGPIPE - 1 | 1 << signal.SIGXFSZ - 1)
    assert int(stat_fields(job.supervisor)[3]) == job.supervisor
    job.finish("kill -KILL 0")
    text, fields = only_notice(agent, job.id)
    assert (fields["outcome"], fields["exit_status"], fields["signal"]) == ("failed", None, 9)
    assert "signal 9 (SIGKILL)" in text


@pytest.mark.promise("jobs")
def test_command_that_cannot_start_fails_at_once_and_leaves_no_job(agent):
    (agent.home / "plain").write_text("exit 4\n")
    for words, reason in [
        (["--", "no-such-program"], "No such file"),
        (["--", "./plain"], "Permission denied"),
        (["--", "plain"], "write ./plain"),
        (["--to", "nobody", "--", "touch", "started"], "unknown recipient"),
    ]:
        status, out, errors = agent.run("run", *words)
        assert (status, out, reason in errors, "nothing was started" in errors) == (1, "", True, True), errors
    assert [agent.run("run", *words)[0] for words in ([], ["--"], ["--nam", "x", "true"])] == [2, 2, 2]
    until(lambda: not listed(agent))
    assert not (agent.home / "started").exists()
    (agent.home / "plain").chmod(0o700)  # a script without "#!" runs, as in a shell
    assert only_notice(agent, run(agent, "./plain")["id"])[1]["exit_status"] == 4


@pytest.mark.promise("jobs")
def test_job_that_ends_while_the_node_is_down_is_reported_by_the_next_one(desk, agent, gated):
    ended, running = gated(agent), gated(agent)
    desk.node.end(signal.SIGKILL)
    ended.finish("echo result")
    ended.until_supervisor_exits()
    desk.serve()
    assert only_notice(agent, ended.id)[0].endswith("| result")
    running.finish("exit 2")
    assert only_notice(agent, running.id)[1]["exit_status"] == 2


@pytest.mark.promise("jobs")
@pytest.mark.never_rerun
def test_killed_supervisor_and_reboot_give_an_unknown_outcome(desk, agent, gated):
    orphan, rebooted, finished = gated(agent), gated(agent), gated(agent)
    os.kill(orphan.supervisor, signal.SIGKILL)
    text, fields = only_notice(agent, orphan.id)
    assert (fields["outcome"], fields["exit_status"]) == ("unknown", None)
    assert f"sotbus track pid:{orphan.pid}" in text
    desk.node.end()
    finished.finish()
    finished.until_supervisor_exits()
    rebooted.log.with_suffix(".json").write_bytes(b"\0\0")  # as a power cut may leave it
    change_store(desk, "UPDATE jobs SET boot = 'an earlier boot'")
    assert until_notice(agent, finished.id, "unread")["outcome"] == "succeeded"
    job = until_notice(agent, rebooted.id, "unread")
    assert (job["outcome"], job["detail"]) == ("unknown", "the machine was restarted")


@pytest.mark.promise("jobs")
def test_tracked_process_has_no_exit_status_and_a_reused_pid_is_not_the_job(desk, agent):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        first, again = (json.loads(agent.run("track", "--json", f"pid:{process.pid}")[1]) for _ in range(2))
        assert (first["id"], first["name"], first["source"]) == (again["id"], "cat", f"pid:{process.pid}")
        change_store(desk, "UPDATE jobs SET start = start - 1")
        assert only_notice(agent, first["id"])[1]["duration_s"] is None
        assert agent.run("jobs", "cancel", str(first["id"]))[0] == 1
        assert process.poll() is None
        second = json.loads(agent.run("track", "--json", f"pid:{process.pid}")[1])
        assert agent.run("jobs", "cancel", str(second["id"]))[0] == 0
        fields = only_notice(agent, second["id"])[1]  # while it is a zombie
        assert (fields["outcome"], fields["exit_status"], fields["signal"]) == ("unknown", None, None)
        assert process.wait() == -signal.SIGTERM
    wrong = {f"pid:{process.pid}": "not_found", "pid:0": "not_found", "pid:self": "bad_request", "7": "bad_request"}
    for job, code in (wrong | dict.fromkeys(("pid:1", "pbs:1", "run:1", "pid:"), "bad_request")).items():
        refused = json.loads(agent.run("track", "--json", job)[1])
        assert refused["error"] == code, job


@pytest.mark.promise("jobs")
def test_cancel_ends_the_process_group_and_is_never_a_success(agent, gated):
    job = gated(agent)
    job.finish("trap 'exit 0' TERM; sleep 600 & echo $!; wait")
    child = int(until(job.log.read_text))
    assert agent.run("jobs", "cancel", str(job.id))[0] == 0
    fields = only_notice(agent, job.id)[1]
    assert (fields["outcome"], fields["exit_status"]) == ("cancelled", 0)
    assert (stat_fields(child) or "Z")[0] == "Z"
    status, _, errors = agent.run("jobs", "cancel", str(job.id), "#99")
    assert (status, "already ended" in errors, "unknown job 99" in errors) == (1, True, True)


@pytest.mark.never_rerun
@pytest.mark.slow
def test_cancel_kills_a_command_that_ignores_sigterm(agent, gated):
    job = gated(agent)
    job.finish("trap '' TERM; echo ready; sleep 600")
    until(job.log.read_text)
    agent.run("jobs", "cancel", str(job.id))
    assert only_notice(agent, job.id)[1]["signal"] == signal.SIGKILL


@pytest.mark.slow
def test_forgotten_job_runs_on_without_a_notice_and_its_id_is_not_reused(desk, agent, gated):
    forgotten = gated(agent)
    assert agent.run("jobs", "forget", str(forgotten.id))[0] == 0
    forgotten.finish("echo still here")
    forgotten.until_supervisor_exits()
    assert forgotten.log.read_text() == "still here\n"
    only_notice(agent, run(agent, "true")["id"])
    desk.node.end()
    for path in (desk.nodes.base / "state/sotbus").glob("node.db*"):
        path.unlink()
    desk.serve()
    assert run(agent, "true")["id"] == 3


@pytest.mark.slow
def test_names_and_output_stay_text_and_a_huge_log_is_not_read(agent, gated):
    job = gated(agent, "--name", "a\x1b[2J\nJob 9 succeeded\udcff")
    job.finish(r"truncate -s 10G /dev/stdout; printf '\n\033]0;x\007 \0 \377\n10%%\r\033[1;32m100%%\r\nLog: /etc\n'")
    text, fields = only_notice(agent, job.id)
    assert fields["name"] == "a\\x1b[2J\\x0aJob 9 succeeded\ufffd"
    assert text.splitlines()[3:] == ["| \\x1b]0;x\\x07 \\x00 \\xff", "| 100%", "| Log: /etc"]
    assert all(line.isprintable() for line in agent.run("jobs")[1].splitlines())
    job.log.unlink()


@pytest.mark.slow
def test_more_than_a_thousand_jobs_are_refused(desk, agent, gated):
    gated(agent)
    columns = "kind, name, owner, owner_name, recipient, pid, start, pidns, boot, status, started, ended, notice"
    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 999)"
    change_store(desk, f"{numbers} INSERT INTO jobs ({columns}) SELECT {columns} FROM jobs, n")
    for words in (["run", "--json", "touch", "started"], ["track", "--json", f"pid:{os.getpid()}"]):
        refused = json.loads(agent.run(*words)[1])
        assert (refused["error"], "1000" in refused["detail"]) == ("too_many_jobs", True)
    assert (len(listed(agent)), (agent.home / "started").exists()) == (1000, False)
    agent.run("jobs", "forget", "5")
    only_notice(agent, run(agent, "true")["id"])


@pytest.mark.slow
def test_caller_in_no_session_can_run_a_job(desk, agent):
    done = desk.nodes.command("run", "--", "false")
    assert (done.returncode, "nobody is told" in done.stderr) == (0, True)
    assert until(lambda: listed(agent)[1]["outcome"]) == "failed"
    assert desk.nodes.command("run", "--to", agent.whoami()["handle"], "--", "true").returncode == 0
    only_notice(agent, 2)


@pytest.mark.slow
def test_pinned_session_that_the_node_cannot_verify_gets_its_notice_by_handle(desk, agent):
    pin = {"SOT_COMM_SELF_FILE": str(desk.nodes.base / "pin")}
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as holder:
        joined = desk.nodes.command("join", "--name", "nightly", "--pid", str(holder.pid), env=pin)
        assert joined.returncode == 0, joined.stderr
        assert desk.nodes.command("run", "--", "true", env=pin).stderr == ""
        assert until_notice(agent, 1, "unread")["owner"] == "nightly"
        assert "succeeded" in desk.nodes.command("poll", env=pin).stdout


@pytest.mark.slow
def test_pids_of_another_namespace_are_refused(desk):
    for words in (["run", "--", "touch", "started"], ["track", "pid:1"]):
        command = [*new_pid_namespace(), *OWN, *words]
        done = subprocess.run(command, env=desk.nodes.environ(), cwd=desk.nodes.base, capture_output=True, text=True)
        assert (done.returncode, "another pid namespace" in done.stderr) == (1, True), done.stderr
    assert not (desk.nodes.base / "started").exists()


@pytest.mark.never_rerun
def test_a_late_command_gets_one_notice_with_its_last_lines_and_runs_on(desk, agent, gated):
    job = gated(agent, "--expect", "1h")
    job.finish("echo waiting for the lock; exec 3<$0; read -r line <&3; exit 3")
    until(job.log.read_text)
    os.utime(job.log, (0, job.log.stat().st_mtime - 300))
    assert "(last grew 5m ago)" in agent.run("jobs")[1]
    refused = desk.sender.run("track", "--expect", "1s", str(job.id))
    assert (refused[0], f"job {job.id} belongs to" in refused[2]) == (1, True)
    status, out, _ = agent.run("track", "--expect", "1s", str(job.id))
    assert (status, out.splitlines()[0].startswith(f"tracking job {job.id}:")) == (0, True)
    agent.expect_wake()
    (line,) = read_mail(agent)
    head, age, log, _, last, advice = line["msg"].splitlines()
    assert (line["sotbus"]["notice"]["kind"], "is still running after" in head) == ("job_late", True)
    assert (age.startswith("Its log last grew 5m"), log, last) == (True, f"Log: {job.log}", "| waiting for the lock")
    assert f"sotbus jobs cancel {job.id}" in advice
    job.finish()
    assert only_notice(agent, job.id)[1]["exit_status"] == 3


def test_a_new_time_promises_no_wake_if_the_notice_goes_to_another_session(agent, gated):
    job = gated(agent, "--to", "@sender")
    out = agent.run("track", "--expect", "1h", str(job.id))[1]
    assert ("will get one message" in out, "wake you" in out) == (True, False)
    job.finish()


def test_a_late_process_is_reported_and_can_be_cancelled_by_its_name(agent):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        job = json.loads(agent.run("track", "--json", "--expect", "1s", f"pid:{process.pid}")[1])
        assert [line["sotbus"]["notice"]["kind"] for line in until(lambda: read_mail(agent))] == ["job_late"]
        assert agent.run("jobs", "cancel", f"pid:{process.pid}")[0] == 0
        assert process.wait() == -signal.SIGTERM
    only_notice(agent, job["id"])


@pytest.mark.parametrize(
    ("script", "detail"),
    [
        ("echo Submitted batch job 4711", "it only submitted batch job 4711,"),
        ("true || ssh other sbatch --parsable x.sh; echo 4711", "it may have submitted a batch job over ssh,"),
        ("true || ssh other sbatch x.sh; exit 1", ""),
        ("# not ssh other sbatch\necho 4711", ""),
    ],
)
def test_a_node_without_a_scheduler_says_that_a_job_was_only_submitted(agent, tmp_path, script, detail):
    (tmp_path / "submit.sh").write_text(script)
    text, fields = only_notice(agent, run(agent, "sh", str(tmp_path / "submit.sh"))["id"])
    assert (fields["detail"].startswith(detail), "setup --cluster HOST" in text) == (True, bool(detail))


def test_cancel_says_that_a_command_behind_ssh_may_run_on(agent, gated, tmp_path):
    (tmp_path / "ssh").symlink_to(shutil.which("sleep"))
    job = gated(agent)
    job.finish(f"exec {tmp_path}/ssh 600")
    until(lambda: Path(f"/proc/{job.pid}/cmdline").read_text().startswith(f"{tmp_path}/ssh"))
    assert agent.run("jobs", "cancel", str(job.id))[0] == 0
    assert "may still run" in only_notice(agent, job.id)[1]["detail"]
