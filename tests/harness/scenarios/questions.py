"""An agent ends its turn with a question unanswered. The asker's wait ends only if nothing will continue the agent."""

import shlex
import time

from harness.agents import MESSAGE_ID, Claude, Codex, unique
from harness.drivers.antigravity import Program
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.editors import call, start_app_server
from harness.scenarios.jobs import Job

from sotbus.supervision.expect.turn_ends import QUIET_S

PATIENCE_S = 2 * QUIET_S
"""How long a scenario lets a question wait, to see that the node does not end it."""


class Question:
    """The person's ``sotbus ask``, in a terminal. ``id`` is known once the agent has read it."""

    def __init__(self, agent):
        self.agent, self.text, self.id = agent, unique("question"), None
        command = shlex.join(["sotbus", "ask", "--wait", "10m", agent.handle, self.text])
        self.terminal = agent.box.terminal("sh", "-c", f'{command}; echo "status $?"; read line')

    def read(self):
        mail = self.agent.read_mail()
        assert self.text in mail
        self.id = MESSAGE_ID.search(mail)[0]

    def expect_reminder(self, words):
        """End the agent's turn with these words, and check that it is reminded."""
        self.agent.respond(words)
        assert f"sotbus reply {self.id}" in self.agent.next_request("the reminder").text()

    def expect_waiting(self):
        time.sleep(PATIENCE_S)
        assert not self.terminal.count("status "), self.terminal.screen()

    def answer(self):
        answer = unique("answer")
        self.agent.tool("reply", id=self.id, text=answer)
        self.terminal.expect("status 0")
        assert self.terminal.count(answer)

    def expect_end(self, words):
        self.terminal.expect("status 75")
        assert self.terminal.count("ended its turn without replying")
        assert self.terminal.count(words), self.terminal.screen()


def ask(agent):
    """Ask the idle agent, and let it read the question."""
    agent.expect_idle()
    wakes = agent.box.wakes()
    question = Question(agent)
    agent.expect_wake(wakes)
    question.read()
    return question


def put_off(question):
    """End the turn without an answer, also after the reminder."""
    question.expect_reminder("I will answer when I know.")
    question.agent.end_turn()


@scenario(Claude, Codex, Pi, Hermes, Opencode1, Opencode2)
def answer_on_screen(box, kind):
    agent, words = box.start(kind), unique("words")
    question = ask(agent)
    question.expect_reminder(words)
    agent.end_turn()
    question.expect_end(words)
    agent.take_turn()  # without a second reminder


@scenario(needs=[Program])
def answer_on_screen_antigravity(box):
    agent, words = Program(box).start(), unique("words")
    agent.begin_turn()
    agent.end_turn()
    question = Question(agent)
    agent.expect_wake()
    question.read()
    question.expect_reminder(words)
    agent.respond("done")
    question.expect_end(words)


@scenario(Claude, Codex)
def reply_after_reminder(box, kind):
    agent = box.start(kind)
    question = ask(agent)
    question.expect_reminder("All tests pass.")
    question.answer()
    agent.end_turn()


@scenario(Claude, Codex, background=True)
def reply_after_job(box, kind):
    agent, job = box.start(kind), Job(box)
    question = ask(agent)
    agent.run_approved(job.command)
    put_off(question)
    question.expect_waiting()
    wakes = box.wakes()
    job.finish()
    agent.expect_wake(wakes)
    assert job.result in agent.read_mail()
    question.answer()
    agent.end_turn()


@scenario(background=True)
def reply_after_background_shell(box):
    agent, gate = box.start(Claude), box.home.project / "gate"
    (box.home.project / "wait.sh").write_text("until [ -e gate ]; do sleep 0.1; done\n")
    question = ask(agent)
    assert "running in background" in agent.call_approved({"run": "sh wait.sh", "more": {"run_in_background": True}})
    put_off(question)
    question.expect_waiting()
    gate.touch()
    assert "<task-notification>" in agent.next_request("the shell's end").text()
    question.answer()
    agent.end_turn()


@scenario(background=True)
def only_a_single_wakeup_is_awaited(box):
    """Both wake-ups are months away, so neither starts a turn."""
    agent, words = box.start(Claude, "--permission-mode", "acceptEdits"), unique("words")
    month = (time.localtime().tm_mon + 5) % 12 + 1
    wakeup = {"cron": f"0 0 1 {month} *", "prompt": "check the build"}

    question = ask(agent)
    agent.call({"tool": "CronCreate", "given": wakeup | {"recurring": True}})
    question.expect_reminder(words)
    agent.end_turn()
    question.expect_end(words)

    question = ask(agent)
    agent.call({"tool": "CronCreate", "given": wakeup | {"recurring": False}})
    put_off(question)
    question.expect_waiting()


@scenario()
def background_terminal_codex(box):
    """Codex starts no turn when a terminal ends, so nobody waits for one."""
    agent, words = box.start(Codex), unique("words")
    question = ask(agent)
    assert "session_id" in agent.run("sleep 600", yield_time_ms=250)
    question.expect_reminder(words)
    agent.end_turn()
    question.expect_end(words)


@scenario(background=True)
def reply_during_goal_codex(box):
    """Codex begins a goal's next turn right after the Stop hook. Its terminal cannot set a goal, but an editor can."""
    editor = start_app_server(box, "codex", "codex --no-daemon")
    agent = Codex(box)
    agent.adopt("hello")
    agent.end_turn()
    agent.expect_joined()
    question = ask(agent)
    goal = unique("goal")
    call(editor, "thread/goal/set", threadId=agent.id, objective=goal)
    question.expect_reminder("I will answer when I know.")
    agent.respond("done")
    assert goal in agent.next_request("the goal's next turn").text()
    question.expect_waiting()
    question.answer()
    call(editor, "thread/goal/clear", threadId=agent.id)
    agent.end_turn()


@scenario(background=True)
def subagent_outlasts_turn_codex(box):
    """Codex starts no turn when a subagent ends, so the wait ends after that."""
    agent, words = box.start(Codex), unique("words")
    question = ask(agent)
    child = agent.subagent()
    question.expect_reminder(words)
    agent.end_turn()
    question.expect_waiting()
    child.respond("the subagent's words")
    question.expect_end(words)
