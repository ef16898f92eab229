"""State converges after the node has missed events, and work goes on after the model has failed."""

import resource
import time
from pathlib import Path

from harness.agents import Claude, Codex
from harness.apis import SECRET, ApiError
from harness.scenario import scenario
from harness.scenarios.jobs import start_job
from harness.terminal import BOUND_S, wait_until

from sotbus.core.wake.attempts import DELAYS_S


@scenario(Claude, Codex)
def node_restart(box, kind):
    agent = box.start(kind)
    box.sotbus("node", "restart")
    agent.check_wake()


@scenario(Claude, Codex)
def hook_starts_node(box, kind):
    box.kill_node()
    agent = box.launch(kind)
    box.expect_autostart()
    agent.expect_joined()
    agent.check_wake()


@scenario(Claude, Codex)
def missed_start(box, kind):
    with box.node_down():
        agent = box.launch(kind)
        agent.take_turn()
    agent.take_turn()
    agent.expect_joined()
    agent.check_wake(agent.id)


@scenario()
def missed_clear(box):
    agent = box.start(Claude)
    agent.take_turn()
    old = agent.id
    with box.node_down():
        agent.switch("/clear")
        agent.take_turn()
    agent.take_turn()
    parked = box.send(old, "queued")
    assert parked not in agent.check_wake(agent.id)
    agent.check_wake()


@scenario()
def node_cannot_write(box):
    """A file size limit of zero stands in for a full disk, during a /clear and a start."""
    cleared = box.start(Claude)
    cleared.take_turn()
    old, node = cleared.id, box.json("node")["pid"]
    limits = resource.prlimit(node, resource.RLIMIT_FSIZE)
    resource.prlimit(node, resource.RLIMIT_FSIZE, (0, limits[1]))
    cleared.switch("/clear")
    agents = (cleared, box.launch(Claude))
    for agent in agents:
        agent.take_turn()
    resource.prlimit(node, resource.RLIMIT_FSIZE, limits)
    for agent in agents:
        agent.take_turn()
    parked = box.send(old, "queued")
    for agent in agents:
        assert parked not in agent.check_wake(agent.id)


@scenario(Claude, Codex)
def missed_subagent_end(box, kind):
    parent = box.start(kind)
    parent.begin_turn()
    child = parent.subagent()
    address = f"{parent.id}/{child.id}"
    text = box.send(address, "queued")
    with box.node_down():
        parent.finish_subagent(child)
    parent.respond("done")
    parent.next_request("a held turn or a wake")
    assert text in parent.read_mail()
    parent.end_turn()
    assert "not in a turn" in box.sotbus("resolve", address)


@scenario()
def lost_database(box):
    first = box.start(Claude)
    first.take_turn()
    second = box.launch(Claude, "--resume", first.id)
    wait_until(lambda: box.handle_of(f"{first.id}~2"), "the second process joins")
    second.begin_turn()
    text = box.send(f"{first.id}~2")
    with box.node_down():
        assert (box.state / "node.db").exists()
        for path in box.state.glob("node.db*"):
            path.rename(box.home.path / path.name)
    third = box.launch(Claude, "--resume", first.id)
    wait_until(lambda: box.handle_of(f"{first.id}~3"), "the third process gets an unused number")
    third.begin_turn()
    assert text not in third.read_mail()
    assert text in second.read_mail()
    second.run("sotbus send person hello")
    assert f"{first.id}~2@" in box.sotbus("poll")


@scenario(Claude, Codex, own_command=True)
def damaged_installation(box, kind):
    for script in (None, "echo 'ModuleNotFoundError: sotbus' >&2; exit 1"):
        box.replace_command(script)
        agent = box.launch(kind, *(["--no-daemon"] if kind is Codex else []))
        agent.take_turn()
        agent.quit()


SHORT = {"PYTHONPATH": str(Path(__file__).parents[1] / "short_delays")}

QUIET_S = 20
"""Longer than two of the shortened delays."""


def start_impatient(box, kind):
    """Start an agent that gives up on a failing request within seconds."""
    return box.start(kind, environ=box.home.retry_once())


