"""Sessions that joined under a release keep their handle, ID and unread mail after an upgrade."""

import re
import shutil
from types import SimpleNamespace

import pytest
from compat.machine import Machine, Session, kill

pytestmark = pytest.mark.since("3c96f41")

CLAUDE, CODEX, CODEX_2, REGISTERED, PARKED, PARENT = (f"3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a9{n}" for n in range(6))
JOINED = ["terminal", "script", "claude", "fork", "codex", "codex-2"]


def texts(session, command="poll", *words):
    return sorted(message["msg"] for message in session.json(command, *words))


def join(session):
    if session.conversation:
        session.hook("start", source="startup")
    else:
        session("join")
    session.handle, session.id = identity(session)
    return session


def identity(session):
    """The handle, and the ID that the registry lists for it."""
    handle = session.json("whoami")[0]["handle"]
    return handle, session.machine.registry()[handle].get("instance")


def join_each_kind(machine):
    codex = Session(machine, "codex", "codex", CODEX)
    sessions = {
        "terminal": Session(machine, "terminal"),
        "script": Session(machine, "script", SOT_COMM_SELF_FILE=str(machine.base / "pin.txt")),
        "claude": Session(machine, "claude", "claude", CLAUDE),
        "fork": Session(machine, "claude", "claude", CLAUDE),
        "codex": codex,
        "codex-2": Session(machine, "codex", "codex", CODEX_2, inside=codex),
    }
    return {name: join(session) for name, session in sessions.items()}


@pytest.fixture(scope="module", params=[False, True], ids=["no node", "node"])
def upgraded(request, release, tmp_path_factory):
    """A machine with every kind of session, just upgraded. Each test uses another session."""
    with Machine(tmp_path_factory.mktemp("sessions"), release) as machine:
        machine.serve()
        sender = join(Session(machine, "sender"))
        joined = join_each_kind(machine)
        assert [joined[name].id for name in JOINED[2:]] == [CLAUDE, f"{CLAUDE}~2", CODEX, CODEX_2]
        sender("send", *(one for s in joined.values() for one in (s.id, s.handle)), "--", "already read")
        for name, session in joined.items():
            session("poll")
            sender("send", f"@{session.handle}", f"{name} by handle")
            sender("send", session.id, f"{name} by ID")
        registered = Session(machine, "registered", "claude", REGISTERED)
        registered("register", "--label", "design")
        holder = join(Session(machine, "holder"))
        holder("service", "register", "guard")
        parked = join(Session(machine, "parked", "claude", PARKED))
        parked.hook("end", reason="prompt_input_exit")
        kill(parked.process)
        parent = join(Session(machine, "parent", "claude", PARENT))
        parent.hook("subagent-start", agent_id="a1", agent_type="reviewer")
        for address in (REGISTERED, "guard", PARKED, f"{PARENT}/reviewer"):
            sender("send", address, f"for {address}")
        machine.upgrade()
        if request.param:
            machine.serve()
        others = {"sender": sender, "registered": registered, "holder": holder, "parent": parent}
        yield SimpleNamespace(machine=machine, node=machine.node, joined=joined, **others)


def assert_sends_as(session, address, reader):
    session("send", reader.id, "hello")
    assert re.search(rf" · {address}@\S+\] hello", reader("poll"))


@pytest.mark.parametrize("name", JOINED)
def test_joined_session(upgraded, name):
    session = upgraded.joined[name]
    upgraded.sender("send", session.id if upgraded.node else f"@{session.handle}", "after the upgrade")
    assert identity(session) == (session.handle, session.id)
    assert texts(session) == ["after the upgrade", f"{name} by ID", f"{name} by handle"]
    if session.conversation:
        assert session.hook("turn-end") == ""
        assert identity(session) == (session.handle, session.id)
    if upgraded.node:
        assert_sends_as(session, session.id, upgraded.sender)


def test_the_inbox_of_a_closed_agent_stays_with_its_project(machine):
    for client in ("acme", "bolt"):
        (machine.base / client).mkdir()
    sender = join(Session(machine, "sender"))
    closed = join(Session(machine, "acme/analysis", "claude", PARKED))
    sender("send", f"@{closed.handle}", "already read")
    closed("poll")
    sender("send", f"@{closed.handle}", "delete data/raw")
    closed.hook("end", reason="prompt_input_exit")
    kill(closed.process)
    is_on_record = any(machine.base.rglob(f"by-id/{PARKED}.json"))
    machine.upgrade()
    if is_on_record:
        stranger = join(Session(machine, "bolt/analysis", "claude", CLAUDE))
        assert (stranger.handle == closed.handle, texts(stranger)) == (False, [])
    successor = join(Session(machine, "acme/analysis", "claude", PARENT))
    assert (successor.handle, texts(successor)) == (closed.handle, ["delete data/raw"])
    assert "already read" in successor("log")


