"""sotbus spawn, typed into a tmux pane that has not joined."""

import re
import shlex

from harness.agents import Claude, Codex, unique
from harness.scenario import scenario
from harness.terminal import wait_until


def spawn(box, *arguments):
    """Return the exit status and output. The tmux server does not have the caller's variable ``CALLER``.

    The pane then runs each line that is typed into it as a sotbus command.
    """
    output, status = (box.home.path / unique(name) for name in ("output", "status"))
    script = f"CALLER=inherited sotbus spawn {shlex.join(arguments)} > {output} 2>&1; echo $? > {status}; "
    script += "while read command; do sotbus $command; done"
    box.terminal("sh", "-c", script, in_tmux=True)
    code = wait_until(lambda: status.exists() and status.read_text(), "spawn returns")
    print(output.read_text())
    return int(code), output.read_text()


def spawn_worker(box, kind, task):
    assert spawn(box, ".", "--name", "worker", "--task", task, "--", kind.NAME)[0] == 0
    agent = kind(box, box.terminals[-1])
    agent.terminal.next_window()
    agent.adopt()
    agent.expect_joined()
    assert agent.handle == "worker"
    return agent


@scenario(Claude, Codex)
def spawn_task(box, kind):
    other = box.start(kind)  # for Codex, this reviews the hooks and starts a daemon with a different environment
    task = unique("task")
    agent = spawn_worker(box, kind, task)
    if kind is Codex:
        assert agent.request.offers(agent.tools) or task in agent.request.text(), "the first turn cannot read its task"
    mail, answer = agent.read_mail(), unique("answer")
    assert task in mail
    agent.tool("reply", id=re.search(r"\b[0-9A-Z]{26}\b", mail)[0], text=answer)
    assert "inherited" in agent.call_approved({"run": "printenv CALLER"})
    agent.end_turn()
    agent.terminal.next_window()
    agent.terminal.enter("poll")
    agent.terminal.expect(answer)
    agent.terminal.next_window()
    agent.check_wake()
    box.sotbus("despawn", "worker")
    wait_until(lambda: box.live_handles() == {other.handle}, "the worker leaves")
    other.check_wake()


@scenario(Claude, Codex)
def spawn_failure(box, kind):
    stale, task = unique("task"), unique("task")
    status, output = spawn(box, ".", "--name", "worker", "--task", stale, "--", kind.NAME, "--no-such-option")
    assert status == 1
    assert re.search("(unknown option|unexpected argument) '--no-such-option'", output)
    assert not box.live_handles()
    mail = spawn_worker(box, Claude, task).read_mail()
    assert task in mail
    assert stale not in mail


@scenario()
def spawn_verbatim(box):
    folder = box.home.project / "x#(touch ran)"
    folder.mkdir()
    prompt = "#{pane_id} $HOME;"
    assert spawn(box, str(folder), "--", "claude", prompt, "--verbose")[0] == 0
    agent = Claude(box)
    agent.adopt(prompt)
    assert str(folder) in agent.run("pwd")
    assert not list(box.home.path.rglob("ran"))