def end_job_during(agent, error):
    """End a job of an idle agent while its model fails, and wait until the wake has failed."""
    box, job = agent.box, start_job(agent)
    box.model.failing = error
    job.finish()
    expect_failed_wakes(agent, 1)
    return job


def expect_failed_wakes(agent, count):
    """Wait until this many more turns have reached the failing model, and have ended."""
    for _ in range(count):
        before = len(agent.box.model.failed)
        wait_until(lambda before=before: len(agent.box.model.failed) > before, "a request fails")
        wait_until(agent.is_idle, "the turn fails", 600)


def expect_work_finishes(agent, job, bound_s=BOUND_S):
    wait_until(lambda: agent.box.model.pending, "the agent goes on", bound_s)
    agent.next_request()
    mail = agent.read_mail()
    assert mail.count(job.result) == 1, mail
    assert "Your turn failed" not in mail
    agent.end_turn()
    job.expect_notice("read")


def expect_no_attempt(box):
    before = len(box.model.failed)
    time.sleep(QUIET_S)
    assert (len(box.model.failed), box.model.pending) == (before, [])


def inbox(box):
    """The text of the person's unread mail, which this marks as read."""
    text = box.sotbus("human")
    assert SECRET not in text
    return "" if text.startswith("No new messages") else text


@scenario(Claude, Codex, environ=SHORT)
def job_ends_during_a_limit(box, kind):
    """Codex is told when its limit resets. Claude Code, with an API key, is not."""
    agent = start_impatient(box, kind)
    resets_at = time.time() + (45 if kind is Codex else 3600)
    job = end_job_during(agent, ApiError(429, resets_at, is_plan=kind is Codex))
    if kind is Codex:
        box.send(agent.address)
        expect_no_attempt(box)
        box.sotbus("human", "send", agent.address, "is it back?")
        expect_failed_wakes(agent, 1)
    box.model.failing = None
    expect_work_finishes(agent, job)
    assert not inbox(box)


@scenario(Claude, Codex, environ=SHORT)
def job_ends_during_an_outage(box, kind):
    """The attempts outlast a restart of the node, and a budget that three wakes would use up."""
    box.reconfigure('[wake]\nretry = true\nbudget = 3\n[human]\ninbox = "human"')
    agent = start_impatient(box, kind)
    job = end_job_during(agent, ApiError(529))
    expect_failed_wakes(agent, 2)
    box.sotbus("node", "restart")
    expect_failed_wakes(agent, 2)
    box.model.failing = None
    expect_work_finishes(agent, job)
    expect_no_attempt(box)
    assert not inbox(box)


@scenario(Claude, Codex, environ=SHORT)
def job_ends_during_a_failed_login(box, kind):
    agent = start_impatient(box, kind)
    end_job_during(agent, ApiError(401))
    expect_no_attempt(box)
    report = wait_until(lambda: inbox(box), "the person is told", interval_s=2)
    assert (report.count("check its login"), agent.handle in report) == (1, True)
    box.sotbus("node", "restart")
    expect_no_attempt(box)
    assert not inbox(box)


def cut_short(box, kind):
    """Return an agent whose turn has failed after a tool call, and whose model keeps failing."""
    agent = start_impatient(box, kind)
    agent.begin_turn()
    agent.run_approved("true")
    box.model.failing = error = ApiError(529)
    agent.respond(error)
    agent.expect_idle()
    return agent


@scenario(Claude, Codex, environ=SHORT)
def error_in_a_turn(box, kind):
    agent = cut_short(box, kind)
    expect_failed_wakes(agent, 2)
    assert box.overview(agent)["unread"] == 1
    box.model.failing = None
    agent.next_request("an attempt")
    assert "Check what was already done" in agent.given_mail()
    agent.end_turn()
    expect_no_attempt(box)
    assert not box.overview(agent).get("unread")


@scenario(Claude, Codex, environ=SHORT)
def escape_ends_the_attempts(box, kind):
    agent = cut_short(box, kind)
    box.model.failing = None
    agent.next_request("an attempt")
    agent.interrupt()
    expect_no_attempt(box)
    assert not box.overview(agent).get("unread")


