"""A session keeps its handle and its ID, and reads its own mail only."""

import json
import shutil

import pytest
from support.agent_world import Claude, conversation, kill
from support.agents import NODE, OWN
from support.world import until

U, V, W = map(conversation, (1, 2, 3))

NO_WATCHER = ("wait",)


@pytest.mark.never_rerun
@pytest.mark.slow
def test_the_successor_of_a_killed_agent_joins_by_itself(desk):
    kill(desk.claude(U, lost=NO_WATCHER).agent)
    assert desk.send("project-vm", "for the dead one") == "queued"
    successor = desk.claude(V, lost=NO_WATCHER)
    desk.claude(W, "other", lost=NO_WATCHER)
    assert desk.send("project-vm", "for the new one") == "delivered"
    assert (successor.whoami()["id"], successor.poll()) == (V, ["for the new one"])
    assert desk.claude(U, lost=NO_WATCHER).poll() == ["for the dead one"]


@pytest.mark.quick
def test_adopting_a_dead_agents_handle_does_not_give_its_id(desk):
    kill(desk.claude(U, lost=NO_WATCHER).agent)
    desk.send(U, "private")
    other = desk.agent("pi")
    assert other.run("unread")[1] == "0 0\n"
    assert other.run("poll")[1] == other.run("poll")[1] == "No new messages.\n"


def test_the_name_of_a_dead_session_that_cannot_resume_fails(desk):
    agent = desk.agent("pi")
    instance = agent.join("gone")
    kill(agent)
    assert desk.send("gone", "x") == desk.send(instance, "x") == "gone"
    assert desk.sender.run("send", "@gone", "x")[0] == 0


def test_resumed_conversations_get_their_handles_back(desk):
    for session in [desk.claude(named, lost=NO_WATCHER) for named in (U, V)]:
        session.exit()
    assert desk.claude(V, lost=NO_WATCHER).whoami()["handle"] == "project-vm-2"
    assert desk.claude(U, lost=NO_WATCHER).whoami()["handle"] == "project-vm"


def test_resuming_inside_a_running_process_gets_the_handle_back(desk):
    first, second = (desk.claude(named, lost=NO_WATCHER) for named in (U, V))
    second.exit()
    first.clear(V)
    assert first.whoami()["handle"] == "project-vm-2"
    assert set(desk.nodes.registry()["agents"]) == {"sender", "project-vm-2"}


@pytest.mark.slow_variants
@pytest.mark.parametrize("pinned", [False, True])
def test_an_agent_keeps_its_handle_in_every_directory(desk, pinned):
    session = Claude(desk, desk.agent("claude"), U)
    session.extra = {"SOT_COMM_SELF_FILE": str(desk.nodes.base / "pin")} if pinned else {}
    session.hook("start")
    for folder in ("project/src", "sender"):
        session.cwd = desk.nodes.base / folder
        session.cwd.mkdir(exist_ok=True)
        desk.send("project-vm", folder)
        assert session.poll() == [folder]
    assert session.run("send", "@sender", "hello")[0] == 0
    assert desk.nodes.lines("sender")[0]["from"] == "project-vm"
    removed = session.agent.command("sh", "-c", 'cd src; rmdir ../src; "$@" unread', "sh", *OWN, **session.extra)
    assert removed[:2] == (0, "2 0\n")


def test_an_agent_can_join_under_another_handle_elsewhere_and_leaves_both(desk):
    session = desk.claude(U, lost=NO_WATCHER)
    session.cwd = desk.nodes.base / "other"
    session.cwd.mkdir()
    session.run("join", "--name", "second")
    assert session.whoami()["handle"] == "second"
    session.cwd = session.home
    desk.send("second", "to the other handle")
    assert "to the other handle" in session.run("poll", "--wait", "30")[1]
    assert session.whoami()["handle"] == "project-vm"
    session.exit()
    assert set(desk.nodes.registry()["agents"]) == {"sender"}


def test_a_resume_leaves_its_former_name_to_another_project(desk):
    first = desk.claude(U, lost=NO_WATCHER)
    first.run("join", "--name", "rev")
    first.exit()
    other = desk.claude(V, "other", lost=NO_WATCHER)
    other.run("join", "--name", "rev")
    kill(other.agent)
    assert desk.claude(U, lost=NO_WATCHER).whoami()["handle"] == "project-vm"


@pytest.mark.slow
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_a_pinned_script_is_not_the_agent_that_runs_it(desk, harness):
    session, pin = getattr(desk, harness)(U), {"SOT_COMM_SELF_FILE": str(desk.nodes.base / "pin")}
    script = '"$@" join --name nightly && "$@" send sender done; exit $?'
    assert session.agent.command("sh", "-c", script, "sh", *OWN, **pin, **{session.variable: U})[0] == 0
    assert desk.nodes.lines("sender")[0]["from"] == "nightly"
    desk.send("project-vm", "by name")
    session.expect_wake()
    desk.send(U, "by ID")
    assert (session.poll(**pin), session.poll()) == ([], ["by name", "by ID"])


