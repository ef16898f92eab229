"""Sessions of ``claude --bg``, which Claude Code's daemon runs without a terminal."""

from harness.agents import Claude, unique
from harness.scenario import scenario
from harness.scenarios.spawning import resume
from harness.terminal import wait_until


def start(box, *prompts, **environ):
    """Start sessions at the same time, and let each finish its first turn."""
    box.run("sh", "-c", 'for prompt; do claude --bg "$prompt" & done; wait', "sh", *prompts, environ=environ)
    agents = [Claude(box) for _ in prompts]
    for agent, prompt in zip(agents, prompts, strict=True):
        agent.adopt(prompt)
        agent.expect_joined()
        assert agent.address in agent.request.everything
        agent.end_turn()
    return agents


@scenario()
def background_session(box):
    (agent,) = start(box, unique("prompt"))
    agent.check_reply()
    agent.check_reply(with_tools=True)
    assert box.diagnosis("agents")["status"] == "ok"
    before = agent.pid()
    box.run("claude", "respawn", agent.id[:8])
    wait_until(lambda: agent.pid() not in (None, before), "it runs again")
    agent.expect_joined()
    agent.check_reply()
    box.run("claude", "stop", agent.id[:8])
    wait_until(lambda: not box.live_handles(), "it leaves")
    text = box.send(agent.id, "queued")
    box.run("claude", "respawn", agent.id[:8])
    agent.next_request("the wake after a respawn")
    assert text in agent.read_mail()
    agent.end_turn()
    box.run("claude", "stop", agent.id[:8])
    wait_until(lambda: not box.live_handles(), "it leaves again")
    text = box.send(agent.id, "queued")
    resume(box, agent, agent.handle)
    assert text in agent.read_mail()


@scenario()
def several_background_sessions(box):
    """The daemon has too few spare processes for all, and passes the self file of its first terminal to each."""
    agents = start(box, *(unique("prompt") for _ in range(4)), **box.person)
    assert len({agent.handle for agent in agents}) == len(agents)
    for agent in agents:
        agent.check_reply()
