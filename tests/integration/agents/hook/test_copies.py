"""Claude Code's copies of a conversation, and its spare. The inputs and files are those that 2.1.358 produced."""

import json
from functools import partial

import pytest
from sotbus_claude.session_files import given_name
from sotbus_claude.transcript import last_given_name
from support.agent_world import Claude, conversation, kill
from support.jobs import read_mail
from support.world import until

from sotbus.client.session import record as records
from sotbus.client.session.states import PauseReason
from sotbus.plugin.defaults import shared_files
from sotbus.wire.message import stamp

OLD, NEW = map(conversation, (1, 2))
JOB = NEW[:8]
HANDLE = "project-vm"


def make_job(desk, job_state=None, folder="project", **state):
    """Return a background session that has yet to run its start hook."""
    session = Claude(desk, desk.agent("claude", folder), NEW)
    session.state = {"kind": "bg", "jobId": JOB, **state}
    session.extra = {"CLAUDE_CODE_SESSION_ATTENDED": "0", "CLAUDE_PID": str(session.agent.process.pid)}
    session.show(busy=False)
    path = desk.nodes.base / f".claude/jobs/{JOB}/state.json"
    path.parent.mkdir(parents=True)
    path.write_text(json.dumps(job_state or {}))
    return session


def start(session, source):
    greeting = session.hook("start", hook_event_name="SessionStart", source=source)
    session.watch()
    return greeting


def press_left(old, source="fork", folder="project"):
    old.state["parkedJobId"] = JOB
    old.show(busy=False)
    new = make_job(old.desk, folder=folder)
    start(new, source)
    return new


def exit_to_background(old):
    transcript = old.desk.nodes.base / f"{OLD}.jsonl"
    row = {"type": "continued-in", "sessionId": OLD, "continuedInSessionId": NEW}
    transcript.write_text(json.dumps(row, separators=(",", ":")) + "\n")
    old.hook("end", reason="prompt_input_exit", transcript_path=str(transcript))
    kill(old.agent)


def start_in_background(desk):
    new = make_job(desk, {"movedFromSessionId": OLD})
    start(new, "fork")
    return new


def background(old):
    exit_to_background(old)
    return start_in_background(old.desk)


def branch(old):
    old.hook("end", reason="resume")
    old.conversation = NEW
    old.state = {"name": "the first prompt (Branch)", "nameSource": "user"}
    old.show(busy=False)
    start(old, "fork")
    return old


def clear(old):
    old.clear(NEW)


MOVES = {
    "left arrow": press_left,
    "left arrow before a prompt": partial(press_left, source="startup"),
    "left arrow after /cd": partial(press_left, folder="other"),
    "/background": background,
    "/branch": branch,
}


def agents(desk):
    """Return the ID of each agent in the registry, by handle."""
    entries = desk.nodes.registry()["agents"]
    return {handle: entry["instance"] for handle, entry in entries.items() if handle != "sender"}


def read_until(session, *texts):
    read = []
    until(lambda: read.extend(session.poll()) or set(texts) <= set(read))
    assert sorted(read) == sorted(texts)


@pytest.mark.slow
@pytest.mark.parametrize("move", MOVES.values(), ids=MOVES)
def test_a_copy_that_replaces_its_original_gets_all_that_it_had(desk, move):
    pest = desk.agent("pi", "sender")
    pest.join("pest")
    old = desk.claude(OLD, lost=["wait"])
    for command in ("register --label reviewer", "status --topics gpu", "status done merged", "mute pest"):
        assert old.run(*command.split())[0] == 0
    desk.send(HANDLE, "to the handle")
    desk.send("reviewer", "to the label")

    old.lost = set()
    new = move(old)

    assert agents(desk)[HANDLE] == NEW
    entry = desk.nodes.registry()["agents"][HANDLE]
    assert (entry["expertise"], entry.get("state"), entry.get("summary")) == (["gpu"], "done", "merged")
    assert "muted" in pest.run("send", "--json", HANDLE, "hi")[1]
    new.expect_wake()
    assert desk.send(OLD, "to the old ID") == "delivered"
    assert desk.send("reviewer", "to the label again") == "delivered"
    read_until(new, "to the handle", "to the label", "to the old ID", "to the label again")


@pytest.mark.quick
def test_the_process_that_stays_behind_neither_joins_again_nor_releases_the_handle(desk):
    old = desk.claude(OLD)
    old.extra = {"CLAUDE_PID": str(old.agent.process.pid)}
    press_left(old)
    old.hook("wait")
    old.hook("end", reason="other")
    assert agents(desk) == {HANDLE: NEW}


