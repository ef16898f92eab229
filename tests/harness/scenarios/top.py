"""What `sotbus top` says about real agents."""

from harness.agents import Claude, Codex
from harness.scenario import scenario
from harness.scenarios.extensions import expect_no_turn
from harness.terminal import wait_until


def expect_row(box, agent, **wanted):
    def shown():
        return any({"id": agent.id, **wanted}.items() <= row.items() for row in box.json("top")["sessions"])

    wait_until(shown, f"top shows {wanted}")


@scenario(Claude, Codex)
def top_follows_a_turn(box, kind):
    agent = box.start(kind)
    expect_row(box, agent, state="idle", harness=kind.NAME, handle=agent.handle)
    agent.begin_turn()
    text = box.send(agent.address)
    expect_row(box, agent, state="working", unread=1, why="not woken: working")
    assert text in agent.read_mail()
    agent.interrupt()
    expect_row(box, agent, state="idle")


@scenario()
def top_follows_a_dialog(box):
    agent, gate = box.start(Claude, "--permission-mode", "manual"), box.home.path / "gate"
    agent.begin_turn()
    agent.respond({"run": f"touch started; until test -e {gate}; do sleep 0.1; done"})
    box.send(agent.address)
    expect_row(box, agent, state="blocked", why="not woken: waiting for user input")
    agent.terminal.answer("Do you want to proceed?", "Enter")
    expect_row(box, agent, state="working")
    gate.touch()
    agent.next_request()


def start_as_job(box, kind):
    """Start an agent from a shell with job control."""
    agent = kind(box, box.terminal("bash", "--norc", "-i"))
    agent.terminal.enter("codex --no-daemon" if kind is Codex else kind.PROGRAM)
    if kind is Codex:
        agent.expect_prompt()
    else:
        agent.terminal.expect("❯")
    agent.take_turn()
    agent.expect_joined()
    return agent


@scenario(Claude, Codex)
def top_shows_ctrl_z(box, kind):
    agent = start_as_job(box, kind)
    agent.terminal.press("C-z")
    expect_row(box, agent, state="suspended")
    wakes, text = box.wakes(), box.send(agent.address)
    expect_row(box, agent, state="suspended", unread=1, why="its process is suspended")
    assert " suspended " in box.sotbus("top", "--once")
    expect_no_turn(box)
    assert box.wakes() == wakes
    agent.terminal.enter("fg")
    agent.expect_wake(wakes)
    assert text in agent.read_mail()
    agent.end_turn()
    expect_row(box, agent, state="idle")
