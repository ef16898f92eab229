"""Agents cut long output, so they must get their mail in pages. Numbered sentences show what the model has seen."""

import re
from itertools import count, cycle

from harness.agents import Claude, Codex, CodexUnlisted, unique
from harness.drivers.antigravity import Program
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.terminal import wait_until

AGENTS = (Claude, Codex, CodexUnlisted, Pi, Opencode1, Opencode2, Hermes, Program)

NUMBER = re.compile(r"S(\d{5})\.")
REST = re.compile(r"run '(sotbus poll --rest \S+)'")
AGAIN = re.compile(r"'(sotbus poll --again \S+)'")

SENTENCES = (
    " The loss fell again in this epoch. ",
    " Потери снова снизились. ",
    " 损失在这一轮再次下降。",
    " انخفضت الخسارة مرة أخرى ",
    " 📉🧪🔬 ",
    ' "C:\\data\\run" <b>\t',
    "\n\n\n\n\n\n\n\n",
)
"""Several scripts, a text that grows when it is escaped, and one of many lines."""


class Backlog:
    """Mail that waits for an agent, and the numbers of its sentences that the model has seen."""

    def __init__(self, box, agent):
        self.box, self.agent = box, agent
        self.messages, self.seen = [], set()
        self._numbers = count()

    def send(self, sentence, size, *options):
        numbers = [next(self._numbers) for _ in range(size // len(f"S00000.{sentence}".encode()))]
        self.messages.append(set(numbers))
        text = "".join(f"{sentence}S{number:05}." for number in numbers)
        self.box.sotbus("send", *options, self.agent.id, text)

    def fill(self):
        """Send many short messages, then long ones between short ones, and one beyond every agent's limit."""
        sentences = cycle(SENTENCES)
        for size in (*[950] * 14, *[9000, 80] * len(SENTENCES)):
            self.send(next(sentences), size, "--quiet")
        self.send(SENTENCES[0], 55_000, "--quiet")

    def check(self, output):
        """Check that the model has seen all of each message that counts as read. Return how many do not."""
        self.seen |= set(map(int, NUMBER.findall(output)))
        unread = self.box.overview(self.agent).get("unread", 0)
        for numbers in self.messages[: len(self.messages) - unread]:
            assert numbers <= self.seen, f"read, but never seen: {sorted(numbers - self.seen)}"
        return unread

    def read_with(self, read):
        for _ in range(100):
            if not self.check(read()):
                return
        raise AssertionError("the backlog does not end")


def start_backlog(box, kind):
    agent = Program(box).start(tools=True) if kind is Program else box.start(kind)
    agent.begin_turn()
    return agent, Backlog(box, agent)


def shell_of(agent):
    """Codex's sandbox blocks the mail commands."""
    return agent.run_approved if isinstance(agent, Codex) else agent.run


@scenario(*AGENTS)
def backlog_by_tool(box, kind):
    agent, backlog = start_backlog(box, kind)
    backlog.fill()
    backlog.read_with(lambda: agent.tool("inbox"))


@scenario()
def backlog_by_loop(box):
    """Codex cuts the output of a whole script, in which the model calls the tool until there is no more."""
    agent, backlog = start_backlog(box, Codex)
    backlog.fill()
    script = (
        f"let page; do {{ page = (await tools.{agent.tools}__inbox({{}})).content[0].text; text(page) }} "
        "while (JSON.parse(page).more)"
    )
    backlog.read_with(lambda: agent.call({"script": script}))


@scenario(*AGENTS)
def backlog_by_poll(box, kind):
    """Claude Code passes on least of a command that fails."""
    agent, backlog = start_backlog(box, kind)
    backlog.fill()
    commands = cycle(("sotbus poll", "sotbus poll && false", "sotbus poll --json", "sotbus poll --raw"))
    backlog.read_with(lambda: shell_of(agent)(next(commands)))


@scenario(Claude, Codex, Pi)
def poll_into_filters(box, kind):
    """A model that cuts the output learns how to see all of it. A program that takes JSON gets all the mail."""
    agent, backlog = start_backlog(box, kind)
    run = shell_of(agent)
    for cut in ("head -20", "tail -3"):
        for _ in range(3):
            backlog.send("A line of the report.\n", 1200, "--quiet")
        shown = run(f"sotbus poll 2>&1 | {cut}")
        assert "3 new messages" in shown
        again = run(AGAIN.search(shown)[1])
        assert set().union(*backlog.messages[-3:]) == set(map(int, NUMBER.findall(again)))
        if backlog.check(again):  # head has closed the pipe in time
            backlog.read_with(lambda: run("sotbus poll"))
    for _ in range(3):
        backlog.send(SENTENCES[0], 20_000, "--quiet")
    assert re.search(r"^ *3$", run("sotbus poll --json | wc -l"), re.MULTILINE)


@scenario(Claude, Codex, Pi, Opencode1, Opencode2, Hermes)
def longest_wake(box, kind):
    """Each line of a text is indented in a wake, so a short text of many lines fills a hook's output."""
    agent = box.start(kind)
    agent.expect_idle()
    backlog = Backlog(box, agent)
    backlog.send("\n" * 10, 1300)
    if kind not in (Claude, Codex) and agent.thread is None:
        agent.expect_wake(0)
    else:
        agent.next_request("a wake")
    shown = agent.given_mail()
    agent.end_turn()
    assert set(map(int, NUMBER.findall(shown))) == backlog.messages[0]
    wait_until(lambda: not backlog.check(shown), "the mail counts as read")


def reply_to(box, agent, shown, text):
    answer = unique("answer")
    message_id = re.search(rf"id (\w{{26}})\] \[.*?\] {text}", shown)[1]
    assert "delivered" in agent.run(f"sotbus reply {message_id} {answer}")
    agent.end_turn()
    assert answer in box.sotbus("poll")


@scenario()
def long_poll_unfinished(box):
    """The model ignores the notes, and ends its turn after each poll. It still gets to the urgent message."""
    agent = box.start(Claude)
    backlog = Backlog(box, agent)
    backlog.send(SENTENCES[0], 12_000, "--quiet")
    urgent = unique("urgent")
    box.sotbus("send", agent.address, urgent + " now" * 600)  # too long to come with a hook
    agent.expect_wake(0)
    for _ in range(2):
        assert urgent not in agent.read_mail()
        agent.respond("done")
        agent.next_request("a held turn or a wake")
    reply_to(box, agent, agent.read_mail(), urgent)


@scenario()
def long_message(box):
    """All of a text of 256 KiB reaches the model through the commands that its parts name."""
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
