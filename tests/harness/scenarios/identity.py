"""A session keeps its handle, finds its mail, and reads nobody else's."""

import re

from harness.agents import MESSAGE_ID, SHELL_TEXT, Claude, Codex, CodexUnlisted
from harness.sandbox import SCRATCH
from harness.scenario import scenario
from harness.terminal import wait_until


@scenario()
def leaves_at_exit(box):
    for agent in (box.start(Claude), box.start(Codex, "--no-daemon")):
        agent.quit()
    wait_until(lambda: not box.live_handles(), "both agents leave")


@scenario()
def start_after_kill(box):
    box.start(Claude).kill()
    successor, other = box.start(Claude), box.start(Claude)
    assert successor.handle != other.handle
    successor.check_wake()
    successor.check_wake(successor.id)
    other.check_wake()


@scenario()
def send_after_kill(box):
    dead = box.start(Claude)
    dead.take_turn()
    dead.kill()
    texts = [box.send(target, "queued") for target in (dead.handle, dead.id)]
    assert box.recipient(dead.id)["parked"]
    mail = box.start(Claude).check_wake()
    assert not any(text in mail for text in texts)
    before = box.wakes()
    resumed = box.start(Claude, "--resume", dead.id)
    resumed.expect_wake(before)
    mail = resumed.read_mail()
    assert all(text in mail for text in texts)


@scenario()
def projects_of_one_name(box):
    """Mail that waits for a closed agent wakes its project's next one, and none in another folder of that name."""

    def start_in(folder):
        folder.mkdir(parents=True)
        agent = Claude(box, box.terminal("env", "-C", str(folder), Claude.PROGRAM))
        agent.expect_ready()
        agent.expect_joined()
        return agent

    box.run("git", "init", "-q", str(box.home.project))
    first = box.start(Claude)
    box.sotbus("pause", first.handle)
    order = box.send(first.handle, start="delete-data")
    first.quit()
    wait_until(lambda: not box.live_handles(), "the first agent leaves")

    before = box.wakes()
    stranger = start_in(box.home.namesake)
    assert stranger.handle == first.handle.replace("project-", "project-client-")
    stranger.begin_turn()
    assert order not in stranger.read_mail() + stranger.run("sotbus log") + stranger.request.everything
    stranger.end_turn()
    assert box.wakes() == before

    successor = start_in(box.home.project / "src")
    assert successor.handle == first.handle
    successor.expect_wake(before)
    assert order in successor.read_mail()


@scenario(Claude, Codex)
def resume_in_reverse(box, kind):
    options, resume = ((), "--resume") if kind is Claude else (("--no-daemon",), "resume")
    agents = [box.start(kind, *options), box.start(kind, *options)]
    for agent in agents:
        agent.take_turn()
        agent.quit()
    for agent in reversed(agents):
        resumed = box.start(kind, *options, resume, agent.id)
        assert resumed.handle == agent.handle
        resumed.check_wake()


@scenario()
def change_directory(box):
    folders = (box.home.project / "src", box.home.path / "other")
    for folder in folders:
        folder.mkdir()
    agent = box.start(Claude, "--add-dir", str(folders[1]))  # otherwise Claude Code undoes the second cd
    for folder in folders:
        agent.begin_turn()
        agent.run(f"cd {folder}")
        assert str(folder) in agent.run("pwd")
        assert agent.json("whoami")["handle"] == agent.handle
        agent.end_turn()
        agent.check_wake()


@scenario()
def enter_worktree(box):
    box.run("git", "init", "-q")
    box.run("git", "-c", "user.name=me", "-c", "user.email=me@example.org", "commit", "--allow-empty", "-m", "Start")
    agent = box.start(Claude)
    agent.begin_turn()
    agent.call_approved({"tool": "EnterWorktree", "given": {"name": "feature"}})
    assert "worktrees/feature" in agent.run("pwd")
    assert agent.json("whoami")["handle"] == agent.handle
    agent.end_turn()
    agent.check_wake()


@scenario()
def tools_after_clear(box):
    """The MCP server survives /clear, with the old conversation's ID in its environment."""
    agent = box.start(Claude)
    agent.begin_turn()
    agent.tool("inbox")
    agent.end_turn()
    old = agent.id
    agent.switch("/clear")
    agent.begin_turn()
    agent.load_tools()
    parked, own = box.send(old, "queued"), box.send(agent.id)
    mail = agent.tool("inbox")
    assert own in mail
    assert parked not in mail


@scenario(Claude, Codex, CodexUnlisted)
def subagent_inbox(box, kind):
    parent = box.start(kind)
    parent.begin_turn()
    child = parent.subagent()
    address = f"{parent.id}/{child.id}"
    assert ": in a turn" in box.sotbus("resolve", address)
    parent.load_tools()
    child.load_tools()
    for_parent, for_child = box.send(parent.address), box.send(address, "queued")
    mail = child.tool("inbox")
    assert for_child in mail
    assert for_parent not in mail
    mail = parent.tool("inbox")
    assert for_parent in mail
    assert for_child not in mail
    parent.finish_subagent(child)
    wait_until(lambda: "not in a turn" in box.sotbus("resolve", address), "the subagent's turn ends")


