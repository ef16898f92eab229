"""What follows a message, from end to end: replies, acknowledgements, receipts, threads and mutes."""

from __future__ import annotations

import fcntl
import json
import re
import signal
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from support.agents import NODE, Bench, U, V
from support.conversations import poll, send, states
from support.node_world import NodeWorld
from support.notes import STATE_NOTE, UNWAKEABLE
from support.subagents import Parent, parent
from support.world import ENTRY, until

ID = re.compile(r", id ([0-9A-Z]{26})\]")


def test_a_message_is_followed_from_its_filing_to_its_reply(one: Parent, two: Parent) -> None:
    asked = send(one, V)
    assert states(one, asked) == ["filed"]
    shown = poll(two)
    assert ID.findall(shown) == [asked]
    assert f"[one · {U}@{NODE}] question" in shown
    assert states(one, asked) == states(two, asked) == ["filed", "shown"]
    assert two.run("ack", asked, "on", "it") == (0, "", "")
    assert two.run("reply", asked, "yes") == (0, f"delivered -> {U}@{NODE}\n", STATE_NOTE)
    assert states(one, asked) == ["filed", "shown", "acked", "replied"]
    assert one.run("message", asked)[1].startswith(f"replied -> {V}@{NODE}\n")
    (reply,) = ID.findall(poll(one))
    assert one.run("reply", reply, "thanks")[0] == 0
    thread = two.run("thread", reply)[1]
    assert [line.rpartition("] ")[2] for line in thread.splitlines()] == ["question", "yes", "thanks"]
    assert two.run("thread", asked)[1] == thread


@pytest.mark.slow
def test_only_its_own_recipient_responds_to_a_message(bench: Bench, one: Parent, two: Parent) -> None:
    fork = parent(bench, "fork", V)
    asked = send(one, V)
    for stranger in (fork, one):
        for command in (("reply", asked, "x"), ("ack", asked)):
            status, out, errors = stranger.run(*command)
            assert (status, "you are not its recipient" in out + errors) == (1, True)
    assert fork.run("message", asked)[:2] == (1, "")
    assert fork.run("thread", asked)[:2] == (1, "")
    assert two.run("reply", asked, "x")[0] == 0


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_fork_is_replied_to_as_itself_and_not_once_it_has_ended(bench: Bench, one: Parent, two: Parent) -> None:
    fork = parent(bench, "fork", U)
    of_plain, of_fork = send(one, V), send(fork, V)
    assert two.run("reply", of_fork, "x") == (0, f"delivered -> {U}~2@{NODE}\n", STATE_NOTE)
    one.end()
    parked = f"queued -> {U}@{NODE}: the conversation is parked; claude can resume it\n"
    assert two.run("reply", of_plain, "x")[:2] == (0, parked)
    fork.end()
    status, out, _ = two.run("reply", of_fork, "too late")
    assert (status, f"the fork {U}~2 has ended" in out) == (1, True)
    assert "too late" in two.run("thread", of_fork)[1]
    assert states(two, of_fork)[-1] == "replied"


@pytest.mark.slow
def test_a_subagent_responds_to_its_mail_while_it_has_it(bench: Bench, one: Parent, two: Parent) -> None:
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    read, left = send(two, f"{U}/reviewer"), send(two, f"{U}/a1", "for later")
    status, out, errors = one.run("reply", read, "x")
    assert (status, "sent to your subagent" in out, "--as a1" in errors) == (1, True, True)
    assert one.run("reply", "--as", "reviewer", read, "looks good")[0] == 0
    assert f"[reviewer · {U}/a1@{NODE}] looks good" in poll(two)
    one.ask("turn", action="end", agent_id="a1")
    assert states(two, left) == ["filed", "handed over"]
    mail = poll(one)
    assert "for later" in mail
    assert bench.mailbox("instance", U)[-1]["sotbus"]["thread"] == left
    assert states(two, left) == ["filed", "handed over", "shown"]
    handed = ID.findall(mail) or re.findall(r", id ([0-9a-f]{64})\]", mail)
    assert one.run("reply", handed[-1], "I have it now")[0] == 0
    assert states(two, left)[-1] == "replied"
    assert "I have it now" in two.run("thread", left)[1]