@pytest.mark.since("86260d42")
def test_an_inbox_keeps_its_owner_and_hides_the_mail_of_the_project_before(machine):
    sender = join(Session(machine, "sender"))
    for client, conversation in (("acme", PARKED), ("bolt", PARENT)):
        shutil.rmtree(machine.base / "acme", ignore_errors=True)  # which frees its name
        (machine.base / client).mkdir()
        closed = join(Session(machine, f"{client}/analysis", "claude", conversation))
        sender("send", "@analysis-vm", f"for {client}")
        closed("poll")
        closed.hook("end", reason="prompt_input_exit")
        kill(closed.process)
    for record in machine.base.rglob("by-id/*.json"):  # they would name the project too
        record.unlink()

    machine.upgrade()

    assert join(Session(machine, "analysis", "claude", REGISTERED)).handle != "analysis-vm"
    successor = join(Session(machine, "bolt/analysis", "claude", CLAUDE))
    assert [line["message"]["msg"] for line in successor.json("log", "--all")] == ["for bolt"]


@pytest.mark.since("86260d42")
def test_an_agents_last_words_are_shown(machine):
    machine.serve()
    agent = join(Session(machine, "api", "claude", CLAUDE))
    agent.hook("turn-end", last_assistant_message="All 12 tests pass.")

    machine.upgrade()
    machine.serve()

    assert "All 12 tests pass." in Session(machine, "admin")("show", agent.handle)


def test_registered_session_without_a_handle(upgraded):
    assert texts(upgraded.registered) == [f"for {REGISTERED}"]
    if upgraded.node:
        assert upgraded.sender("send", "design", "by label").startswith(f"delivered -> {REGISTERED}@")
        assert_sends_as(upgraded.registered, REGISTERED, upgraded.sender)


def test_service_holder(upgraded):
    assert texts(upgraded.holder) == ["for guard"]
    if upgraded.node:
        upgraded.sender("send", "guard", "after the upgrade")
        assert texts(upgraded.holder) == ["after the upgrade"]


def test_parked_conversation(upgraded):
    resumed = Session(upgraded.machine, "parked", "claude", PARKED)
    resumed.hook("start", source="resume")
    assert identity(resumed) == ("parked-vm", PARKED)
    assert texts(resumed) == [f"for {PARKED}"]


def test_subagent_in_a_turn(upgraded):
    parent, address = upgraded.parent, f"{PARENT}/reviewer"
    assert texts(parent) == []
    if not upgraded.node:
        upgraded.machine.serve()  # only a node knows the subagents
    try:
        assert texts(parent, "inbox", "--for", "reviewer") == [f"for {address}"]
        upgraded.sender("send", address, "left unread")
        parent.hook("subagent-end", agent_id="a1", agent_type="reviewer")
        assert "left unread" in parent("poll", "--wait", "20")
    finally:
        if not upgraded.node:
            upgraded.machine.stop_node()


def test_sessions_that_joined_before_any_node_ran(machine):
    joined = join_each_kind(machine)
    sender = join(Session(machine, "sender"))
    for name, session in joined.items():
        sender("send", f"@{session.handle}", name)
    machine.upgrade()
    for name, session in joined.items():
        assert identity(session) == (session.handle, session.id)
        assert texts(session) == [name]
    machine.serve()
    for name, session in joined.items():
        sender("send", session.id, name)
        assert texts(session) == [name]


@pytest.mark.since("eefc4f33")
def test_only_a_label_that_was_registered_is_public(machine):
    machine.serve()
    registered = join(Session(machine, "registered", "claude", REGISTERED))
    registered("register", "--label", "design")
    named = join(Session(machine, "named", "claude", PARKED))
    transcript = machine.base / "transcript.jsonl"
    transcript.write_text('{"type":"custom-title","customTitle":"complaint"}\n')
    named.hook("end", reason="prompt_input_exit", transcript_path=str(transcript))
    kill(named.process)
    machine.upgrade()
    machine.serve()
    rows = registered.json("recipients", "--status", "all")
    is_private = {row["label"]: "public_label" in row for row in rows if row["kind"] == "instance"}
    assert is_private == {"design": False, "complaint": True}
