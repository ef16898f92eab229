"""Which command lines are direct submissions, and what their output and errors mean."""

import shlex

import pytest
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings

TIMEOUT = "sbatch: error: Batch job submission failed: Socket timed out on send/recv operation\n"
REFUSED = "sbatch: error: Batch job submission failed: Invalid partition name specified\n"
DOWN = "sbatch: error: Batch job submission failed: Unable to contact slurm controller (connect failure)\n"


@pytest.fixture
def slurm():
    return SlurmScheduler(SlurmSettings(clusters=("hpc", "me@far.example.org")))


@pytest.fixture
def hpc(slurm):
    return slurm.clusters["hpc"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("/opt/bin/sbatch -J x train.sh --help", True),
        ("sbatch --hold train.sh --version", True),
        ("sbatch --time=5 -pgpu train.sh -h", True),
        ("sbatch -J x --time 5 --test-only train.sh", False),
        ("sbatch --help", False),
        ("sbatch -V", False),
        ("env A=1 sbatch x.sh", False),
    ],
)
def test_sbatch_submits_unless_it_only_tests_or_informs(slurm, line, expected):
    assert slurm.is_submission(shlex.split(line)) == expected


@pytest.mark.parametrize(
    "script",
    [
        "sbatch train.sbatch",
        "cd exp && sbatch --array=1-3 train.sh",
        "source ~/.bashrc; . env.sh; module load slurm\nexport A='b; c'; setenv B 1; mkdir -p logs && sbatch x;",
        "conda activate ml >/dev/null 2>&1 && A=1; LR=0.1 /opt/bin/sbatch x.sh 2>&1",
        "cd ~/sbatch-jobs && env A=1 sbatch --wrap 'for a in b; do c | d; done' -J run-$(date +%s)",
        "bash -lc 'cd exp && sbatch x.sh'",
        'cd exp; /bin/bash --login -c "sbatch \\"a b.sh\\""',
        "sbatch \\\n < job.sh",
    ],
)
def test_one_sbatch_after_a_quick_prelude_is_a_direct_submission(hpc, script):
    assert hpc.is_submission(["ssh", "hpc", script])


@pytest.mark.parametrize(
    "script",
    [
        *("", "squeue", "./submit.sh", "echo sbatch", "sbatch --test-only x", "sbatch a; sbatch b", "sbatch a; ls"),
        *("for a in 1 2; do sbatch x; done", "sbatch x | tee log", "cat x | sbatch", "sbatch x &", "sbatch x > id"),
        *("make && sbatch x", "cd a || sbatch x", "sbatch -d afterok:$(sbatch --parsable a) b", "ID=$(sbatch x)"),
        *("(sbatch x)", "sbatch 'x", "# sbatch x", "sbatch <<E\nx\nE", "bash -lc sbatch x", "bash sbatch"),
        *("bash -c 'make; sbatch x'", "conda install x && sbatch x", "ssh other sbatch x"),
    ],
)
def test_any_other_remote_command_is_not(hpc, script):
    assert not hpc.is_submission(["ssh", "hpc", script])


@pytest.mark.parametrize(
    ("line", "clusters"),
    [
        ("/usr/bin/ssh -qT -o BatchMode=yes -p22 -J jump hpc sbatch -p gpu x", ["hpc"]),
        ("ssh hpc -t -- sbatch x", ["hpc"]),
        ("ssh -- me@far.example.org sbatch x", ["me@far.example.org"]),
        *((line, []) for line in ("ssh -J hpc other sbatch x", "ssh me@hpc sbatch x", "ssh far.example.org sbatch x")),
        *((line, []) for line in ("ssh -N hpc sbatch x", "ssh -G hpc sbatch x", "ssh hpc", "ssh", "mosh hpc sbatch")),
    ],
)
def test_a_submission_belongs_to_exactly_its_destination(slurm, line, clusters):
    assert [name for name, cluster in slurm.clusters.items() if cluster.is_submission(shlex.split(line))] == clusters
    assert not slurm.is_submission(shlex.split(line))


@pytest.mark.parametrize(
    ("line", "job_id"),
    [
        *(("Submitted batch job 7\r\n", "7"), ("WelcomeSubmitted batch job 7", "7"), ("7\n", "7"), ("7;lab", "7/lab")),
        *(("Submitted batch job 7 on cluster lab\n", "7/lab"), ("0", None), ("9" * 12, None), ("7;-x", None)),
    ],
)
def test_the_id_includes_the_cluster(slurm, hpc, line, job_id):
    assert slurm.submitted_id(line) == hpc.submitted_id(line) == job_id


def test_a_number_from_a_remote_profile_is_no_id(hpc):
    assert hpc.is_submission(["ssh", "hpc", "sbatch x"])
    assert [hpc.submitted_id(line) for line in ("93", "Submitted batch job 7")] == [None, "7"]
    assert hpc.is_submission(["ssh", "hpc", "sbatch --parsable x"])
    assert hpc.submitted_id("7") == "7"


@pytest.mark.parametrize(
    ("status", "errors", "expected"),
    [(1, TIMEOUT, True), (0, "", True), (-9, "", True), (143, "", True), (1, REFUSED, False), (1, DOWN, False)],
)
def test_a_request_without_an_answer_may_have_created_a_job(slurm, hpc, status, errors, expected):
    assert slurm.may_have_submitted(status, errors) == hpc.may_have_submitted(status, errors) == expected


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ("", True),
        ("client_loop: send disconnect: Broken pipe\r\n", True),
        ("git@forge: Permission denied (publickey).\nWelcome\nConnection to hpc closed by remote host.\r\n", True),
        ("me@hpc: Permission denied (publickey).\r\n", False),
        ("ssh: Could not resolve hostname hpc: Name or service not known\r\n", False),
        ("kex_exchange_identification: Connection closed by remote host\nConnection closed by UNKNOWN\n", False),
    ],
)
def test_a_failure_of_ssh_may_have_created_a_job_unless_it_came_before_the_login(hpc, errors, expected):
    assert hpc.may_have_submitted(255, errors) == expected
