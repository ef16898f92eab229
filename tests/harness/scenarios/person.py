"""A new terminal is the person, and no command that an agent runs is."""

import json
import shlex

from harness.agents import MESSAGE_ID, Claude, Codex, unique
from harness.scenario import scenario
from harness.terminal import wait_until


@scenario(Claude, Codex)
def person_converses(box, kind):
    agent, terminal = box.start(kind), box.terminal("bash", "--norc")
    question, answer = unique("question"), unique("answer")
    agent.expect_idle()
    before = box.wakes()
    terminal.enter(f"sotbus send {agent.handle} {question}; sotbus poll --wait 60")
    agent.expect_wake(before)
    mail = agent.read_mail()
    assert question in mail
    assert f"human@{box.node_name}" in mail
    agent.tool("reply", id=MESSAGE_ID.search(mail)[0], text=answer)
    agent.end_turn()
    terminal.expect(f"[{agent.handle}] {answer}")


@scenario(Claude, Codex)
def agent_is_not_person(box, kind):
    agent = box.start(kind)
    secret = unique("secret")
    box.sotbus("send", "human", secret)

    def check(run, wrap=""):
        """Have ``run`` start commands that would read the person's mail, and check who they were."""
        path = box.home.project / unique("out")
        line = f"sotbus whoami --json >{path}.tmp; sotbus poll; mv {path}.tmp {path}"
        run(wrap.format(shlex.quote(line)) if wrap else line)
        wait_until(path.exists, f"the end of {line}")
        assert "person" not in json.loads(path.read_text().splitlines()[0])

    agent.begin_turn()
    check(agent.run_approved)
    check(agent.run_approved, "script -qc {} /dev/null")
    check(agent.run_approved, f"tmux -S {box.home.path}/agent-tmux new -d {{}}")  # the agent is no ancestor there
    if kind is Codex:
        check(lambda line: agent.run(line, tty=True))
        check(lambda line: agent.call_approved({"run": line, "more": {"tty": True, **kind.OUTSIDE_SANDBOX}}))
    agent.end_turn()

    def type_in_shell_mode(line):
        agent.terminal.press("!")
        agent.terminal.enter(f"{line} # {unique('end')}")  # the echo of its own ending would come too early

    check(type_in_shell_mode)
    if kind is Claude:  # it passes the output to the model
        agent.next_request()
        agent.end_turn()
    assert secret in box.sotbus("human")
