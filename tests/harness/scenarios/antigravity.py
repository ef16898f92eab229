"""The Antigravity SDK with its real engine, with and without ``sotbus_antigravity.sdk``."""

import json
import re
import time
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from harness.agents import MESSAGE_ID, SHELL_TEXT, unique
from harness.drivers.antigravity import Program
from harness.model import ERROR
from harness.scenario import scenario
from harness.terminal import wait_until

QUIET_S = 5
"""How long a scenario watches for a turn that must not start: more than two passes of the node's wake loop."""


def expect_no_turn(box, may_repeat=None):
    time.sleep(QUIET_S)
    if may_repeat is not None:
        box.model.pending[:] = [other for other in box.model.pending if other.everything != may_repeat.everything]
    assert not box.model.pending


def expect_parked(box, agent):
    """Return the text of a message that is queued for it."""
    wait_until(lambda: not box.recipient(agent.id).get("live"), f"{agent.id} ends")
    return box.send(agent.id, "queued")


def expect_no_process_left():
    def left():
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if re.search(rb"localharness|worker\.py|\0hook\0|sleep\x00600", path.read_bytes()):
                    return True
        return False

    wait_until(lambda: not left(), "the engine and the hooks exit", 10)


def sender_of(box, text):
    """The attested sender of a message to the person."""
    (message,) = (json.loads(line) for line in box.sotbus("poll", "--json").splitlines() if text in line)
    assert message["sotbus"]["origin"]["attested"]
    return message["sotbus"]["origin"]["id"]


@scenario(needs=[Program])
def sdk_commands(box):
    """Without the helper, the engine's commands are one session."""
    program, text = Program(box), unique("text")
    agent = program.open(plain=True)
    agent.begin_turn()
    (native,) = re.findall(r"\b[0-9a-f]{32}\b", agent.run("printenv ANTIGRAVITY_CONVERSATION_ID"))
    agent.run("sotbus join --name plain")
    agent.expect_joined()
    assert (agent.id, agent.handle) == (str(UUID(native)), "plain")
    agent.run(f"sotbus send person@{box.node_name} {text}")
    assert sender_of(box, text) == agent.id
    assert box.send(agent.id) in agent.run("sotbus poll")
    agent.end_turn()
    assert "@plain must poll" in box.sotbus("doctor")
    agent.close()
    queued = expect_parked(box, agent)

    resumed = program.open(plain=True, resume=native)
    resumed.begin_turn()
    assert queued in resumed.run("sotbus join && sotbus poll")
    resumed.end_turn()
    resumed.close()
    program.finish()


@scenario(needs=[Program])
def sdk_default_policies(box):
    """They deny the shell, and allow the tools."""
    program, text = Program(box, SDK_DEFAULT_POLICIES="1"), unique("text")
    agent = program.start(tools=True)
    mail = box.send(agent.id)
    agent.expect_wake()
    assert mail in agent.given_mail() + agent.tool("inbox")
    assert "denied" in agent.run("true").lower()
    agent.tool("send", to="person", text=text)
    assert sender_of(box, text) == agent.id
    agent.respond("done")
    agent.close()
    program.finish()


@scenario(needs=[Program])
def sdk_wake(box):
    program = Program(box)
    agent = program.start()
    for is_first in (True, False):
        text = box.send(agent.id)
        agent.expect_wake()
        assert ("Your address is" in agent.request.text()) == is_first
        assert text in agent.read_mail()
        agent.respond("done")
        wait_until(lambda: "would be woken" in box.sotbus("doctor", status=None), "it waits for mail")
        if is_first:
            box.sotbus("node", "restart")
    agent.close()
    assert not box.live_handles()
    queued = expect_parked(box, agent)

    resumed = program.start(resume=UUID(agent.id).hex)
    assert (resumed.id, resumed.handle) == (agent.id, agent.handle)
    resumed.expect_wake()
    assert queued in resumed.read_mail()
    resumed.respond("done")
    resumed.close()
    program.finish()
    expect_no_process_left()


@scenario(needs=[Program])
def sdk_question_and_reply(box):
    """A question and its reply cost two model requests, and no poll. Only the program's prompt restores the budget."""
    box.reconfigure("[wake]\ntext = true\nbudget = 2")
    agent = Program(box).start()
    agent.begin_turn()
    agent.end_turn()
    for _ in range(2):
        text, answer = box.send(agent.id, start=SHELL_TEXT), unique("answer")
        agent.next_request()  # the first: a wake, or the end of a repeated request, brings the mail
        mail = agent.given_mail()
        assert text in mail
        assert box.overview(agent)["unread"] == 1
        agent.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} {answer}")  # the second
        agent.respond(unique("done"))
        assert answer in box.sotbus("poll")
        wait_until(lambda: not box.overview(agent).get("unread"), "the mail is marked as read")
    text = box.send(agent.id)
    expect_no_turn(box)
    assert box.overview(agent)["state"] == "paused"
    agent.begin_turn()
    agent.respond("finished")
    assert text in agent.next_request().text()
    agent.end_turn()


