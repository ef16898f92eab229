"""State converges after the node has missed events."""

import resource

from harness.agents import Claude, Codex
from harness.scenario import scenario
from harness.terminal import wait_until


@scenario(Claude, Codex)
def node_restart(box, kind):
    agent = box.start(kind)
    box.sotbus("node", "restart")
    agent.check_wake()


@scenario(Claude, Codex)
def hook_starts_node(box, kind):
    box.kill_node()
    agent = box.launch(kind)
    box.expect_autostart()
    agent.expect_joined()
    agent.check_wake()


@scenario(Claude, Codex)
def missed_start(box, kind):
    with box.node_down():
        agent = box.launch(kind)
        agent.take_turn()
    agent.take_turn()
    agent.expect_joined()
    agent.check_wake(agent.id)


@scenario()
def missed_clear(box):
    agent = box.start(Claude)
    agent.take_turn()
    old = agent.id
    with box.node_down():
        agent.switch("/clear")
        agent.take_turn()
    agent.take_turn()
    parked = box.send(old, "queued")
    assert parked not in agent.check_wake(agent.id)
    agent.check_wake()


@scenario()
def node_cannot_write(box):
    """A file size limit of zero stands in for a full disk, during a /clear and a start."""
    cleared = box.start(Claude)
    cleared.take_turn()
    old, node = cleared.id, box.json("node")["pid"]
    limits = resource.prlimit(node, resource.RLIMIT_FSIZE)
    resource.prlimit(node, resource.RLIMIT_FSIZE, (0, limits[1]))
    cleared.switch("/clear")
    agents = (cleared, box.launch(Claude))
    for agent in agents:
        agent.take_turn()
    resource.prlimit(node, resource.RLIMIT_FSIZE, limits)
    for agent in agents:
        agent.take_turn()
    parked = box.send(old, "queued")
    for agent in agents:
        assert parked not in agent.check_wake(agent.id)


@scenario(Claude, Codex)
def missed_subagent_end(box, kind):
    parent = box.start(kind)
    parent.begin_turn()
    child = parent.subagent()
    address = f"{parent.id}/{child.id}"
    text = box.send(address, "queued")
    with box.node_down():
        parent.finish_subagent(child)
    parent.respond("done")
    parent.next_request("a held turn or a wake")
    assert text in parent.read_mail()
    parent.end_turn()
    assert "not in a turn" in box.sotbus("resolve", address)


@scenario()
def lost_database(box):
    first = box.start(Claude)
    first.take_turn()
    second = box.launch(Claude, "--resume", first.id)
    wait_until(lambda: box.handle_of(f"{first.id}~2"), "the second process joins")
    second.begin_turn()
    text = box.send(f"{first.id}~2")
    with box.node_down():
        assert (box.state / "node.db").exists()
        for path in box.state.glob("node.db*"):
            path.rename(box.home.path / path.name)
    third = box.launch(Claude, "--resume", first.id)
    wait_until(lambda: box.handle_of(f"{first.id}~3"), "the third process gets an unused number")
    third.begin_turn()
    assert text not in third.read_mail()
    assert text in second.read_mail()
    second.run("sotbus send person hello")
    assert f"{first.id}~2@" in box.sotbus("poll")


@scenario(Claude, Codex, own_command=True)
def damaged_installation(box, kind):
    for script in (None, "echo 'ModuleNotFoundError: sotbus' >&2; exit 1"):
        box.replace_command(script)
        agent = box.launch(kind, *(["--no-daemon"] if kind is Codex else []))
        agent.take_turn()
        agent.quit()