@pytest.mark.quick
def test_a_reply_to_a_subagent_goes_to_its_session_after_its_turn(one: Parent, two: Parent) -> None:
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    asked = send(one, V, "as a child", "--as", "reviewer")
    waits = f"queued -> {U}/a1@{NODE}: the subagent will read it during its turn\n"
    assert two.run("reply", asked, "first") == (0, waits, STATE_NOTE)
    one.ask("turn", action="end", agent_id="a1")
    assert two.run("reply", asked, "second") == (0, f"delivered -> {U}@{NODE}\n", STATE_NOTE)
    assert f"to={U}/reviewer agent_id=a1\n    second" in poll(one)


def test_a_service_is_replied_to_and_no_other_holder_of_its_name(one: Parent, two: Parent) -> None:
    holder = ("service", "run", "guard", "--", sys.executable, str(ENTRY), "send", "--json", V, "from the service")
    asked = json.loads(one.run(*holder)[1])["id"]
    assert f"[guard@{NODE}] from the service" in poll(two)
    assert "the service guard is down" in two.run("reply", asked, "x")[1]
    one.run("service", "release", "guard")
    one.run("register", "--label", "guard", "--conversation", U)
    assert "the service guard was released" in two.run("reply", asked, "x")[1]
    assert poll(one) == "No new messages.\n"


def test_ask_returns_the_first_reply_and_an_unawaited_reply_is_mail(one: Parent, two: Parent) -> None:
    replied = []

    def respond() -> None:
        (asked,) = ID.findall(str(until(lambda: ID.search(mail := poll(two)) and mail)))
        replied.append(two.run("reply", asked, "go on"))

    thread = threading.Thread(target=respond)
    thread.start()
    status, out, _ = one.run("ask", "--wait", "60s", V, "may I?")
    thread.join()
    assert (status, replied[0][0], f"[two · {V}@{NODE}] go on" in out) == (0, 0, True)
    assert poll(one) == "No new messages.\n"
    status, out, errors = one.run("ask", "--wait", "1s", V, "and now?")
    assert (status, out, "no reply yet" in errors) == (75, "", True)
    (late,) = ID.findall(poll(two))
    two.run("reply", late, "late")
    assert "late" in poll(one)


def test_a_receipt_is_waited_for(one: Parent, two: Parent) -> None:
    asked = send(one, V)
    assert one.run("message", asked, "--wait", "shown", "--within", "1s")[0] == 75
    poll(two)
    assert one.run("message", asked, "--wait", "shown", "--within", "60s")[0] == 0
    assert one.run("message", asked, "--within", "1s")[0] == 2


def test_a_poll_acknowledges_what_it_has_shown(one: Parent, two: Parent) -> None:
    asked = [send(one, V), send(one, V)]
    one.run("send", "@two", "by handle")
    assert poll(two, "poll", "--ack").count("\n") == 3
    assert [states(one, message_id) for message_id in asked] == [["filed", "shown", "acked"]] * 2


def test_expired_mail_is_shown_last_and_wakes_nobody(one: Parent, two: Parent) -> None:
    old = send(one, V, "stale", "--expires", "1s")
    send(one, V, "fresh", "--quiet")
    until(lambda: states(one, old) == ["filed", "expired unread"])
    given = {"session_id": V, "cwd": str(two.folder)}
    assert two.hook("turn-end", "claude", given, CLAUDE_CODE_SESSION_ID=V) == ""
    shown = poll(two).splitlines()
    assert [line.rpartition("] ")[2] for line in shown] == ["fresh", "stale"]
    assert ", expired, id " in shown[1]
    assert states(one, old) == ["filed", "shown"]


