"""Codex's commands and keys that go on in another thread, or copy one."""

from harness.agents import Codex, unique
from harness.scenario import scenario
from harness.scenarios.extensions import expect_no_turn
from harness.scenarios.jobs import check_result, start_job
from harness.scenarios.spawning import resume, spawn_worker
from harness.terminal import wait_until


def leave(agent, command, *answers):
    """Type a command that leaves the conversation, and wait for its end."""
    agent.terminal.enter(command)
    if answers:
        agent.terminal.answer(*answers)
    wait_until(lambda: not agent.box.recipient(agent.id)["live"], "the old conversation ends", bound_s=30)


def go_on(agent):
    """Take a turn in the conversation that the terminal now shows, and check that it has the old one's handle."""
    old, handle = agent.id, agent.handle
    agent.expect_ready()
    agent.expect_joined()
    assert agent.id != old
    assert agent.handle == handle


def start_named(box, *options):
    """Start a session with a handle that no new session would get by chance, beside one that must be left alone."""
    first = box.start(Codex, *options)
    bystander, agent = box.start(Codex, *options), box.start(Codex, *options)
    first.quit()
    wait_until(lambda: first.handle not in box.live_handles(), "the first handle is free")
    return agent, bystander


@scenario()
def new_and_clear_codex(box):
    agent, bystander = start_named(box)
    for command, job in (("/clear", start_job(agent)), ("/new", start_job(agent))):
        leave(agent, command)
        go_on(agent)
        check_result(agent, job)
    bystander.check_wake()


@scenario()
def new_terminal_beside_a_quit_codex(box):
    """One conversation ends just as the other is opened, as at /new. Its job's result must wait for its resume."""
    agent, _ = start_named(box)
    job = start_job(agent)
    stranger = Codex(box, box.terminal("codex"))
    stranger.expect_prompt()
    leave(agent, "/quit")
    stranger.expect_ready()
    stranger.expect_joined()
    assert stranger.handle != agent.handle
    resume(box, agent, agent.id)
    agent.end_turn()
    check_result(agent, job)


@scenario()
def change_of_folder_codex(box):
    """The user goes on in a copy, which gets all that the original had."""
    (box.home.project / "src").mkdir()
    (box.home.project / "src/main.py").touch()
    box.run("git", "init", "-q")
    box.run("git", "add", "src")
    box.run("git", "-c", "user.name=me", "-c", "user.email=me@example.org", "commit", "-m", "Start")
    agent, bystander = start_named(box)
    moves = (
        ("/cd src",),  # on a busy box, Codex may drop the slashes of a path that is typed fast
        ("/worktree", "Continue current conversation", "1"),
        ("/fork", "Create new Git worktree", "2"),
    )
    jobs = [start_job(agent) for _ in moves]
    for keys, job in zip(moves, jobs, strict=True):
        old = agent.id
        leave(agent, *keys)
        go_on(agent)
        check_result(agent, job)
    text = box.send(old, "delivered")
    agent.next_request("the wake for mail to the old ID")
    assert text in agent.read_mail()
    agent.end_turn()
    bystander.check_wake()


@scenario()
def fork_in_place_codex(box):
    """The original stays open, and the command center shows it."""
    original = box.start(Codex)
    job, copy = start_job(original), Codex(box, original.terminal)
    copy.terminal.enter("/fork")
    copy.terminal.expect("Fork created")
    copy.take_turn()
    copy.expect_joined()
    assert copy.handle != original.handle
    copy.check_wake()
    check_result(original, job)
    copy.terminal.press("Left")
    wait_until(lambda: copy.terminal.count("Ready") == 2, "the command center lists both")


def implement_plan_afresh(agent):
    """Approve a plan with a clear context. The new conversation is prompted while the old one is still ending."""
    old, handle = agent.id, agent.handle
    agent.terminal.enter("/plan")
    agent.terminal.expect("Plan mode")
    agent.begin_turn()
    agent.respond("<proposed_plan>\nDo it.\n</proposed_plan>")
    agent.terminal.answer("clear context", "2", "Enter")
    agent.adopt("approved plan")
    agent.expect_joined()
    assert agent.id != old
    assert agent.handle == handle
    agent.end_turn()


@scenario()
def plan_with_clear_context_codex(box):
    agent, _ = start_named(box)
    job = start_job(agent)
    implement_plan_afresh(agent)
    check_result(agent, job)


@scenario()
def copies_beside_the_original_codex(box):
    """After ``codex fork`` and ``/side`` both go on, so the copy gets a handle of its own, once it is prompted."""
    agent = box.start(Codex)
    job = start_job(agent)
    fork = Codex(box, box.terminal("codex", "fork", agent.id))
    fork.expect_prompt()
    agent.terminal.enter("/side")
    agent.terminal.expect("Ask a follow-up")
    assert box.live_handles() == {agent.handle}
    side = Codex(box, agent.terminal)
    for copy in (fork, side):
        copy.take_turn()
        copy.expect_joined()
    assert len(box.live_handles()) == 3
    check_result(agent, job)
    agent.check_wake()
    side.check_wake()
    assert box.recipient(side.id)["label"] == side.handle, "its generated title is no name"


@scenario()
def spawned_session_goes_on_codex(box):
    """Its process has one identity, which a side chat must not take."""
    box.start(Codex).quit()  # reviews the hooks
    agent = spawn_worker(box, Codex, unique("task"))
    agent.read_mail()
    agent.end_turn()
    job = start_job(agent)
    leave(agent, "/new")
    go_on(agent)
    check_result(agent, job)
    job = start_job(agent)
    implement_plan_afresh(agent)
    check_result(agent, job)
    agent.terminal.enter("/side")
    agent.terminal.expect("Ask a follow-up")
    Codex(box, agent.terminal).take_turn()
    agent.check_wake()


@scenario()
def review_gets_no_mail_codex(box):
    """The reviewer's hooks pass the session's ID."""
    agent, reviewer = box.start(Codex), Codex(box)
    subject = unique("subject")
    agent.terminal.enter(f"/review {subject}")
    reviewer.adopt(subject)
    text = box.send(agent.address)
    reviewer.run("true")
    assert text not in reviewer.request.everything
    reviewer.respond("fine")
    agent.next_request("the wake after the review")
    assert text in agent.read_mail()
    agent.end_turn()


@scenario()
def rewind_and_quit_codex(box):
    """Both end the conversation, so mail waits and starts no turn. The next prompt brings it back."""
    agent, _ = start_named(box)
    old, handle = agent.id, agent.handle
    agent.take_turn()
    agent.terminal.press("Escape")
    wait_until(lambda: agent.terminal.count("rewind") or agent.terminal.press("Escape"), "the transcript", interval_s=1)
    agent.terminal.answer("↵ rewind", "Enter")
    wait_until(lambda: not box.recipient(old)["live"], "the conversation is reloaded")
    agent.terminal.press("C-u")
    agent.take_turn()
    agent.expect_joined()
    assert (agent.id, agent.handle) == (old, handle)
    agent.check_wake()
    leave(agent, "/quit")
    box.send(agent.id, "queued")
    expect_no_turn(box)