@pytest.mark.parametrize("name", [HANDLE, "reviewer", OLD])
def test_mail_waits_while_the_session_moves(desk, name):
    old = desk.claude(OLD)
    old.run("register", "--label", "reviewer")
    exit_to_background(old)
    status, out, errors = desk.sender.run("send", name, "in between")
    assert status == 0
    assert "resume" not in out + errors
    read_until(start_in_background(desk), "in between")


def test_a_reply_to_the_original_is_delivered_to_the_copy(desk):
    old = desk.claude(OLD)
    asked = json.loads(old.run("send", "--json", "sender", "question")[1])["id"]
    new = press_left(old)
    result = json.loads(desk.sender.run("reply", "--json", asked, "answer")[1])
    assert (result["outcome"], result["to"]["live"], result.get("waits")) == ("delivered", True, None)
    read_until(new, "answer")


def test_a_copy_that_has_died_still_stands_for_its_original(desk):
    old = desk.claude(OLD)
    new = press_left(old)
    kill(new.agent)
    old.exit()
    assert desk.send(OLD, "to the old ID") == "queued"
    until(lambda: "1 unread" in desk.sender.run("recipients")[1])
    assert OLD not in desk.sender.run("recipients")[1]
    assert OLD not in desk.nodes.command("top", "--json").stdout
    read_until(desk.claude(NEW), "to the old ID")


def test_the_prompt_of_a_loop_does_not_end_the_pause_of_a_copy(desk):
    old = desk.claude(OLD)
    old.end_turn(session_crons=[{"prompt": "check the build"}])
    desk.nodes.command("pause", HANDLE)
    press_left(old).hook("prompt", prompt="check the build")
    paths = desk.nodes.base.rglob("sessions/*/current/*claude*.json")
    assert [
        record.budget.paused
        for record in (records.read(shared_files, str(path)) for path in paths)
        if record.instance == NEW
    ] == [PauseReason.MANUAL]


@pytest.mark.parametrize("move", [press_left, branch, clear], ids=lambda move: move.__name__)
def test_a_watch_follows_its_own_conversation_and_no_other(desk, move):
    old, other = desk.claude(OLD), desk.claude(conversation(3))
    watched = desk.nodes.base / "watched"
    watched.touch()
    old.agent.leave(watched.with_suffix(".ended"), watched, "watch", "--unread", **{old.variable: OLD})
    desk.send(OLD, "before")
    until(lambda: "before" in watched.read_text())
    move(old)
    desk.send(other.conversation, "foreign")
    for text in ("after", "last"):
        desk.send(NEW, text)
        until(lambda text=text: text in watched.read_text())
    assert [line.split()[-1] for line in watched.read_text().splitlines()] == ["before", "after", "last"]


def test_a_pause_and_a_mute_of_the_session_follow_it(desk):
    old = desk.claude(OLD)
    assert desk.sender.run("mute", HANDLE)[0] == 0
    desk.nodes.command("pause", HANDLE)
    new = press_left(old)
    assert "muted" in new.run("send", "--json", "sender", "hi")[1]
    assert "paused" in desk.sender.run("recipients")[1]


def check_no_notice(desk, number):
    """Check that no earlier question gets a notice. The node finds a later one's end only after it has checked them."""
    ending = desk.claude(conversation(number), "third")
    later = json.loads(desk.sender.run("send", "--json", "--expect", "1h", ending.conversation, "question")[1])["id"]
    ending.exit()
    mail = until(lambda: read_mail(desk.sender))
    assert [line["sotbus"]["notice"]["message"] for line in mail] == [later]


@pytest.mark.slow
@pytest.mark.parametrize("name", [HANDLE, OLD])
@pytest.mark.parametrize("is_slow", [False, True], ids=["left arrow", "a slow move"])
def test_the_copy_can_answer_a_question_that_its_original_has_read(desk, name, is_slow):
    old = desk.claude(OLD)
    asked = json.loads(desk.sender.run("send", "--json", "--expect", "1h", name, "question")[1])["id"]
    assert old.poll() == ["question"]
    read_at = stamp()
    until(lambda: stamp() > read_at)
    if is_slow:
        exit_to_background(old)
        check_no_notice(desk, 3)
        new = start_in_background(desk)
    else:
        new = press_left(old)

    check_no_notice(desk, 4)
    assert new.run("reply", asked, "answer")[0] == 0
    assert [line["msg"] for line in read_mail(desk.sender)] == ["answer"]