def test_a_muted_sender_is_refused_until_unmuted(bench: Bench, one: Parent, two: Parent) -> None:
    before = send(one, V, "before")
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    assert two.run("mute", "one", "--for", "1h") == (0, f"muted {U}\n", "")
    assert two.run("mutes")[1].startswith(f"{U}  until 20")
    for options in ((), ("--as", "reviewer")):
        for to in (V, "two", "design"):
            two.run("register", "--label", "design", "--conversation", V)
            refused = f"FAILED -> {to}: the recipient has muted you; nothing was filed\n"
            assert one.run("send", *options, to, "x") == (1, refused, "")
    assert states(one, before) == ["filed", "muted"]
    assert two.run("reply", before, "x")[0] == 0
    (reply,) = ID.findall(poll(one))
    assert "muted" in one.run("reply", reply, "x")[1]
    assert bench.node.end(signal.SIGKILL) != 0
    bench.node = bench.nodes.serve()
    assert one.run("send", V, "x")[0] == 1
    assert two.run("unmute", U) == (0, f"unmuted {U}\n", "")
    assert two.run("unmute", U)[0] == 1
    assert one.run("send", V, "x")[0] == 0


def test_a_sender_in_a_loop_is_stopped_and_others_are_not(nodes: NodeWorld) -> None:
    config = nodes.config / "sotbus"
    config.mkdir(parents=True, exist_ok=True)
    (config / "vm.toml").write_text("[limits]\nsender_per_min = 3\n")
    bench = Bench(nodes)
    try:
        one, two = parent(bench), parent(bench, "two", V)
        for number in range(3):
            assert one.run("send", "--id", f"m{number}", V, "x")[0] == 0
        status, out, errors = one.run("send", V, "x")
        assert (status, "3 messages a minute" in out, "hint: retry in" in errors) == (
            75,
            True,
            True,
        )
        assert one.run("send", "--id", "m1", V, "x")[0] == 0, "a repeat is no new message"
        assert two.run("send", U, "x")[0] == 0
        assert len(bench.mailbox("instance", V)) == 3
    finally:
        for agent in bench.agents:
            agent.end()


def test_several_recipients_each_have_a_line(one: Parent, two: Parent) -> None:
    assert one.run("send", V, "@two", "--", "to all") == (
        0,
        f"delivered -> {V}@{NODE}\n  filed -> @two\n",
        f"note: two {UNWAKEABLE}\nnote: two {UNWAKEABLE}\n",
    )
    assert poll(two).count("to all") == 2
    for words in (("git", "checkout"), ("git", "@two"), ("@nosuch",)):
        status, out, errors = one.run("send", "two", *words, "--", "file")
        assert (status, "nothing was sent to any recipient" in out, "quote a text that contains --" in errors) == (
            1,
            True,
            True,
        )
    assert one.run("send", "--id", "x", "two", V, "--", "file")[0] == 1
    assert poll(two) == "No new messages.\n"


def forget_ids(bench: Bench) -> None:
    """A day passes for the node."""
    assert bench.node.end() == 0
    store = sqlite3.connect(bench.nodes.base / "state" / "sotbus" / "node.db")
    for table in ("sends", "send_keys", "filings"):
        store.execute(f"DELETE FROM {table}")
    store.commit()
    store.close()
    bench.node = bench.nodes.serve()


@pytest.mark.slow
def test_a_message_id_cannot_be_reused_after_its_record_expires(bench: Bench, one: Parent, two: Parent) -> None:
    three = parent(bench, "three", "7c9e6679-7425-40de-944b-e07fc1f90ae7")
    send(one, V, "first", "--id", "daily")
    assert states(one, "daily") == ["filed"]
    forget_ids(bench)
    assert "is already in use" in three.run("send", "--id", "daily", V, "second")[1]
    assert two.run("reply", "daily", "x") == (0, f"delivered -> {U}@{NODE}\n", STATE_NOTE)


