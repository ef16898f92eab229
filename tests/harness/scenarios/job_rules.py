"""The permission rules of docs/jobs.md let an agent run its jobs without a dialog, and nothing else."""

import os
import re
import shlex

from harness.agents import Claude, Codex
from harness.scenario import scenario
from harness.scenarios.jobs import PROMISE
from support.doc_examples import code_blocks, page_section

SECTION = page_section("jobs.md", "Permissions and sandboxes")

DIALOGS = {Claude: "Do you want to", Codex: "Yes, proceed"}

WAITS = "#!/bin/sh\nexec sleep 600\n"


def documented(language):
    [block] = code_blocks(SECTION, language)
    return block


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755 if text.startswith("#!") else 0o644)


def add_rules(box):
    write(box.home.project / ".claude/settings.local.json", documented("json"))
    write(box.home.path / ".codex/rules/sotbus.rules", documented("starlark"))


def add_programs(box, programs):
    folder = box.home.path / ".local/bin"
    for name, text in programs.items():
        write(folder / name, text)
    box.environ["PATH"] = f"{folder}{os.pathsep}{box.environ['PATH']}"
    write(box.home.path / ".profile", f"PATH={shlex.quote(box.environ['PATH'])}\n")


def start(box, kind, mode="manual"):
    """Start an agent that asks about whatever no rule allows, and begin a turn."""
    agent = box.start(kind, *(("--permission-mode", mode) if kind is Claude else ()))
    agent.begin_turn()
    return agent


def expect_dialog(agent, command):
    """Check that a command waits for the user, then approve it."""
    dialog = DIALOGS[type(agent)]
    agent.respond({"run": command, "more": agent.OUTSIDE_SANDBOX if isinstance(agent, Codex) else {}})
    agent.terminal.answer(dialog, "Enter")
    return agent.next_request().text("tool")


@scenario(Claude, Codex)
def job_rules_are_narrow(box, kind):
    """The jobs never end, so that no notice arrives. Claude Code may edit the project, but not the wrapper."""
    add_rules(box)
    add_programs(box, {"hpc-sbatch": WAITS, "hpc-sbatch2": WAITS, "sbatch": "#!/bin/sh\necho stand-in; exit 1\n"})
    write(box.home.project / "train.sh", WAITS)
    agent = start(box, kind, "acceptEdits")
    for options in ("", "--expect 2h "):
        assert PROMISE in agent.run(f"sotbus run {options}-- ./train.sh --lr 0.1")
        assert PROMISE in agent.run(f"sotbus run {options}-- hpc-sbatch exp -J 'a b' train.sh")
        assert re.search("stand-in|slurm", agent.run(f"sotbus run {options}-- sbatch train.sh"))
    assert PROMISE in agent.run("sotbus run -- sleep 1800")
    assert "job 1" in agent.run("sotbus track --expect 6h 1")
    assert "hpc-sbatch" in agent.run("sotbus jobs")
    assert "unknown job" in agent.run("sotbus jobs cancel 99")
    for command in (
        "sotbus run -- hpc-sbatch2 exp train.sh",
        "sotbus run --expect 3h -- hpc-sbatch exp train.sh",
        "sotbus run --name a -- hpc-sbatch2 -- hpc-sbatch exp train.sh",
        "LR=1 sotbus run -- ./train.sh",
        "echo >> ~/.local/bin/hpc-sbatch",
    ):
        expect_dialog(agent, command)
    agent.end_turn()
    assert not box.diagnosis("run-rules").get("remedy")


@scenario()
def job_rule_in_claude_sandbox(box):
    add_rules(box)
    box.home.set_claude(sandbox={"enabled": True})
    agent = start(box, Claude)
    assert "outside the sandbox" in agent.run("sotbus run -- sleep 1800")
    assert PROMISE in agent.run("sotbus run -- sleep 1800", **Claude.OUTSIDE_SANDBOX)
    agent.end_turn()


@scenario(Claude, Codex)
def doctor_finds_the_rule_that_a_dialog_saves(box, kind):
    agent = start(box, kind)
    more = {**Codex.OUTSIDE_SANDBOX, "prefix_rule": ["sotbus", "run"]} if kind is Codex else {}
    agent.respond({"run": "sotbus run -- sleep 1800", "more": more})
    agent.terminal.answer("t ask again for", "2")
    agent.next_request()
    assert PROMISE in agent.run("sotbus run -- sh -c 'exec sleep 1800'")
    agent.end_turn()
    check = box.diagnosis("run-rules")
    assert (check["status"], "sotbus run" in check["text"], bool(check["remedy"])) == ("ok", True, True), check
