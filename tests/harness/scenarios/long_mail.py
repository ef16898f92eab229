"""Claude Code shortens long output, so its poll must show long mail in parts."""

import re

from harness.agents import Claude, unique
from harness.scenario import scenario

MORE = re.compile(r"more messages? (is|are) waiting; run '(sotbus poll)'")
REST = re.compile(r"run '(sotbus poll --rest \S+)'")


def reply_to(box, agent, shown, text):
    answer = unique("answer")
    message_id = re.search(rf"id (\w{{26}})\] \[.*?\] {text}", shown)[1]
    assert "delivered" in agent.run(f"sotbus reply {message_id} {answer}")
    agent.end_turn()
    assert answer in box.sotbus("poll")


def send_backlog(box, agent):
    """Send three quiet messages of 12 KB and an urgent one. Return a marker from the end of each."""
    markers = [unique("end") for _ in range(3)]
    for marker in markers:
        box.sotbus("send", "--quiet", agent.address, "log line\n" * 40 + "word " * 2330 + marker)
    return [*markers, box.send(agent.address)]


@scenario()
def long_poll(box):
    """The model follows the note at the end of each poll."""
    agent = box.start(Claude)
    markers = send_backlog(box, agent)
    agent.expect_wake(0)
    pages = [agent.read_mail()]
    while more := MORE.search(pages[-1]):
        pages.append(agent.run(more[2]))
    assert ["".join(pages).count(marker) for marker in markers] == [1, 1, 1, 1]
    reply_to(box, agent, pages[-1], markers[-1])


@scenario()
def long_poll_unfinished(box):
    """The model ignores the note, and ends its turn after each poll."""
    agent = box.start(Claude)
    *_, urgent = send_backlog(box, agent)
    agent.expect_wake(0)
    for _ in range(2):
        assert urgent not in agent.read_mail()
        agent.respond("done")
        agent.next_request("a held turn or a wake")
    reply_to(box, agent, agent.read_mail(), urgent)


@scenario()
def long_message(box):
    """All of a text of 256 KiB reaches the model through allowed commands."""
    agent = box.start(Claude)
    text = "".join(f"{number:07}," for number in range(32 * 1024))
    (box.home.path / "text").write_text(text)
    box.run("sh", "-c", f"sotbus send {agent.address} - < {box.home.path}/text", environ=box.person)
    agent.expect_wake(0)
    parts = [agent.read_mail()]
    while rest := REST.search(parts[-1]):
        parts.append(agent.run(rest[1]))
    assert "".join(re.search(r"\] ([\d,]+)", part)[1] for part in parts) == text
    reply_to(box, agent, parts[0], "0000000")