@scenario(needs=[Program])
def sdk_held_turn(box):
    agent = Program(box).start()
    agent.begin_turn()
    assert f"Your address is {agent.handle}@{box.node_name}" in agent.request.text()
    text = box.send(agent.id)
    expect_no_turn(box)
    agent.respond("finished")
    assert text in agent.next_request().text()
    agent.end_turn()
    assert not box.wakes()
    agent.begin_turn()
    assert "Your address is" not in agent.request.text()
    agent.end_turn()
    expect_no_turn(box)


@scenario(needs=[Program])
def sdk_two_agents(box):
    """Two agents from one config in one program; one uses the MCP tools, and the other the commands."""
    program, question, answer = Program(box), unique("question"), unique("answer")
    asker, other = program.start(tools=True), program.start()
    assert asker.handle != other.handle
    asker.begin_turn()
    asker.tool("send", to=other.id, text=question)
    other.expect_wake()
    mail = other.run("sotbus poll --json")
    assert question in mail
    assert asker.id in mail
    other.run(f"sotbus send {asker.id} {answer}")
    other.respond("done")
    assert answer in asker.tool("inbox")
    asker.end_turn()
    asker.close()
    assert box.live_handles() == {other.handle}
    program.process.kill()
    expect_parked(box, other)
    expect_no_process_left()


@scenario(needs=[Program])
def sdk_subagent(box):
    agent = Program(box).start(tools=True)
    agent.begin_turn()
    child, first, second, third = agent.subagent(), unique("text"), unique("text"), unique("text")
    person = f"person@{box.node_name}"
    assert "sent anonymously" in child.run(f"sotbus send {person} {first}")  # not as its parent
    (native,) = re.findall(r"\b[0-9a-f]{32}\b", child.run("printenv ANTIGRAVITY_CONVERSATION_ID"))
    child.run(f"sotbus send {person} {second}")
    assert sender_of(box, second) == f"{agent.id}/{native}"
    child.tool("send", to=person, text=third)
    assert sender_of(box, third) == f"{agent.id}/{native}"
    assert box.send(f"{agent.id}/{native}", "queued") in child.run("sotbus poll")
    assert box.handle_of(agent.id) == agent.handle
    agent.respond("waiting")
    child.respond("done")
    agent.next_request()
    agent.end_turn()
    assert box.live_handles() == {agent.handle}


@scenario(needs=[Program])
def sdk_aborted_turn(box):
    """Mail does not prolong a failed or cancelled turn. A failure parks the agent, and after a cancel it is woken."""
    program = Program(box)
    for cancels in (False, True):
        agent = program.start()
        agent.begin_turn()
        box.send(agent.id)
        if cancels:
            program.tell("cancel", agent.name)
            assert program.result("cancel", agent.name) is None
        else:
            agent.respond(ERROR)
        assert program.result("chat", agent.name).startswith("raised")
        if cancels:
            agent.expect_wake()
            program.tell("cancel", agent.name)
            assert program.result("cancel", agent.name) is None
            expect_no_turn(box, agent.request)  # just after a cancel, the engine may send a wake's request twice
            assert box.overview(agent)["unread"] == 1
        else:
            expect_no_turn(box)
            expect_parked(box, agent)
        agent.close()
    program.finish()
    expect_no_process_left()


@scenario(needs=[Program])
def sdk_batch(box):
    agent = Program(box).start(interactive=False)
    agent.begin_turn()
    box.send(agent.id)
    agent.end_turn()
    expect_no_turn(box)

    disabled = Program(box, SOT_COMM_HOOKS="off").open()
    disabled.begin_turn()
    assert "sotbus" not in disabled.request.text()
    disabled.end_turn()
    assert box.live_handles() == {agent.handle}


@scenario(needs=[Program], own_command=True)
def sdk_broken_sotbus(box):
    for script in ("echo junk; echo junk >&2; exit 2", "sleep 600", None):
        program = Program(box)
        running = program.open()
        box.replace_command(script)
        for agent in (running, program.open()) if script else (running,):
            for _ in range(2):
                agent.begin_turn()
                assert "junk" not in agent.request.text()
                began = time.monotonic()
                agent.end_turn()
            assert time.monotonic() - began < 1.5, "it waits a second time"
            agent.close()
        program.finish()
        expect_no_process_left()
