"""A Codex that has asked without a dialog, sleeps, or has opened a conversation again without running a hook."""

import json
import os
import socket
import time
from pathlib import Path

import pytest
from sotbus_codex.app_server import SOCKET
from support import codex_rows as rows
from support.agent_world import conversation, kill
from support.agents import Agent
from support.world import until

from sotbus.plugin.installed import installer_folder

U, V = map(conversation, (1, 2))


def show(desk, name=U):
    return json.loads(desk.nodes.command("show", "--json", name).stdout)


def top_row(desk):
    listed = json.loads(desk.nodes.command("top", "--json").stdout)["sessions"]
    return next(row for row in listed if row.get("id") == U)


def start_process(desk, *arguments):
    desk.agents.append(Agent(desk.nodes, "codex", "project", arguments=arguments))
    return desk.agents[-1]


def make_lock(desk, session, age_s=0):
    """Create a conversation's lock file, in a Codex that has sotbus's hooks."""
    os.makedirs(installer_folder("codex", desk.nodes.environ()), exist_ok=True)
    lock = Path(desk.nodes.base, ".codex/thread-writer-locks", f"{session.conversation}.lock")
    lock.parent.mkdir(parents=True, exist_ok=True)
    lock.touch()
    os.utime(lock, (time.time() - age_s,) * 2)
    return lock


def wait_until_back(desk, session):
    until(lambda: show(desk, session.conversation)["state"] != "parked")


def test_a_question_is_shown_until_it_is_answered_and_holds_back_no_wake(desk):
    session = desk.codex(U)
    session.begin_turn()
    rows.append(session.transcript, rows.question("Which port?\nSay 80."))
    session.end_turn()
    assert show(desk)["request"] == top_row(desk)["request"] == "a question: Which port?"
    desk.send(U, "hello")
    session.expect_wake()

    rows.append(session.transcript, rows.prompt("80"))

    assert "request" not in show(desk) | top_row(desk)


def test_a_sleep_that_mail_cannot_end_is_an_obstacle(desk):
    session = desk.codex(U)
    session.begin_turn()
    rows.append(session.transcript, rows.sleep("nap"))

    status = show(desk)["status"]

    assert status["obstacle"] == "asleep"
    assert status["sleeps_until"] == pytest.approx(time.time() + 3600, abs=600)
    assert status["text"] in desk.sender.run("send", U, "hello")[2]
    rows.append(session.transcript, rows.result("nap"))
    assert "status" not in show(desk)


def test_the_waker_is_called_for_a_sleep_in_the_daemon(desk):
    session = desk.codex(U, start_process(desk, "app-server", "--listen", "unix://"))
    session.begin_turn()
    rows.append(session.transcript, rows.sleep("nap"))
    link = desk.nodes.base / ".codex" / SOCKET
    link.parent.mkdir(parents=True)
    link.symlink_to(desk.nodes.runtime / "daemon")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.path.realpath(link))
        listener.listen()
        listener.settimeout(30)
        assert "status" not in show(desk)
        desk.send(U, "hello")
        listener.accept()[0].close()
    assert not session.take_wake(), "a queued line would start a needless turn after this one"


@pytest.mark.parametrize("is_new_process", [False, True])
def test_a_reopened_conversation_gets_its_handle_and_is_woken(desk, is_new_process):
    session = desk.codex(U)
    session.exit()
    assert desk.send(U, "waited") == "queued"
    if is_new_process:
        session.agent = start_process(desk, "resume", U)

    session.agent.hold(make_lock(desk, session))

    session.expect_wake()
    assert desk.send("project-vm", "by handle") == "delivered"
    session.start()
    assert sorted(session.poll()) == ["by handle", "waited"]
    session.exit()
    assert desk.send(U, "later") == "queued"


def test_a_turn_that_was_killed_holds_back_no_wake_after_a_resume(desk):
    session = desk.codex(U)
    session.begin_turn()
    kill(session.agent)
    desk.send(U, "waited")
    session.agent = start_process(desk, "resume", U)
    session.agent.hold(make_lock(desk, session))
    session.expect_wake()


@pytest.mark.slow
@pytest.mark.parametrize("case", ["closing", "stale", "batch run"])
def test_a_lock_alone_brings_no_conversation_back(desk, case):
    session, witness = desk.codex(U), desk.codex(V)
    session.exit()
    witness.exit()
    if case == "closing":
        session.agent.hold(make_lock(desk, session, age_s=60))
    elif case == "stale":
        make_lock(desk, session)
    else:
        start_process(desk, "exec", "resume", U).hold(make_lock(desk, session))

    witness.agent.hold(make_lock(desk, witness))
    wait_until_back(desk, witness)

    assert show(desk)["state"] == "parked"