@scenario(Claude, Codex, environ=SHORT)
def typing_ends_the_attempts(box, kind):
    """The notice is unread by then, and must not extend the person's turn."""
    agent = cut_short(box, kind)
    expect_failed_wakes(agent, 1)
    box.model.failing = None
    agent.begin_turn()
    wait_until(lambda: not box.overview(agent).get("unread"), "the notice is withdrawn")
    agent.end_turn()
    expect_no_attempt(box)


@scenario(environ=SHORT)
def clear_ends_the_attempts(box):
    """The unread notice does not pass to the new conversation."""
    agent = cut_short(box, Claude)
    expect_failed_wakes(agent, 1)
    agent.new_conversation()
    box.model.failing = None
    expect_no_attempt(box)
    assert not box.overview(agent).get("unread")


@scenario(background=True, environ=SHORT)
def claude_continues_by_itself(box):
    agent = box.start(Claude, environ=box.home.subscribe())
    job = start_job(agent)
    box.model.failing = ApiError(429, time.time() + 30, is_plan=True)
    job.finish()
    expect_failed_wakes(agent, 1)
    box.model.failing, wakes = None, box.wakes()
    expect_work_finishes(agent, job, 300)
    assert box.wakes() == wakes


@scenario(environ=SHORT)
def limit_menu_is_named(box):
    """Claude Code opens a menu if the reset is days away. The person's mail wakes it once that is closed."""
    agent = box.start(Claude, environ=box.home.subscribe())
    job = start_job(agent)
    box.model.failing = ApiError(429, time.time() + 3 * 86400, is_plan=True)
    job.finish()
    agent.terminal.expect("Stop and wait for limit to reset")  # Claude Code does not report idle while the menu is open
    wait_until(lambda: box.overview(agent).get("status", {}).get("menu"), "top names the menu")
    box.model.failing = None
    recipient = box.json("human", "send", agent.id, "go on")["recipient"]
    assert "answered the menu" in recipient["note"], recipient
    assert not recipient["wakes"]
    wait_until(lambda: "answer the menu" in str(box.json("top")["needs"]), "its row gives the remedy")
    agent.terminal.press("Escape")
    agent.next_request("the wake for the person's mail")


@scenario(background=True, environ=SHORT)
def cancelled_wait_is_not_retried(box):
    agent = box.start(Claude, environ=box.home.subscribe())
    resets_at = time.time() + 60
    end_job_during(agent, ApiError(429, resets_at, is_plan=True))
    wait_until(lambda: "continues by itself" in str(box.overview(agent)), "Claude Code waits for the reset")
    agent.terminal.press("Escape")
    wait_until(lambda: "continues by itself" not in str(box.overview(agent)), "the wait is cancelled")
    box.model.failing = None
    wait_until(lambda: time.time() > resets_at, "the limit resets")
    expect_no_attempt(box)


@scenario(background=True)
def new_ends_the_attempts(box):
    """With the default delays, so that no attempt is due before /new."""
    agent = cut_short(box, Codex)
    due_at = time.time() + DELAYS_S[0]
    agent.terminal.enter("/new")
    box.model.failing = None
    wait_until(lambda: time.time() > due_at, "the first attempt would be due", 2 * DELAYS_S[0])
    expect_no_attempt(box)


@scenario(Claude, Codex, background=True)
def long_outage(box, kind):
    """Thirteen minutes, with the default delays of sotbus and of the agent."""
    agent = box.start(kind)
    job, began = start_job(agent), time.monotonic()
    box.model.failing = ApiError(529)
    job.finish()
    time.sleep(13 * 60)
    box.model.failing = None
    expect_work_finishes(agent, job, 20 * 60)
    report = wait_until(lambda: inbox(box), "the person is told", interval_s=2)
    print(f"NOTE finished after {time.monotonic() - began:.0f} s, {box.wakes()} wakes, {len(box.model.failed)} errors")
    assert report.count("cannot reach its model") == 1