@pytest.mark.slow
def test_a_node_that_was_down_learns_of_the_move(desk):
    old = desk.claude(OLD)
    desk.send(OLD, "before")
    desk.node.end()
    new = press_left(old)
    assert agents(desk) == {HANDLE: NEW}
    desk.serve()
    read_until(new, "before")


def test_a_dialog_that_clears_the_conversation_does_not_leave_it_blocked(desk):
    session = desk.claude(OLD)
    session.begin_turn()
    session.hook("blocked")  # "Yes, clear context" approves a plan
    session.clear(NEW)
    assert desk.nodes.registry()["agents"][HANDLE]["state"] == "idle"


@pytest.mark.quick
@pytest.mark.parametrize(("title", "name"), [("fix it (Branch)", ""), ("fix it (Branch 2)", ""), ("Branch", "Branch")])
def test_the_title_that_branch_makes_up_is_no_name(tmp_path, title, name):
    path = tmp_path / "file"
    path.write_text(json.dumps({"sessionId": NEW, "name": title, "nameSource": "user"}))
    assert given_name(str(path), NEW) == name
    path.write_text(json.dumps({"type": "custom-title", "customTitle": title}, separators=(",", ":")))
    assert last_given_name(str(path)) == name


def start_spawned(desk):
    """Return a session with the self file and the description that ``sotbus spawn`` gives it."""
    session = Claude(desk, desk.agent("claude"), OLD)
    session.extra = {"SOT_COMM_SELF_FILE": str(desk.nodes.base / "spawn.txt")}
    session.start()
    (path,) = desk.nodes.base.rglob("sessions/*/current/spawn*.json")
    record = records.read(shared_files, str(path))
    spawned = {
        "host": "vm",
        "pid": record.process.pid,
        "start": record.process.start,
        "slot": path.stem,
        "self_file": "",
    }
    (path.parents[3] / f"spawned-{HANDLE}").write_text(json.dumps(spawned))
    return session


def test_despawn_stops_a_copy_that_was_started_again_and_cleared(desk):
    press_left(start_spawned(desk)).exit()
    again = desk.claude(NEW)
    again.clear(conversation(3))
    assert desk.sender.run("despawn", HANDLE)[0] == 0
    until(lambda: again.agent.process.poll() is not None)
    again.agent.end()


def test_despawn_says_that_it_has_not_stopped_a_conversation_that_was_resumed_by_hand(desk):
    start_spawned(desk).exit()
    again = desk.claude(OLD)
    status, _, errors = desk.sender.run("despawn", HANDLE)
    assert status == 1
    assert "still running" in errors
    assert again.agent.process.poll() is None


def test_a_copy_beside_its_original_is_a_new_session(desk):
    old = desk.claude(OLD)
    desk.send(OLD, "for the original")
    copy = make_job(desk, {"forkSourceAlive": True, "forkParentSessionId": OLD})
    start(copy, "fork")
    assert agents(desk) == {HANDLE: OLD, f"{HANDLE}-2": NEW}
    assert copy.poll() == []
    assert old.poll() == ["for the original"]


def test_of_two_processes_of_a_conversation_only_the_one_that_moves_is_replaced(desk):
    moving = desk.claude(OLD)
    desk.claude(OLD).begin_turn()
    press_left(moving)
    assert agents(desk) == {HANDLE: NEW, f"{HANDLE}-2": f"{OLD}~2"}


@pytest.mark.quick
def test_a_spare_joins_and_is_greeted_at_its_first_prompt(desk):
    spare = make_job(desk, spare=True)
    assert spare.hook("start", hook_event_name="SessionStart", source="startup") == ""
    spare.hook("wait", hook_event_name="SessionStart", source="startup")
    assert agents(desk) == {}

    del spare.state["spare"]
    spare.show(busy=True)
    assert HANDLE in spare.hook("prompt")
    assert agents(desk) == {HANDLE: NEW}
    assert spare.hook("prompt") == ""


def test_a_conversation_gets_its_handle_back_when_its_process_returns_to_it(desk):
    session, other = desk.claude(OLD), desk.claude(NEW)
    other.exit()
    for resumed, handle in ((NEW, f"{HANDLE}-2"), (OLD, HANDLE)):
        session.hook("end", reason="resume")
        session.conversation = resumed
        session.show(busy=False)
        start(session, "resume")
        assert agents(desk) == {handle: resumed}
