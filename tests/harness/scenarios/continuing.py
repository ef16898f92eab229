"""A conversation is continued in a second terminal while its first process runs, as after a dropped login."""

from harness.agents import MESSAGE_ID, Claude, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.jobs import check_result, expect_result, start_job
from harness.scenarios.spawning import resume
from harness.terminal import wait_until


def continue_beside(first):
    """Continue an agent's conversation in a second terminal, and return that agent."""
    box, kind = first.box, type(first)
    second = kind(box, box.terminal(kind.PROGRAM, "--continue"))
    if kind is Claude:
        second.expect_ready()
    else:
        second.expect_prompt()
    second.id = first.id
    second.handle = wait_until(lambda: box.handle_of(f"{first.id}~2"), "the second process joins")
    if kind is not Claude:
        second.thread = first.thread
    return second


def ask_person(agent):
    """Ask in a turn of its own, and return the question's ID."""
    agent.begin_turn()
    agent.run_approved(f"sotbus send --expect 1h person {unique('question')}")
    agent.end_turn()
    return MESSAGE_ID.search(agent.box.sotbus("poll"))[0]


def check_answer(agent, question):
    """Check that the idle agent is woken by the reply, and can answer it."""
    box, answer, thanks = agent.box, unique("answer"), unique("thanks")
    before = box.wakes()
    reply = box.json("reply", question, answer)["id"]
    agent.expect_wake(before)
    assert (agent.given_mail() or agent.read_mail()).count(answer) == 1
    agent.run_approved(f"sotbus reply {reply} {thanks}")
    agent.end_turn()
    assert thanks in box.sotbus("poll")


def expect_nothing_stranded(box):
    overview = box.json("top")
    assert not overview["needs"], overview["needs"]
    assert all(row["state"] != "parked" for row in overview["sessions"]), overview["sessions"]


@scenario(Claude, Pi, Hermes, Opencode1)
def continued_then_closed(box, kind):
    first = box.start(kind)
    job, question = start_job(first), ask_person(first)
    second = continue_beside(first)
    first.quit()
    check_result(second, job)
    check_answer(second, question)
    assert "ambiguous" in box.sotbus("send", "--json", first.id, "ordinary", status=1)
    expect_nothing_stranded(box)


@scenario(Claude, Pi, Hermes, Opencode1)
def continued_then_killed(box, kind):
    """The result is filed for the first process, which is killed before it reads it."""
    first = box.start(kind)
    job = start_job(first)
    second = continue_beside(first)
    box.sotbus("pause", first.id)
    job.finish()
    job.expect_notice("unread")
    before = box.wakes()
    first.kill()
    expect_result(second, job, before)
    expect_nothing_stranded(box)


@scenario(Opencode2)
def continued_in_the_service(box, kind):
    """Both terminals show one conversation of the service, so there is no fork."""
    first = box.start(kind)
    job = start_job(first)
    second = kind(box, box.terminal(kind.PROGRAM, "--continue"))
    second.expect_prompt()
    second.terminal.expect(job.name)
    second.id, second.thread = first.id, first.thread
    first.quit()
    check_result(second, job)


@scenario()
def fork_ends_first_claude(box):
    first = box.start(Claude)
    first.take_turn()
    second = continue_beside(first)
    job, question = start_job(second), ask_person(second)
    second.quit()
    check_result(first, job)
    check_answer(first, question)


@scenario()
def continued_then_cleared_claude(box):
    first = box.start(Claude)
    job = start_job(first)
    second = continue_beside(first)
    first.kill()
    box.sotbus("node", "restart")
    second.new_conversation()
    second.take_turn()
    check_result(second, job)


@scenario()
def remedy_for_stranded_mail_claude(box):
    first = box.start(Claude)
    first.take_turn()
    second = continue_beside(first)
    box.sotbus("pause", first.id)
    text = box.send(first.handle)
    first.kill()
    remedy = f"close {second.handle}, then run 'sotbus spawn --resume {first.handle}'"
    wait_until(lambda: remedy in str(box.json("top")), "top shows the remedy")
    second.quit()
    resume(box, first, first.handle)
    assert text in first.read_mail()
