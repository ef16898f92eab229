"""Hooks never block a non-interactive run."""

import shlex

from harness.agents import Claude, Codex, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.model import steps
from harness.scenario import scenario
from harness.terminal import wait_until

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


@scenario(Claude, Codex, Pi, Hermes, Opencode1, Opencode2)
def one_shot_beside_waiting_mail(box, kind):
    """The run takes the handle of a closed conversation. It gets new mail, but leaves what waited."""
    closed = box.start(kind, *(["--no-daemon"] if kind is Codex else []))
    closed.take_turn()
    box.sotbus("pause", closed.handle)
    earlier = box.send(closed.address)
    closed.quit()
    wait_until(lambda: not box.live_handles(), "it leaves")

    prompt, run = unique("prompt"), kind(box)
    terminal = box.terminal(*((*COMMANDS[kind], prompt) if kind in COMMANDS else kind.batch_command(prompt)))
    run.adopt(prompt)
    run.run("sleep 1")
    assert wait_until(box.live_handles, "the run joins") == {closed.handle}
    run.run("sleep 3")
    later = box.send(closed.address)

    def is_told():
        run.run("sleep 1")
        return later in run.request.everything

    wait_until(is_told, "the run gets the new mail")
    assert earlier not in run.request.everything
    assert "is waiting for @" not in run.request.everything
    run.respond("done")
    terminal.expect_end()
    wait_until(lambda: not box.live_handles(), "the run leaves")

    assert closed.id in box.sotbus("spawn", "--resume", closed.handle)
    closed.next_request("the turn after the resume")
    assert earlier in closed.read_mail()
