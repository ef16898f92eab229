"""An agent starts a job, ends its turn, and is woken once with the result."""

import json
import shlex

from harness.agents import Claude, Codex, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.extensions import expect_no_turn
from harness.terminal import wait_until

PROMISE = "will wake you"


class Job:
    """A command that waits until the scenario ends it, and then prints a text that is not in its command line."""

    def __init__(self, box):
        self.box, self.name, self.result = box, unique("job"), unique("result")
        self._gate = box.home.project / self.name
        script = box.home.project / f"{self.name}.sh"
        script.write_text(f"until [ -e {self._gate} ]; do sleep 0.1; done; echo {self.result}; exit 3\n")
        self.command = f"sotbus run --name {self.name} -- sh {script.name}"

    def listed(self):
        jobs = map(json.loads, self.box.sotbus("jobs", "--json").splitlines())
        return next((job for job in jobs if job["name"] == self.name), None)

    def finish(self):
        assert not self.listed().get("outcome"), "the job did not survive"
        self.release()

    def release(self):
        self._gate.touch()

    def expect_notice(self, state):
        return wait_until(lambda: (job := self.listed()).get("notice") == state and job, f"the notice is {state}")


def start_job(agent):
    """Start a job in a turn of its own."""
    job = Job(agent.box)
    agent.begin_turn()
    assert "sotbus run -- COMMAND" in agent.request.everything
    assert PROMISE in agent.run_approved(job.command)
    agent.end_turn()
    return job


def expect_result(agent, job, wakes_before):
    """Check that the idle agent is woken once, and reads the job's result once."""
    agent.expect_wake(wakes_before)
    mail = agent.read_mail()
    assert mail.count(job.result) == 1, mail
    assert "status 3" in mail, mail
    agent.end_turn()
    expect_no_turn(agent.box)
    assert agent.box.wakes() == wakes_before + 1
    job.expect_notice("read")


def check_result(agent, job):
    """Check that the agent sleeps while the job runs, and gets the result when it ends."""
    expect_no_turn(agent.box)
    before = agent.box.wakes()
    job.finish()
    expect_result(agent, job, before)


@scenario(Claude, Codex, Pi)
def job_wakes(box, kind):
    agent = box.start(kind)
    check_result(agent, start_job(agent))


@scenario(Opencode1, Opencode2)
def job_in_first_turn(box, kind):
    """The conversation joins before its terminal reports that it shows it."""
    agent = kind(box, box.terminal(kind.PROGRAM))
    agent.expect_prompt()
    job = Job(box)
    agent.begin_turn()
    agent.expect_joined()
    assert PROMISE in agent.run(job.command)
    agent.end_turn()
    check_result(agent, job)


@scenario(Claude, Pi, Hermes, Opencode1, Opencode2)
def job_after_clear(box, kind):
    """One job ends after a single change of conversation, and the other after two."""
    agent = box.start(kind)
    for job in (start_job(agent), start_job(agent)):
        agent.new_conversation()
        agent.take_turn()
        check_result(agent, job)


@scenario()
def job_after_clear_codex(box):
    agent = box.start(Codex, "--no-daemon")
    for command, job in (("/clear", start_job(agent)), ("/new", start_job(agent))):
        agent.new_conversation(command)
        check_result(agent, job)


@scenario(Claude, Codex)
def job_after_resume(box, kind):
    options, resume = ((), "--resume") if kind is Claude else (("--no-daemon",), "resume")
    agent = box.start(kind, *options)
    job = start_job(agent)
    agent.quit()
    wait_until(lambda: not box.live_handles(), "the agent leaves")
    job.finish()
    assert "parked" in job.expect_notice("unread")["notice_detail"]
    before = box.wakes()
    resumed = kind(box, box.terminal(kind.PROGRAM, *options, resume, agent.id))
    resumed.id = agent.id
    if kind is Claude:
        expect_result(resumed, job, before)
        return
    resumed.expect_prompt()  # Codex runs no hook before the first prompt
    resumed.begin_turn()
    resumed.respond("done")
    assert "New sot-comm mail" in resumed.next_request().text()
    assert resumed.read_mail().count(job.result) == 1
    resumed.end_turn()
    expect_no_turn(box)


@scenario(Pi)
def job_after_reopening(box, kind):
    """A closed Pi takes no mail, so the node keeps the notice."""
    agent = box.start(kind)
    job = start_job(agent)
    agent.quit()
    wait_until(lambda: not box.live_handles(), "the agent leaves")
    job.finish()
    job.expect_notice("undelivered")
    before = box.wakes()
    reopened = kind(box, box.terminal("pi", "--continue"))
    reopened.id = agent.id
    expect_result(reopened, job, before)


@scenario(Claude, Codex)
def job_in_sandbox(box, kind):
    box.home.set_claude(sandbox={"enabled": True})
    agent, job = box.start(kind), Job(box)
    agent.begin_turn()
    refusal = agent.call_approved({"run": job.command})
    assert "approve this one command outside the sandbox" in refusal, refusal
    assert job.listed() is None
    assert box.run("pgrep", "-f", job.name, status=None).returncode == 1
    assert PROMISE in agent.run_outside_sandbox(job.command)
    agent.end_turn()
    agent.read_mail = lambda: agent.tool("inbox")
    check_result(agent, job)


@scenario(Claude, Codex)
def job_of_subagent(box, kind):
    parent, job = box.start(kind), Job(box)
    parent.begin_turn()
    child = parent.subagent()
    assert "started job" in parent.run_approved(job.command, child)
    parent.finish_subagent(child)
    parent.end_turn()
    check_result(parent, job)


@scenario()
def job_in_print_mode(box):
    """Nothing wakes ``claude -p``, so nothing may promise that."""
    job = Job(box)
    agent = Claude(box, box.terminal("claude", "-p", "a task", "--allowedTools", "Bash"))
    agent.adopt("a task")
    assert "sotbus run -- COMMAND and end your turn" not in agent.request.everything
    said = agent.run(job.command)
    assert "sotbus poll --wait" in said, said
    assert PROMISE not in said, said
    job.finish()
    assert job.result in agent.run("sotbus poll --wait")
    agent.respond("done")
    agent.terminal.expect_end()


@scenario()
def nohup_line(box):
    """Models write this line unprompted."""
    agent, job = box.start(Claude), Job(box)
    script = f"sh {job.name}.sh; sotbus send {agent.address} {job.result}"
    agent.begin_turn()
    agent.run_approved(f"nohup sh -c {shlex.quote(script)} &")
    agent.end_turn()
    expect_no_turn(box)
    before = box.wakes()
    job.release()
    agent.expect_wake(before)
    assert job.result in agent.read_mail()
    agent.end_turn()