@scenario(Claude, Codex)
def subagent_shell(box, kind):
    """Claude Code must run the marked commands without a dialog. Codex needs its sandbox turned off."""
    options = ("--permission-mode", "manual") if kind is Claude else ("--sandbox", "danger-full-access")
    parent = box.start(kind, *options)
    parent.begin_turn()
    child, sibling = parent.subagent(), parent.subagent()
    address = f"{parent.id}/{child.id}"
    for_parent = [box.send(parent.address), box.send(parent.id)]
    for_child, for_sibling = box.send(address, "queued"), box.send(f"{parent.id}/{sibling.id}", "queued")
    commands = ("log", f"log {parent.handle}", f"inbox --for {sibling.id}", "whoami && sotbus poll")
    seen = [child.run(f"sotbus {command}") for command in commands]
    assert for_child in seen[0]
    assert for_child in seen[-1]
    assert not any(text in child.request.everything for text in (*for_parent, for_sibling))
    child.run(f"sotbus reply {MESSAGE_ID.search(seen[-1])[0]} - <<'EOF'\n{SHELL_TEXT}\nEOF")
    assert f"{address}@{box.node_name}] {SHELL_TEXT}" in box.sotbus("poll")
    assert for_sibling in sibling.run("comm-poll.sh" if kind is Claude else "sotbus poll")
    mail = parent.run("sotbus poll") + parent.given_mail()
    assert all(text in mail for text in for_parent)


@scenario()
def subagent_keeps_its_permissions(box):
    """The comment before a subagent's command does not change what the user's rules allow, deny or ask about."""
    rules = ("--disallowedTools", "Bash(sotbus log:*)", "--allowedTools", "Bash(sotbus run -- true)")
    parent = box.start(Claude, "--permission-mode", "manual", *rules)
    parent.begin_turn()
    child = parent.subagent()
    assert "denied" in child.run("sotbus log")
    assert "started job" in child.run("sotbus run -- true")
    child.respond({"run": "sotbus human feed"})
    parent.terminal.expect("❯ 1. Yes")


@scenario(Claude, Codex)
def other_state_home(box, kind):
    agent = box.start(kind, environ={"XDG_STATE_HOME": str(box.home.path / "elsewhere")})
    agent.check_wake(agent.id)


@scenario(environ={"SOT_COMM_HOME": str(SCRATCH / "me/comm"), "XDG_STATE_HOME": str(SCRATCH / "me/state")})
def other_comm_home(box):
    """Codex passes neither variable to MCP servers by default."""
    agent = box.start(Codex)
    agent.check_wake()
    agent.check_wake(agent.id)


@scenario(Claude, Codex)
def two_in_one_folder(box, kind):
    agents = [box.start(kind), box.start(kind)]
    for agent in agents:
        agent.begin_turn()
    sent = [{box.send(agent.address), box.send(agent.id)} for agent in agents]
    for agent, own in zip(agents, sent, strict=True):
        assert set(re.findall(r"mail-[0-9a-f]{8}", agent.read_mail())) == own
        agent.tool("send", to="person", text="hello")
        assert f"[{agent.handle} · {agent.id}@" in box.sotbus("poll")
        agent.end_turn()
    for agent in agents:
        agent.check_wake()


@scenario()
def codex_shell_commands(box):
    """With its sandbox turned off, Codex can also use the command line; two conversations share its process."""
    agents = [box.start(Codex, "--sandbox", "danger-full-access") for _ in range(2)]
    for agent in agents:
        agent.begin_turn()
    sent = [box.send(f"@{agent.handle}") for agent in agents]
    for agent, own in zip(agents, sent, strict=True):
        assert re.findall(r"mail-[0-9a-f]{8}", agent.run("sotbus poll")) == [own]


@scenario()
def one_conversation_twice_claude(box):
    first = box.start(Claude)
    first.take_turn()
    second = box.launch(Claude, "--resume", first.id)
    wait_until(lambda: box.handle_of(f"{first.id}~2"), "the second process joins")
    first.begin_turn()
    second.begin_turn()
    sent = {first: box.send(first.id), second: box.send(f"{first.id}~2")}
    for agent, own in sent.items():
        assert re.findall(r"mail-[0-9a-f]{8}", agent.read_mail()) == [own]


@scenario()
def one_conversation_twice_codex(box):
    """Codex refuses a second process. The attempt must not disturb the first."""
    agent = box.start(Codex)
    box.terminal("codex", "--no-daemon", "resume", agent.id).expect("open in another app")
    agent.check_wake(agent.id)


@scenario()
def former_service_holder(box):
    box.sotbus("service", "run", "guard", "--", "sotbus", "poll")
    agent = box.start(Claude)
    agent.begin_turn()
    agent.call_approved({"run": "sotbus service register guard"})
    script = {"SOT_COMM_SELF_FILE": str(box.home.path / "script")}
    box.run("setsid", "-w", "sh", "-c", "sotbus join --name script && sotbus send guard alarm", environ=script)
    assert "alarm" not in box.sotbus("poll")
    assert "alarm" in agent.read_mail()


@scenario()
def unread_counts(box):
    agent = box.start(Claude)
    agent.begin_turn()
    for _ in range(3):
        box.send(agent.id)
    assert agent.json("unread")["unread"] == agent.json("whoami")["unread"] == 3
