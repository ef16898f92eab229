"""The recipes of the page about jobs. The one for Slurm is in tests/slurm."""

import json
import subprocess
import sys

import pytest
from support.doc_examples import code_blocks, page_section
from support.reader import PageAgent, PageBox, PageTerminal, Reader
from support.zmq_ends import reserved

pytestmark = pytest.mark.slow

TOKEN = "0123456789abcdef0123"

TRAIN = """\
import sys
assert sys.argv[1:] == ["--lr", "0.05"]
print("epoch 7: loss nan")
sys.exit("the loss has diverged")
"""


@pytest.fixture(scope="module")
def http_address():
    with reserved() as address:
        yield address.removeprefix("tcp://")


@pytest.fixture(scope="module")
def api(http_address):
    """The page's agent, on a box that is set up."""
    with PageBox("vm") as box:
        (token := box.write("token", TOKEN)).chmod(0o600)
        box.write(".config/sotbus/vm.toml", f'[http]\nlisten = "{http_address}"\ntoken_file = "{token}"\n')
        PageTerminal(box).run("sotbus setup --yes")
        yield PageAgent(box, "api")


def recipe(heading, language):
    [block] = code_blocks(page_section("jobs.md", heading), language)
    return block


def mail_after_wake(agent):
    """Wait until the agent is woken, and return each new message's sender and text, and a mark if it is quiet."""
    agent.later_output()
    lines = map(json.loads, agent.run("sotbus poll --json").splitlines())
    return [(line["from"], line["msg"], *(line["sotbus"].keys() & {"quiet"})) for line in lines]


def run_outside(box, *words, **environ):
    """Run a program that is in no session and has no terminal."""
    done = subprocess.run(
        words, env=environ, cwd=box.home, input="", capture_output=True, text=True, start_new_session=True, timeout=60
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_run_track_and_jobs_print_what_the_page_shows(api):
    api.box.write("api/train.py", TRAIN)
    pid = api.run("sleep 600 >/dev/null 2>&1 & echo $!").strip()
    reader = Reader(api=lambda: api)
    for heading in ("A local command", "Listing and cancelling"):
        reader.follow(page_section("jobs.md", heading).replace("pid:1234", f"pid:{pid}"))
    [(_, notice)] = mail_after_wake(api)
    assert notice.startswith(f'Job 2 "download" (pid:{pid}) ended with an unknown outcome')


def test_the_crontab_line_needs_only_the_environment_of_cron(api):
    api.box.write("backup.sh", "#!/bin/sh\necho disk full; exit 1\n").chmod(0o755)
    command = recipe("Cron", "crontab").split(maxsplit=5)[5]
    assert "%" not in command  # cron would turn it into a newline
    run_outside(api.box, "/bin/sh", "-c", command, HOME=str(api.box.home), PATH="/usr/bin:/bin", SHELL="/bin/sh")
    assert mail_after_wake(api) == [("backup · anon@alice.vm", "the backup failed; see ~/backup.log")]
    assert (api.box.home / "backup.log").read_text() == "disk full\n"


def test_the_curl_command_sends_once_even_if_it_is_repeated(api, http_address):
    api.box.add_tool("curl", "curl")
    environ = {"PATH": str(api.box.bin), "BUS_URL": f"http://{http_address}", "BUS_TOKEN": TOKEN, "BUILD": "7"}
    run_outside(api.box, "/bin/sh", "-ec", recipe("CI over HTTP", "sh") * 2, **environ)
    assert mail_after_wake(api) == [("ci · anon@alice.vm", "build 7 failed")]


def test_the_training_loop_reports_each_epoch_and_wakes_for_a_bad_one(api):
    stand_in = "train_one_epoch = iter([0.9, 0.5, float('nan')]).__next__\n"
    code = stand_in + recipe("A training loop in Python", "python")
    assert run_outside(api.box, sys.executable, "-c", code, **api.box.environ) == ""
    assert mail_after_wake(api) == [
        ("train · anon@alice.vm", "epoch 0: loss 0.90", "quiet"),
        ("train · anon@alice.vm", "epoch 1: loss 0.50", "quiet"),
        ("train · anon@alice.vm", "epoch 2: loss nan"),
    ]
