"""With ``--json``, a command that fails prints its error as JSON."""

import fcntl
import json

import pytest
from support.agent_world import conversation

from sotbus.cli.commands import whole_tree

ARGUMENTS = {
    "send": "guard hello", "ask": "guard hello", "reply": "ID hello", "inbox": "--for child", "thread": "ID",
    "message": "ID", "resolve": "guard", "status": "working tests", "run": "true", "track": "pid:2", "show": "web",
}  # fmt: skip
SUBCOMMANDS = {"keys": "show", "config": "show"}
WITH_JSON = [name for name, parser in whole_tree()[1].items() if parser.option("--json") and name != "doctor"]


@pytest.mark.parametrize("command", [*SUBCOMMANDS, *WITH_JSON])
def test_every_command_reports_a_broken_config(world, command):
    (world.base / "c.toml").write_text("hom = 1\n")
    words = f"--config c.toml {command} {SUBCOMMANDS.get(command, '')} --json {ARGUMENTS.get(command, '')}".split()
    done = world.run(*words, cwd=world.base)
    error = json.loads(done.stdout)
    assert (done.returncode, error["error"]) == (1, "bad_request")
    assert "c.toml:1:" in error["detail"]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("line", "status", "code"),
    [
        ("lisst --json", 2, "usage"),
        ("log --json --since 2027-25-01T00:00:00Z", 2, "usage"),
        ("send --json", 1, "usage"),
        ("send --urgent --json guard hello", 1, "usage"),
        ("ask --json --wait=soon guard hello", 1, "usage"),
        ("poll --json", 1, "not_joined"),
        ("whoami --json", 1, "not_joined"),
        ("node --json", 1, "unavailable"),
    ],
)
def test_error_codes(world, line, status, code):
    done = world.sotbus("a", *line.split())
    error = json.loads(done.stdout)
    assert (done.returncode, error["error"]) == (status, code)
    assert error["detail"] in done.stderr


def test_json_in_a_text_is_not_the_option(world):
    assert world.sotbus("a", "reply", "ID", "--", "try", "--json").stdout.startswith("FAILED -> ID")


@pytest.mark.never_rerun
def test_a_locked_mailbox_is_an_error_and_an_empty_one_is_not(world):
    world.sotbus("a", "join")
    done = world.sotbus("a", "poll", "--json", "--wait", "10ms")
    assert (done.returncode, done.stdout) == (75, "")
    world.sotbus("a", "send", "@a-vm", "hello")
    with world.inbox("a-vm").with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for command in ("poll", "unread", "log"):
            done = world.sotbus("a", command, "--json", env={"SOT_INBOX_READ_WAIT_SECS": "0.01"})
            assert (done.returncode, json.loads(done.stdout)["error"]) == (75, "busy")


def test_errors_of_the_node(desk):
    reader = desk.codex(conversation(1))
    assert json.loads(desk.sender.run("resolve", "--json", " ")[1])["error"] == "bad_request"
    assert json.loads(desk.sender.run("message", "--json", "nothing")[1])["error"] == "not_found"
    status, out, _ = desk.sender.run("ask", "--json", "--wait=10ms", "--expires=1h30m", conversation(1), "-5 degrees?")
    error = json.loads(out)
    assert (status, error["error"]) == (75, "timeout")
    assert json.loads(desk.sender.run("message", "--json", error["id"])[1])["state"] == "filed"
    assert reader.poll() == ["-5 degrees?"]