TWO_BUSES = """
import sotbus, trio
async def main():
    async with sotbus.open_bus("a") as a, sotbus.open_bus("b") as b:
        await a.send("b", "question")
        async with b.poll() as (message,):
            await b.reply(message, "answer")
        for bus in b, a:
            async with bus.poll() as messages:
                print([(one.sender, one.text) for one in messages])
trio.run(main)
"""


def test_two_buses_of_one_program_are_two_sessions(desk):
    assert desk.sender.command(OWN[0], "-c", TWO_BUSES) == (0, "[]\n[('b', 'answer')]\n", "")


def test_hooks_recognise_a_conversation_that_was_registered_by_hand(desk):
    session = Claude(desk, desk.agent("claude"), U)
    session.agent.run("register", "--conversation", U)
    session.hook("subagent-start", agent_id="a1", agent_type="reviewer")
    assert desk.send(f"{U}/reviewer", "hello") == "queued"


def test_hooks_do_not_undo_a_leave(desk):
    session = desk.claude(U, lost=NO_WATCHER)
    session.run("leave")
    session.hook("start", source="compact")
    session.begin_turn()
    session.end_turn()
    assert set(desk.nodes.registry()["agents"]) == {"sender"}


@pytest.mark.slow
def test_every_reader_finds_the_nodes_state_folder(desk):
    session = desk.claude(U, lost=NO_WATCHER)
    session.extra = {"XDG_STATE_HOME": str(desk.nodes.base / "elsewhere")}
    for text in "abc":
        desk.send(U, text)
    assert (session.run("unread")[1], session.whoami()["unread"]) == ("3 3\n", 3)
    assert session.run("log")[1].count("\n") == 3
    assert session.run("export", "mail")[1] == "3 messages -> mail\n"
    assert '"block"' in session.end_turn()
    assert session.poll() == ["a", "b", "c"]


def test_a_missing_state_folder_is_an_error_and_not_an_empty_mailbox(desk):
    session = desk.claude(U, lost=NO_WATCHER)
    desk.node.end()
    shutil.rmtree(desk.nodes.base / "state")
    for command in ("poll", "unread", "log"):
        status, out, errors = session.run(command)
        assert (status, out, "state folder" in errors) == (1, "", True)
    desk.sender.run("send", "@project-vm", "by handle")
    assert session.poll() == ["by handle"]


def test_a_handle_lost_to_another_session_is_an_error(desk):
    session = desk.claude(U, lost=NO_WATCHER)
    desk.agent("pi").run("join", "--name", "project-vm", "--repin")
    status, out, errors = session.run("poll")
    assert (status, out, "taken by another session" in errors) == (1, "", True)


@pytest.mark.slow
def test_two_codex_processes_on_one_conversation_read_their_own_mail(desk):
    first, second = desk.codex(U), desk.codex(U)
    for to in (U, f"{U}~2", "project-vm", "project-vm-2"):
        assert desk.send(to, to) == "delivered"
    assert first.poll() == [U, "project-vm"]
    first.exit()
    assert second.poll() == [f"{U}~2", "project-vm-2"]


@pytest.mark.slow
def test_only_the_current_holder_reads_a_services_mail(desk):
    pin = {"SOT_COMM_SELF_FILE": str(desk.nodes.base / "pin")}
    script = desk.agent("pi", "script")
    script.join("script", **pin)
    script.run("service", "register", "guard", **pin)
    kill(script)
    holder = desk.claude(U)
    holder.run("service", "register", "guard")
    desk.send("guard", "work")
    again = desk.agent("pi", "script")
    assert again.run("poll", **pin)[1] == again.run("poll", SOTBUS_SERVICE="guard", **pin)[1] == "No new messages.\n"
    holder.expect_wake()
    assert holder.poll() == ["work"]


@pytest.mark.slow
def test_a_lost_store_is_rebuilt(desk):
    plain, fork, ended_fork, parked = (desk.claude(named, lost=NO_WATCHER) for named in (U, U, U, V))
    plain.run("service", "register", "guard")
    plain.run("register", "--label", "design")
    desk.send(f"{U}~2", "for the fork")
    ended_fork.exit()
    parked.exit()
    desk.node.end()
    for path in (desk.nodes.base / "state/sotbus").glob("node.db*"):
        path.unlink()
    desk.serve()
    newcomer = desk.claude(U, lost=NO_WATCHER)
    assert (newcomer.whoami()["id"], newcomer.poll()) == (f"{U}~4", [])
    assert fork.poll() == ["for the fork"]
    assert fork.run("send", "design", "by label")[1] == f"delivered -> {U}@{NODE}\n"
    assert (desk.send(V, "later"), desk.send("guard", "work")) == ("queued", "delivered")
    assert plain.poll() == ["by label", "work"]
    assert "mutes" in until(lambda: desk.node.events("store rebuilt"))[0]["reason"]


@pytest.mark.slow_variants
@pytest.mark.parametrize("damage", ["", "[]", json.dumps({"handles": {"/": 7}})])
def test_a_damaged_record_is_replaced(desk, damage):
    session = desk.claude(U, lost=NO_WATCHER)
    (path,) = desk.nodes.home.glob("state/sessions/vm/current/claude-*.json")
    path.write_text(damage)
    desk.send(U, "still mine")
    assert session.poll() == ["still mine"]
    session.end_turn()
    assert json.loads(path.read_text())["instance"] == U