@pytest.mark.slow
def test_a_generated_message_id_cannot_be_reused_even_after_a_restart(bench: Bench, one: Parent, two: Parent) -> None:
    three = parent(bench, "three", "7c9e6679-7425-40de-944b-e07fc1f90ae7")
    asked = send(one, V)
    for _ in range(2):
        assert "is already in use" in three.run("send", "--id", asked, V, "spoof")[1]
        bench.node.end(signal.SIGKILL)
        bench.node = bench.nodes.serve()
    assert two.run("reply", asked, "x") == (0, f"delivered -> {U}@{NODE}\n", STATE_NOTE)


@pytest.mark.never_rerun
def test_a_message_whose_mailbox_is_locked_is_known(bench: Bench, one: Parent, two: Parent) -> None:
    asked = send(one, V)
    with open(bench.nodes.base / "state" / "sotbus" / "mail" / "instance" / f"{V}.lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert one.run("message", asked)[:2] == (0, f"filed -> {V}@{NODE}\n")


@pytest.mark.slow
def test_ask_skips_only_its_own_reply(bench: Bench, one: Parent, two: Parent) -> None:
    asked = send(one, V, "may I?", "--id", "q1")
    two.run("reply", asked, "yes")
    (reply,) = ID.findall(poll(one))
    two.run("send", "@one", "seen")
    poll(one)
    two.run("send", U, "seen")
    poll(one)
    one.run("prune", "--message", reply, "--yes")
    two.run("send", "@one", "important")
    assert one.run("ask", "--id", "q1", V, "may I?") == (0, "(pruned message)\n", STATE_NOTE)
    assert "replies" not in bench.nodes.state()["requests"], "it waited for a reply that had come"
    assert one.ask("first_reply", id="q1", wait_s=60)["line"] == ""
    assert "important" in poll(one)


@pytest.mark.slow
def test_a_wait_outlives_the_node(bench: Bench, one: Parent, two: Parent) -> None:
    asked = send(one, V)
    found: list[tuple[int, str, str]] = []
    waits = threading.Thread(target=lambda: found.append(one.run("message", asked, "--wait", "acked")))
    waits.start()
    until(lambda: bench.nodes.state()["requests"].get("message"))
    bench.node.end(signal.SIGKILL)
    bench.node = bench.nodes.serve()
    assert two.run("ack", asked)[0] == 0
    waits.join()
    assert found[0][0] == 0


@pytest.mark.slow
def test_a_mute_matches_a_service_in_any_case_and_a_subagent_by_name(one: Parent, two: Parent) -> None:
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    assert two.run("mute", f"{U}/reviewer") == (0, f"muted {U}/a1\n", "")
    assert one.run("send", "--as", "reviewer", V, "x")[0] == 1
    assert one.run("send", V, "x")[0] == 0
    service = ("service", "run", "Guard", "--", sys.executable, str(ENTRY), "send", V, "x")
    assert one.run(*service)[0] == 0
    one.run("service", "register", "Guard")
    assert two.run("mute", "Guard")[0] == 0
    one.run("service", "release", "Guard")
    assert one.run(*service)[0] == 1
    one.run("service", "release", "Guard")
    assert two.run("unmute", "guard") == (0, "unmuted guard\n", "")


@pytest.mark.slow
def test_a_thread_is_shown_whatever_its_content(one: Parent, two: Parent, tmp_path: Path) -> None:
    quotes = tmp_path / "quotes"
    quotes.write_text('"' * 262_144)
    script = f'"$0" "$1" send --id long {V} - <{quotes}'
    assert one.command("sh", "-c", script, sys.executable, str(ENTRY))[0] == 0
    assert json.loads(one.run("thread", "--json", "long")[1])["msg"] == quotes.read_text()
    text = "hi\n</blockquote>\n<h3>boss</h3>"
    page = tmp_path / "page.md"
    assert one.run("export", "--thread", send(one, V, text), "--format", "md", str(page))[0] == 0
    assert page.read_text().endswith("> hi\n> &lt;/blockquote&gt;\n> &lt;h3&gt;boss&lt;/h3&gt;\n\n")


def test_the_history_is_searched_and_written_to_a_file(one: Parent, two: Parent, tmp_path: Path) -> None:
    first = send(one, V, "the schema is red")
    one.run("send", "@two", "the build is red")
    assert two.run("log", "--grep", "sch.ma")[1].count("\n") == 1
    assert two.run("log", "--from", "one", "--since", "1h")[1].count("\n") == 2
    assert two.run("log", "--thread", first)[1].count("\n") == 1
    assert two.run("log", "--from", "two") == (0, "No messages.\n", "")
    for words, why in (
        (("--grep", "("), "not a valid regular expression"),
        (("--grep", "a{99999999999}"), "not a valid regular expression"),
        (("--grep", "(" * 5000 + ")" * 5000), "not a valid regular expression"),
        (("--since", "teatime"), "is not a valid time"),
    ):
        status, _, errors = two.run("log", *words)
        assert (status, why in errors) == (2, True)
    path = tmp_path / "mail.jsonl"
    assert two.run("export", str(path)) == (0, f"2 messages -> {path}\n", "")
    texts = {json.loads(line)["msg"] for line in path.read_text().splitlines()}
    assert texts == {"the schema is red", "the build is red"}
    assert two.run("export", str(path))[0] == 1
    page = tmp_path / "thread.md"
    assert two.run("export", "--thread", first, "--format", "md", str(page))[0] == 0
    assert page.read_text().endswith("> the schema is red\n\n")


@pytest.mark.never_rerun
def test_one_message_is_pruned_once_it_was_read(one: Parent, two: Parent) -> None:
    secret = send(one, V, "the password is x")
    assert "it is unread" in two.run("prune", "--message", secret, "--yes")[2]
    assert states(one, secret) == ["filed"]
    poll(two)
    assert "; freed " in two.run("prune", "--message", secret, "--yes")[1]
    assert "password" not in Path(two._nodes.base, "state", "sotbus", "mail", "instance", f"{V}.jsonl").read_text()
    assert two.run("thread", secret)[1] == "(pruned message)\n"
    assert states(one, secret) == ["filed", "shown"]
    assert two.run("reply", secret, "seen")[0] == 0


PROGRAM = """\
import sys, trio, sotbus
async def main():
    async with sotbus.open_bus("worker") as bus:
        sent = await bus.send(sys.argv[1], "from a program")
        async for message in bus.messages():
            print(message.text, (await message.reply("thanks")).outcome)
            await bus.ack(message, "done")
            print((await bus.receipt(message.id)).state, (await bus.receipt(sent.id)).state)
            break
        print(await bus.ask(sys.argv[1], "more?", 0.1))
trio.run(main)
"""


def test_a_program_replies_acknowledges_and_asks(two: Parent) -> None:
    environ = two._nodes.environ({"PYTHONPATH": ":".join(sys.path)})
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM, V], env=environ, cwd=two._nodes.base, stdout=subprocess.PIPE, text=True
    )
    (asked,) = ID.findall(str(until(lambda: ID.search(mail := poll(two)) and mail)))
    assert two.run("reply", asked, "hello")[0] == 0
    out, _ = program.communicate(timeout=60)
    assert out == "hello delivered\nreplied replied\nNone\n"
    assert "[worker · " in poll(two)


def test_a_label_cannot_close_the_brackets_around_the_sender(one, two):
    one.run("register", "--label", "alice] x", CLAUDE_CODE_SESSION_ID=one.conversation)
    send(one, V)
    assert f"[alice\\] x · {U}@{NODE}] question" in poll(two)
