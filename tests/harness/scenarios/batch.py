"""Hooks never block a non-interactive run."""

import shlex

from harness.agents import Claude, Codex
from harness.model import steps
from harness.scenario import scenario

COMMANDS = {Claude: ("claude", "-p"), Codex: ("codex", "exec", "--skip-git-repo-check")}


def review_hooks(box, kind):
    """``codex exec`` silently skips hooks that have not been reviewed in a terminal."""
    if kind is Codex:
        box.start(Codex, "--no-daemon").quit()


def check_run(box, kind):
    done = box.run(*COMMANDS[kind], steps("hello"))
    assert done.stdout.strip() == "hello"
    if kind is Codex:
        assert "hook: Stop Completed" in done.stderr


@scenario(Claude, Codex)
def print_mode(box, kind):
    review_hooks(box, kind)
    check_run(box, kind)
    assert not box.live_handles()


@scenario(Claude, Codex)
def print_mode_without_node(box, kind):
    review_hooks(box, kind)
    with box.node_down():
        check_run(box, kind)


@scenario(Claude, Codex)
def print_mode_with_autostart(box, kind):
    """A node that a hook starts must not keep the run's pipes open."""
    review_hooks(box, kind)
    box.kill_node()
    check_run(box, kind)
    box.expect_autostart()


@scenario()
def nested_print_mode(box):
    """The inner run inherits the outer session's pane and environment, but not its mail."""
    agent = box.start(Claude, in_tmux=True)
    agent.begin_turn()
    text = box.send(agent.address)
    command = shlex.join(("claude", "-p", steps({"run": "sotbus poll"}, "hello")))
    assert "hello" in agent.call_approved({"run": command})
    assert text in agent.read_mail()
    agent.end_turn()
    agent.check_wake()
