"""Mail comes with the wake, and agents that keep waking each other are paused."""

import json

from harness.agents import MESSAGE_ID, SHELL_TEXT, Claude, Codex, unique
from harness.scenario import scenario
from harness.terminal import wait_until


def unread(box, agent):
    return box.overview(agent).get("unread", 0)


def reply(agent, mail, text):
    """Answer with one tool call."""
    message = MESSAGE_ID.findall(mail)[0]
    if isinstance(agent, Codex):
        agent.tool("reply", id=message, text=text)
    else:
        agent.run(f"sotbus reply {message} {text}")


@scenario(Claude, Codex)
def two_requests(box, kind):
    agent, answer = box.start(kind), unique("answer")
    agent.expect_idle()
    text = box.send(agent.address)
    agent.expect_wake(0)  # the first request
    mail = agent.given_mail()
    assert text in mail
    agent.terminal.expect(f"Mail from person: {text}")
    assert unread(box, agent) == 1
    reply(agent, mail, answer)  # the second
    agent.end_turn()
    assert answer in box.sotbus("poll")
    assert (unread(box, agent), box.wakes(), box.model.pending) == (0, 1, [])


@scenario(Claude, Codex)
def exact_text(box, kind):
    """The text is exact with a wake and after a tool call, and is polled where Codex would escape it."""
    agent = box.start(kind)
    agent.expect_idle()
    text = box.send(agent.address, start=SHELL_TEXT)
    agent.expect_wake(0)
    assert text in agent.given_mail()
    text = box.send(agent.address, start=SHELL_TEXT)
    wait_until(lambda: agent.run_approved("true") and text in agent.given_mail(), "a notice with the text")
    text = box.send(agent.address, start="""it's "quoted" """)
    agent.respond("done")
    agent.next_request("a longer turn")
    assert text in agent.given_mail()
    text = box.send(agent.address, start=SHELL_TEXT)
    agent.respond("done")
    agent.next_request("a longer turn")
    if kind is Codex:
        assert agent.given_mail() == ""
        assert text == json.loads(agent.tool("inbox").splitlines()[-1])["messages"][0]["text"]
    else:
        assert text in agent.given_mail()
    agent.end_turn()


@scenario(Claude, Codex)
def text_in_a_turn(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    first = box.send(agent.address)
    wait_until(lambda: agent.run_approved("true") and first in agent.request.text(), "a notice with the text")
    agent.given_mail()
    second = box.send(agent.address)
    agent.respond("done")
    agent.next_request("a longer turn")
    mail = agent.given_mail()
    assert second in mail
    assert first not in mail
    agent.end_turn()
    assert (unread(box, agent), box.wakes()) == (0, 0)


@scenario(Claude, Codex)
def text_needs_a_response(box, kind):
    agent = box.start(kind)
    for stop in (agent.fail_turn, agent.interrupt):
        agent.expect_idle()
        text = box.send(agent.address)
        assert text in agent.next_request("a wake").text()
        stop()
    assert unread(box, agent) == 2
    box.send(agent.address)
    assert text in agent.next_request("a wake").text()
    agent.end_turn()
    assert unread(box, agent) == 0


@scenario(Claude, Codex)
def plain_mail_is_polled(box, kind):
    agent = box.start(kind)
    agent.expect_idle()
    text = box.send_plain(agent.handle)
    agent.expect_wake(0)
    assert text not in agent.request.text()
    assert "from person" in agent.request.text()
    assert text in agent.read_mail()


@scenario()
def loop_is_paused(box):
    claude, codex = agents = box.start(Claude), box.start(Codex)
    sent, received = [unique("thanks")], []
    claude.begin_turn()
    claude.run(f"sotbus send {codex.address} {sent[0]}")
    claude.end_turn()

    def next_turn(agent):
        """Whether the agent is woken, rather than paused with its mail unread."""

        def is_woken():
            return any(request.thread == agent.id for request in box.model.pending)

        # Not by its state, which is "paused" as soon as the last wake has been charged.
        wait_until(lambda: is_woken() or box.json("node")["not_woken"].get(agent.id) == "paused", "a wake or a pause")
        return is_woken()

    while next_turn(agent := agents[len(sent) % 2]):
        agent.next_request()
        received.append(agent.given_mail())
        sent.append(unique("thanks"))
        reply(agent, received[-1], sent[-1])
        agent.end_turn()
        assert len(sent) < 70
    assert len(sent) >= 60
    assert all(text in mail for text, mail in zip(sent, received, strict=False))
    assert unread(box, agent) == 1
    wait_until(lambda: f"{agent.handle} is paused" in box.sotbus("human"), "the person's inbox says so")
    assert "paused" in box.sotbus("doctor", status=None)
    agent.begin_turn()  # the person types
    agent.respond("done")
    assert sent[-1] in agent.next_request().text()


@scenario(background=True)
def scheduled_prompt_keeps_a_pause(box):
    agent = box.start(Claude, "--permission-mode", "acceptEdits")
    agent.begin_turn()
    prompts = ("check the build", "<<autonomous-loop>>")
    for prompt in prompts:
        agent.call({"tool": "CronCreate", "given": {"cron": "* * * * *", "prompt": prompt, "recurring": True}})
    agent.end_turn()
    box.sotbus("pause", agent.handle)
    for _ in prompts:
        wait_until(lambda: box.model.pending, "a scheduled prompt", bound_s=150)
        agent.next_request()
        agent.respond("done")
    agent.expect_idle()
    assert box.overview(agent)["paused"] == "manual"
