"""The recipe for a laptop and a cluster, with stand-ins for ssh, Slurm, the agents and the phone.

tests/packaging/test_newcomer.py follows its installation of a wheel. tests/slurm has the real ssh and Slurm.
"""

import re
import shlex
import subprocess

import pytest
from support.doc_examples import check_output, code_blocks, page_section, transcript
from support.paths import SUPPORT
from support.reader import PageAgent, PageBox, PageTerminal, Reader
from support.scripts import python_script
from support.tools import require_module, require_tool
from support.world import until

SSH = """\
#!/bin/sh
case " $* " in *" -G "*) echo hostname 127.0.0.1; exit ;; *" -O "*) exit 255 ;; esac
for last; do :; done
exec env -i {environ} SHELL=/bin/true sh -c "cd && $last"
"""
"""A stand-in for ssh. It has no login shell, whose profile could put a real Slurm on the ``PATH``."""

SBATCH = """\
#!/bin/sh
pwd >~/submitted
echo Submitted batch job 4711
"""

SQUEUE = """\
import os, re, sys
from pathlib import Path
submitted = Path.home() / "submitted"
if submitted.exists() and "--version" not in sys.argv:
    now, folder = int(submitted.stat().st_mtime), submitted.read_text().strip()
    job = dict(JobID=4711, Name="train.sh", State="COMPLETED", exit_code="0:0", UserID=os.getuid(), BatchFlag=1)
    job |= dict(SubmitTime=now, StartTime=now, EndTime=now, TimeUsed="2:05:00", RestartCnt=0)
    job |= dict(WorkDir=folder, STDOUT=f"{folder}/slurm-4711.out")
    (fields,) = (word for word in sys.argv if word.startswith("--Format="))
    print("".join(f"{job.get(name, 'N/A')}{end}" for name, end in re.findall(r"(\\w+):0([^,]+)", fields)))
"""
"""A stand-in that reports the submitted job as completed."""

CONFIG = """\
plugins = ["filesystem", "claude", "slurm"]
topology.folder = "own"
plugin.slurm.interval_s = 1
plugin.slurm.programs = "~/.local/bin"
"""


def read_section(heading):
    """Return a section, with the user name that a page's terminal shows."""
    return re.sub(r"\bann\b", "alice", page_section("cluster.md", heading))


def as_block(steps):
    return f"```console\n{steps}```\n"


@pytest.fixture
def login1():
    with PageBox("login1") as box:
        box.program("sbatch", SBATCH)
        box.program("squeue", python_script(SQUEUE))
        box.program("sacct", "#!/bin/sh\n")
        for tool in ("date", "env", "id"):
            box.add_tool(tool, "coreutils")
        box.add_tool("sed", "sed")
        box.write("exp/train.sh", "")
        box.write(".config/sotbus/login1.toml", CONFIG)
        yield box


@pytest.fixture
def laptop(login1):
    with PageBox("laptop") as box:
        remote = shlex.join(f"{name}={value}" for name, value in login1.environ.items())
        box.program("ssh", SSH.format(environ=remote))
        box.add_tool("env", "coreutils")
        box.write(".config/sotbus/laptop.toml", CONFIG)
        yield box


def test_ssh_accepts_the_config(tmp_path):
    config = tmp_path / "config"
    config.write_text(*code_blocks(read_section("Reach the cluster"), "text"))
    settings = subprocess.check_output([require_tool("ssh", "openssh-client"), "-F", config, "-G", "login1"], text=True)
    assert {"controlmaster auto", "controlpersist yes"} <= set(settings.splitlines())


@pytest.mark.slow
def test_a_job_over_ssh_wakes_the_agent_which_tells_the_phone(laptop, push_server):
    require_module("apprise", "apprise")
    you = PageTerminal(laptop, PYTHONPATH=str(SUPPORT / "short_rounds"))
    (set_up,) = code_blocks(read_section("Reach the cluster"), "sh")
    you.run(f"{set_up.strip()} --yes")
    (add,) = transcript(read_section("Connect your phone"))
    assert add.shown.splitlines()[-1] in you.run(f"echo '{push_server.ntfy}' | {add.command}")
    Reader(laptop=lambda: PageAgent(laptop, "paper")).follow(read_section("Run a job"))
    until(lambda: "paper-laptop" in str(push_server.posts))


@pytest.mark.slow
def test_the_reply_of_the_clusters_agent_waits_for_the_laptop_which_later_shows_its_death(laptop, login1, push_server):
    require_module("apprise", "apprise")
    _, linking, _, night = code_blocks(read_section("An agent on the login node"), "console")
    link, add = transcript(as_block(linking))
    you = PageTerminal(laptop)
    you.run("sotbus setup --yes")
    PageTerminal(login1).run("sotbus setup --yes")
    assert link.shown.removeprefix("...\n") in you.run(f"{link.command} --yes")
    assert add.shown.splitlines()[-1] in you.run(f"echo '{push_server.ntfy}' | {add.command} --all-boxes")

    paper = PageAgent(laptop, "paper")
    train = PageAgent(login1, "train")
    until(lambda: "train-login1@login1" in you.run("sotbus recipients"))
    task, job, reply, wake = map(as_block, re.split(r"(?=login1 \$|laptop \|)", night))
    reader = Reader(laptop=lambda: paper, login1=lambda: train)
    reader.follow(task)
    question = re.search(r", id (\w+)", train.run("sotbus poll"))[1]
    you.run("sotbus node stop")
    reader.follow(job)
    assert "succeeded" in train.run("sotbus poll")
    reader.follow(reply.replace("01KD...", question))
    you.run("sotbus node restart")
    reader.follow(wake)

    assert "loss 0.12" in paper.run("sotbus poll")
    train.run("sotbus run -- sleep 600")
    train.start("kill -KILL $$")
    (morning,) = transcript(read_section("The morning after"))
    until(lambda: "2 unread" in you.run(f"sleep 1; {morning.command}"), 150)  # the death is reported after a minute
    shown = re.sub(r" \d+[hm] ", " ... ", morning.shown)
    check_output(morning._replace(shown=shown), you.run(morning.command))
