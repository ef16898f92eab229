"""Addresses from end to end: a node, its second socket, and the commands that real processes give."""

from __future__ import annotations

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from support.agents import ASK, NODE, OWN, Agent, Bench, U, V
from support.node_world import NodeWorld, Wire
from support.notes import STATE_NOTE
from support.tools import require_tool
from support.world import ENTRY, until

from sotbus.machine.processes import start_ticks


@pytest.mark.slow
@pytest.mark.spec("X2", "X7", "X11", "X23")
def test_forks_of_one_conversation_have_addresses_and_mailboxes_of_their_own(bench: Bench) -> None:
    first, second = bench.agent(), bench.agent(folder="other")
    assert first.join("one", CLAUDE_CODE_SESSION_ID=U) == U
    assert second.join("two", CLAUDE_CODE_SESSION_ID=U) == f"{U}~2"
    assert first.run("send", f"{U}~2", "for the fork") == (0, f"delivered -> {U}~2@{NODE}\n", STATE_NOTE)
    assert second.run("send", U, "for the plain one") == (0, f"delivered -> {U}@{NODE}\n", STATE_NOTE)
    _, first_mail, _ = first.run("poll", CLAUDE_CODE_SESSION_ID=U)
    _, second_mail, _ = second.run("poll", CLAUDE_CODE_SESSION_ID=U)
    assert f"[two · {U}~2@{NODE}] for the plain one\n" in first_mail
    assert f"[one · {U}@{NODE}] for the fork\n" in second_mail
    first.end()
    status, out, errors = second.run("send", U, "hello?")
    assert (status, out) == (1, f"FAILED -> {U}: only forks of {U} are running\n")
    assert errors == f"hint: use one of: {U}~2@{NODE}\n"


@pytest.mark.promise("resolution")
@pytest.mark.spec("X30")
def test_a_parked_conversation_gets_its_mail_when_it_is_resumed(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    agent.end()
    waits = "the conversation is parked; claude can resume it"
    assert other.run("send", U, "later") == (0, f"queued -> {U}@{NODE}: {waits}\n", STATE_NOTE)
    again = bench.agent()
    assert again.join("one", CLAUDE_CODE_SESSION_ID=U) == U
    assert "later" in again.run("poll", CLAUDE_CODE_SESSION_ID=U)[1]


def test_a_session_keeps_its_id_under_another_handle(bench: Bench) -> None:
    agent = bench.agent("pi")
    instance = agent.join("one")
    assert agent.join("two") == instance
    agent.folder = bench.nodes.base
    assert agent.join("three") == instance


@pytest.mark.slow
def test_sessions_of_one_conversation_that_joined_without_a_node_have_mailboxes_of_their_own(bench: Bench) -> None:
    bench.node.end()
    first, second = bench.agent(), bench.agent(folder="other")
    assert first.join("one", CLAUDE_CODE_SESSION_ID=U) == U
    instance = second.join("two", CLAUDE_CODE_SESSION_ID=U)
    assert instance != U
    bench.nodes.serve()
    assert second.run("send", U, "for one")[0] == 0
    assert first.run("send", instance, "for two")[0] == 0
    assert "for two" in second.run("poll")[1]
    assert "for one" in first.run("poll")[1]
    assert second.join("two", CLAUDE_CODE_SESSION_ID=U) == f"{U}~2"


@pytest.mark.slow
def test_two_conversations_of_one_process_read_only_their_own_mail(bench: Bench) -> None:
    codex = bench.agent("codex")
    one, two = codex.join("one", CODEX_THREAD_ID=U), codex.join("two", CODEX_THREAD_ID=V)
    assert (one, two) == (U, V)
    assert codex.run("send", V, "for two", CODEX_THREAD_ID=U)[0] == 0
    assert codex.run("send", U, "for one", CODEX_THREAD_ID=V)[0] == 0
    assert f"[two · {V}@{NODE}] for one\n" in codex.run("poll", CODEX_THREAD_ID=U)[1]
    assert f"[one · {U}@{NODE}] for two\n" in codex.run("poll", CODEX_THREAD_ID=V)[1]
    status, out, _ = codex.run("send", V, "whose?")
    assert (status, "the caller's conversation is unknown" in out) == (1, True)


def test_a_conversation_cannot_speak_as_another_of_its_process(bench: Bench) -> None:
    codex = bench.agent("codex")
    codex.join("one", CODEX_THREAD_ID=U)
    codex.join("two", CODEX_THREAD_ID=V)
    send = f"CODEX_THREAD_ID={V} {shlex.join(OWN)} send {V} whose; exit $?"
    assert codex.command("sh", "-c", send, CODEX_THREAD_ID=U)[0] == 0
    claims = ("register", "--harness", "claude", "--conversation", V)
    assert "did not set the conversation ID" in codex.run(*claims, CODEX_THREAD_ID=U)[2]
    assert codex.run("send", V, "mine", CODEX_THREAD_ID=U)[0] == 0
    assert [line["sotbus"]["origin"]["id"] for line in bench.mailbox("instance", V)] == [U, U]


def test_a_shell_cannot_take_another_conversations_identity(bench: Bench) -> None:
    """What Codex told the shell counts, for the folder's commands and for the node."""
    codex = bench.agent("codex")
    codex.join("two", CODEX_THREAD_ID=V)
    assert codex.run("send", "@two", "for two", CODEX_THREAD_ID=V)[0] == 0

    def as_two(*words: str) -> tuple[int, str, str]:
        command = f'CODEX_THREAD_ID={V} "$0" "$@"; exit $?'
        return codex.command("sh", "-c", command, *OWN, *words, CODEX_THREAD_ID=U)

    assert as_two("poll")[0] == 1
    assert as_two("join", "--name", "one")[0] == 0
    entries = bench.nodes.registry()["agents"]
    assert {name: entry["instance"] for name, entry in entries.items()} == {"one": U, "two": V}
    assert "for two" not in as_two("poll")[1]
    assert as_two("send", V, "whose?")[0] == 0
    assert bench.mailbox("instance", V)[-1]["sotbus"]["origin"]["id"] == U
    assert as_two("leave")[0] == 0
    assert set(bench.nodes.registry()["agents"]) == {"two"}


def test_a_nested_harness_cannot_register_for_the_one_above_it(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    script = bench.nodes.base / "nested.py"
    script.write_text("import subprocess, sys\nsubprocess.run([sys.executable, *sys.argv[1:]], check=True)\n")
    path = str(bench.nodes.socket.parent / "agent.sock")
    claim = {"pid": agent.process.pid, "start": int(start_ticks(agent.process.pid) or 0), "conversation": V}
    inner = [str(bench.nodes.runtime / "claude"), str(script), "-c", ASK, path, "register", json.dumps(claim)]
    status, out, errors = agent.command(*inner)
    assert status == 0, errors
    assert json.loads(out)["code"] == "op_denied"
    assert agent.run("send", U, "still me")[0] == 0
    assert [line["sotbus"]["origin"]["id"] for line in bench.mailbox("instance", U)] == [U]


@pytest.mark.parametrize(
    ("op", "payload"),
    [
        ("register", {"pid": os.getpid(), "start": 1 << 70}),
        ("register", {"pid": os.getpid(), "start": 1}),
        ("register", {"pid": 1 << 70}),
        ("service", {"action": "register", "name": "x", "pid": os.getpid(), "start": -(1 << 70)}),
        ("recipients", {"skip": -1}),
    ],
)
def test_an_invalid_request_is_refused(bench: Bench, op: str, payload: Mapping[str, Any]) -> None:
    with Wire(str(bench.nodes.socket.parent / "agent.sock")) as wire:
        assert wire.greet().ask(op, payload)["code"] in ("bad_request", "op_denied")


def test_a_conversation_may_have_any_name(bench: Bench) -> None:
    assert bench.agent("codex").run("register", CODEX_THREAD_ID="\udcff")[0] == 0


@pytest.mark.spec("X9", "X25", "X26")
def test_a_service_holds_its_name_while_its_command_runs(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one")
    other.join("guard", CLAUDE_CODE_SESSION_ID=V)
    says = "import os, sys; os.spawnv(os.P_WAIT, sys.executable, [sys.executable, *sys.argv[1:]]); input()"
    answer = [str(ENTRY), "send", f"one@{NODE}", "from the service"]
    command = [sys.executable, str(ENTRY), "service", "run", "guard", "--", sys.executable, "-c", says, *answer]
    environ = bench.nodes.environ()
    with subprocess.Popen(command, env=environ, cwd=bench.nodes.base, stdin=subprocess.PIPE) as service:
        until(lambda: "up" in agent.run("service")[1])
        assert agent.run("send", "guard", "to the service") == (0, f"delivered -> guard@{NODE}\n", STATE_NOTE)
        status, _, errors = other.run("service", "register", "guard")
        assert (status, errors) == (1, f"the service guard is already running (pid {service.pid})\n")
        assert service.stdin is not None
        service.stdin.close()
        service.wait()
    assert f"[guard@{NODE}] from the service\n" in agent.run("poll")[1]
    assert agent.run("send", "guard", "to nobody")[:2] == (1, "FAILED -> guard: the service guard is down\n")
    assert other.run("service", "register", "guard")[0] == 0
    assert [line["msg"] for line in bench.mailbox("service", "guard")] == ["to the service"]
    assert agent.run("service", "release", "guard")[0] == 1
    assert other.run("service", "release", "guard")[0] == 0
    assert agent.run("send", "guard", "to the handle") == (0, f"delivered -> guard@{NODE}\n", STATE_NOTE)
    assert [line["msg"] for line in bench.nodes.lines("guard")] == ["to the handle"]


@pytest.mark.promise("repeats")
@pytest.mark.never_rerun
def test_a_retry_is_filed_once_and_gets_the_first_response(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one")
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    first = agent.run("send", "--json", "--key", "k", V, "once")[:2]
    other.end()
    assert agent.run("send", "--json", "--key", "k", V, "once")[:2] == first
    agent.join("renamed")
    assert agent.run("send", "--json", "--key", "k", V, "once")[:2] == first
    assert json.loads(first[1])["outcome"] == "delivered"
    status, out, _ = agent.run("send", "--json", "--key", "k", V, "another text")
    assert (status, json.loads(out)["error"]) == (1, "conflict")
    assert [line["msg"] for line in bench.mailbox("instance", V)] == ["once"]


def test_a_guessed_form_of_recipient_is_shown_the_right_one(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one")
    for command, to, form in (
        ("send", "one,two", "send NAME NAME -- TEXT"),
        ("send", "all", "send --all TEXT"),
        ("ask", "gpu:one", "ask NAME@BOX TEXT"),
        ("reply", "one", "reply ID TEXT"),
        ("reply", "3", "human reply NUMBER TEXT"),
        ("send", "two", "recipients"),
    ):
        status, _, errors = agent.run(command, to, "hello")
        assert status == 1
        assert f"'sotbus {form}'" in errors


@pytest.mark.slow
def test_every_word_behind_an_address_is_text(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one")
    for words, text in (
        (["please use --json"], "please use --json"),
        (["several", "words"], "several words"),
        (["--", "a", "--id", "b", "--", "c"], "a --id b -- c"),
        (["--", "-"], "-"),
        (["- a list item"], "- a list item"),
        (["--", "--json", "x"], "--json x"),
    ):
        assert agent.run("send", "one", *words)[:2] == (0, f"delivered -> one@{NODE}\n")
        assert bench.nodes.lines("one")[-1]["msg"] == text
    for words in (["--json"], ["--"], ["please", "use", "--json"], ["see", "--help"]):
        assert agent.run("send", "one", *words)[0] == 1
    assert len(bench.nodes.lines("one")) == 6


def test_a_call_without_a_session_may_list_and_asks_anonymously(bench: Bench) -> None:
    bench.agent().join("one", CLAUDE_CODE_SESSION_ID=U)
    stranger = bench.agent(folder="other")
    assert U in stranger.run("recipients", "--json")[1]
    assert stranger.run("resolve", "one")[0] == 0
    status, _, errors = stranger.run("ask", "--wait", "0.1s", U, "from nobody")
    assert (status, "anonymously" in errors) == (75, True)
    assert [line["sotbus"]["origin"]["kind"] for line in bench.mailbox("instance", U)] == ["anonymous"]
    assert stranger.run("register", "--label", "a stranger")[0] == 0
    assert stranger.run("send", U, "from a stranger")[0] == 0


def test_a_connection_of_a_process_that_has_ended_sends_for_nobody(bench: Bench) -> None:
    """Its credentials stay with the descriptor, whoever holds it by then."""
    agent = bench.agent()
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    path = str(bench.nodes.socket.parent / "agent.sock")
    ours, theirs = socket.socketpair()
    hand_over = (
        "import socket, sys\n"
        "agent = socket.socket(socket.AF_UNIX); agent.connect(sys.argv[1])\n"
        "socket.send_fds(socket.socket(fileno=int(sys.argv[2])), [b'x'], [agent.fileno()])\n"
    )
    with ours, theirs:
        command = [sys.executable, "-c", hand_over, path, str(theirs.fileno())]
        subprocess.run(command, check=True, pass_fds=[theirs.fileno()])
        _, fds, _, _ = socket.recv_fds(ours, 1, 1)
    wire = Wire.__new__(Wire)
    wire.sock = socket.socket(fileno=fds[0])
    wire.sock.settimeout(20)
    wire._file = wire.sock.makefile("rb")
    with wire:
        answer = wire.greet().ask("send", {"to": U, "text": "whose?"})
        assert answer["code"] == "op_denied"
        assert wire.ask("resolve", {"to": U}, 2)["ok"] is True


ORPHAN = """\
import json, os, sys, time
from support.node_world import Wire
path, harness, to, answer = sys.argv[1:]
with Wire(path) as wire:
    print(wire.greet().ask("send", {"to": to, "text": "in time"})["outcome"], flush=True)
    while os.path.exists(f"/proc/{harness}"):
        time.sleep(0.02)
    with open(answer, "w") as file:
        file.write(json.dumps(wire.ask("send", {"to": to, "text": "too late"})))
"""
"""A program that keeps its connection for longer than the harness runs that started it."""


def test_a_process_left_behind_by_a_session_cannot_send_as_it(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    bench.agent(folder="other").join("two", CLAUDE_CODE_SESSION_ID=V)
    answer = bench.nodes.base / "answer"
    program = bench.nodes.base / "orphan.py"
    program.write_text(ORPHAN)
    words = sys.executable, program, bench.nodes.socket.with_name("agent.sock"), agent.process.pid, V, answer
    command = shlex.join(map(str, words))
    agent.command("sh", "-c", f"{command} > {answer}.first 2>&1 & until [ -s {answer}.first ]; do sleep 0.05; done")
    assert Path(f"{answer}.first").read_text() == "delivered\n"
    agent.end()
    assert json.loads(until(lambda: answer.exists() and answer.read_text()))["code"] == "op_denied"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_caller_in_another_pid_namespace_may_list_and_sends_anonymously(bench: Bench) -> None:
    """Its ancestors end at the top of that namespace, so that a harness outside of it cannot be seen."""
    bench.agent().join("one", CLAUDE_CODE_SESSION_ID=U)
    inside = [require_tool("unshare", "util-linux"), "--pid", "--fork", "--mount-proc", sys.executable, str(ENTRY)]

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        environ, base = bench.nodes.environ(), bench.nodes.base
        return subprocess.run([*inside, *words], env=environ, cwd=base, capture_output=True, text=True, check=False)

    assert run("resolve", U).returncode == 0
    assert "the caller is not in a session" in run("mutes").stderr
    assert run("send", U, "whose?").returncode == 0
    assert [line["from"] for line in bench.mailbox("instance", U)] == [f"script · anon@{NODE}"]
    status, out, _ = bench.agents[0].command(*inside, "send", U, "from a sandbox")
    assert (status, "its process is in another pid namespace" in out) == (1, True)


def test_a_session_that_registers_first_keeps_its_id_and_mail_when_it_joins(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    assert agent.run("register", "--label", "design", CLAUDE_CODE_SESSION_ID=U) == (0, f"{U}@{NODE}\n", "")
    assert other.run("send", "design", "before the join")[0] == 0
    assert agent.join("one", CLAUDE_CODE_SESSION_ID=U) == U
    assert "before the join" in agent.run("poll", CLAUDE_CODE_SESSION_ID=U)[1]


@pytest.mark.promise("durability")
@pytest.mark.never_rerun
def test_a_node_keeps_its_state_after_a_kill(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("two", CLAUDE_CODE_SESSION_ID=U)
    other.run("service", "register", "guard")

    def has_asked_wakers():  # a send waits only briefly for that, and then leaves out its note
        rows = map(json.loads, agent.run("recipients", "--json")[1].splitlines())
        return any(row["to"] == "two" and row.get("status", {}).get("obstacle") == "unwakeable" for row in rows)

    until(has_asked_wakers)
    sent = agent.run("send", "--json", "--id", "m1", f"{U}~2", "once")
    bench.node.end(signal.SIGKILL)
    bench.nodes.serve()
    until(has_asked_wakers)
    assert agent.run("send", "--json", "--id", "m1", f"{U}~2", "once") == sent
    assert [line["msg"] for line in bench.mailbox("instance", f"{U}~2")] == ["once"]
    assert "guard" in agent.run("service")[1]
    other.end()
    third = bench.agent(folder="third")
    assert third.join("three", CLAUDE_CODE_SESSION_ID=U) == f"{U}~3"


def test_a_full_mailbox_takes_no_more_until_it_is_read(nodes: NodeWorld) -> None:
    config = nodes.config / "sotbus" / "vm.toml"
    config.parent.mkdir(parents=True)
    config.write_text("[mail]\nmax_unread = 2\n")
    bench = Bench(nodes)
    agent = bench.agent()
    try:
        agent.join("one", CLAUDE_CODE_SESSION_ID=U)
        assert [agent.run("send", U, "x")[0] for _ in range(3)] == [0, 0, 1]
        assert len(bench.mailbox("instance", U)) == 2
        agent.run("poll", CLAUDE_CODE_SESSION_ID=U)
        assert agent.run("send", U, "x")[0] == 0
    finally:
        agent.end()


@pytest.mark.spec("X12", "X33", "X35", "X37", "X40", "X41", "X44")
def test_an_address_may_name_this_node_by_its_name_or_its_host(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one")
    user, _, host = NODE.rpartition(".")
    for node in (NODE, host, host.upper(), f"{user}.{host.upper()}"):
        assert agent.run("resolve", f"one@{node}")[:2] == (0, f"service: none\nhandle: live\n-> one@{NODE}\n")
    for node in (f"other.{host}", "elsewhere", user):
        failed = f"FAILED -> one@{node}: unknown node {node}\n"
        assert agent.run("send", f"one@{node}", "x")[:2] == (1, failed)


@pytest.mark.promise("resolution")
def test_every_listed_address_can_be_sent_to(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    agent.run("service", "register", "guard")
    bench.agent(folder="other").join(V)  # a handle that no address can say
    listed: list[Mapping[str, Any]] = [json.loads(line) for line in agent.run("recipients", "--json")[1].splitlines()]
    assert {one["kind"] for one in listed} == {"service", "handle", "instance"}
    for one in listed:
        status, out, errors = agent.run("send", one["address"], "x")
        assert (status, out) == (0, f"delivered -> {one['address']}\n")
        assert errors in ("", STATE_NOTE), "mail to itself has no note"


@pytest.mark.slow
def test_an_address_that_names_nobody_is_refused_and_makes_no_file(bench: Bench) -> None:
    """anthropics/claude-code#88777."""
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("a", CLAUDE_CODE_SESSION_ID=V)
    folders = [bench.nodes.inbox("a").parent, *(bench.nodes.base / "state" / "sotbus" / "mail").iterdir()]
    before = [sorted(folder.iterdir()) for folder in folders]
    for to in ("nosuch", "nosuch@n1", "a@nonode", "a@", "@n1", "a@n1@n2", "a ", ""):
        status, out, errors = agent.run("send", to, "hello")
        result = errors if to[:1] == "@" else out  # what begins so is a handle
        assert (status, result.startswith(f"FAILED -> {to}: ")) == (1, True), to
    status, out, _ = agent.command("sh", "-c", f'head -c 262145 /dev/zero | tr "\\0" x | "$0" "$1" send {V} -', *OWN)
    assert (status, "262145" in out, "262144" in out) == (1, True, True)
    assert [sorted(folder.iterdir()) for folder in folders] == before
    assert agent.run("send", V, "x" * 6700)[0] == 0
    assert [line["msg"] for line in bench.mailbox("instance", V)] == ["x" * 6700]


@pytest.mark.slow
def test_mail_to_ones_own_address_is_unread(bench: Bench) -> None:
    """QwenLM/qwen-code#8733. Its own label leads to it only while nobody else has that label."""
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    agent.run("register", "--label", "design", "--conversation", U)
    for to, address in (("one", f"one@{NODE}"), ("design", f"{U}@{NODE}"), (U, f"{U}@{NODE}")):
        assert agent.run("send", to, "a note") == (0, f"delivered -> {address}\n", "")
    assert agent.run("unread")[1] == "3 3\n"
    assert agent.run("poll")[1].count("a note") == 3
    other.run("register", "--label", "design", "--conversation", V)
    status, out, _ = agent.run("send", "--json", "design", "whose?")
    assert (status, json.loads(out)["error"]) == (1, "ambiguous")
    assert set(json.loads(out)["candidates"]) == {f"{U}@{NODE}", f"{V}@{NODE}"}


def test_without_a_node_a_session_reads_the_mail_of_its_id(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    other.run("send", U, "kept")
    bench.node.end()
    assert agent.run("unread")[1] == "1 1\n"
    assert "kept" in agent.run("poll", CLAUDE_CODE_SESSION_ID=U)[1]
    status, _, errors = agent.run("send", U, "more")
    assert (status, "hint: run 'sotbus setup' to start the node" in errors) == (1, True)


@pytest.mark.slow
def test_a_session_that_holds_a_services_name_reads_its_mail(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one")
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    agent.run("service", "register", "guard")
    agent.run("service", "register", "Watch")
    assert [other.run("send", name, f"to {name}")[0] for name in ("guard", "watch")] == [0, 0]
    mail = agent.run("poll")[1]
    assert "to guard" in mail
    assert "to watch" in mail
    agent.run("service", "release", "guard")
    assert other.run("service", "register", "guard")[0] == 0
    assert other.run("send", "guard", "to the next one")[0] == 0
    assert "to the next one" not in agent.run("poll")[1]
    assert "to the next one" in other.run("poll", CLAUDE_CODE_SESSION_ID=V)[1]


@pytest.mark.slow
def test_a_session_without_a_handle_reads_its_mail_and_keeps_its_id_when_it_joins(bench: Bench) -> None:
    agent, other = bench.agent("pi"), bench.agent(folder="other")
    other.join("two")
    address = agent.run("register", "--label", "design")[1].strip()
    assert other.run("send", "design", "by label") == (0, f"delivered -> {address}\n", STATE_NOTE)
    assert agent.run("unread")[1] == "1 1\n"
    assert "by label" in agent.run("poll")[1]
    assert agent.join("one") == address.partition("@")[0]
    assert agent.run("leave")[0] == 0
    assert other.run("send", address, "by ID")[0] == 0
    assert "by ID" in agent.run("poll")[1]


@pytest.mark.slow
def test_a_released_handle_is_no_longer_a_label(bench: Bench) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    assert "one project idle " in " ".join(other.run("recipients")[1].split())
    assert agent.run("leave")[0] == 0
    assert other.run("send", "one", "to a label?")[0] == 1
    assert agent.run("send", V, "from no handle")[0] == 0
    assert "label" not in bench.mailbox("instance", V)[-1]["sotbus"]["origin"]
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    agent.run("register", "--label", "design", "--conversation", U)
    agent.run("release")
    agent.run("leave")
    assert other.run("send", U, "to one that was released")[0] == 1
    assert U not in other.run("recipients", "--json")[1]


def test_a_session_that_was_released_and_registers_again_reads_the_mail_of_its_new_id(bench: Bench) -> None:
    agent, other = bench.agent("pi"), bench.agent(folder="other")
    other.join("two")
    before = agent.join("one")
    assert agent.run("release")[0] == 0
    address = agent.run("register")[1].strip()
    assert not address.startswith(before)
    assert other.run("send", address, "to the new one")[0] == 0
    assert "to the new one" in agent.run("poll")[1]
    assert f'"address":"{address}","label":"one"' in other.run("recipients", "--json")[1].replace(" ", "")


def test_a_nested_agent_does_not_read_the_mail_of_a_session_whose_pin_it_inherited(bench: Bench) -> None:
    outer, other = bench.agent(), bench.agent(folder="other")
    other.join("two")
    pin = str(bench.nodes.base / "pin.txt")
    assert outer.run("register", "--label", "design", SOT_COMM_SELF_FILE=pin)[0] == 0
    assert other.run("send", "design", "for the outer one")[0] == 0
    nested = bench.nodes.runtime / "pi"
    nested.symlink_to(sys.executable)
    code = "import subprocess, sys; sys.exit(subprocess.run(sys.argv[1:]).returncode)"
    command = [str(nested), "-c", code, sys.executable, str(ENTRY), "poll"]
    for words in (command, [*command[:-1], "register"]):
        status, out, errors = outer.command(*words, SOT_COMM_SELF_FILE=pin)
        assert (status, out) == (1, "")
        assert "another agent" in errors
    assert "for the outer one" in outer.run("poll", SOT_COMM_SELF_FILE=pin)[1]


PROGRAM = """\
import trio, sotbus
async def main():
    async with sotbus.open_bus("worker") as bus:
        sent = await bus.send("one", "from a program")
        print(sent.outcome, sent.to, (await bus.resolve("one")).kind)
        own = next(one for one in await bus.recipients() if one.label == "worker")
        await bus.send("@worker", "by handle")
        await bus.send(own.address, "by ID")
        async for message in bus.messages():
            print(message.sender.split()[0], message.text)
            if message.text == "by ID":
                break
        try:
            await bus.resolve("nobody")
        except sotbus.SotbusError as error:
            print(error.code)
trio.run(main)
"""


def test_a_program_sends_to_addresses_and_reads_both_its_mailboxes(bench: Bench) -> None:
    bench.agent().join("one")
    done = subprocess.run(
        [sys.executable, str(ENTRY), "service", "run", "script", "--", sys.executable, "-c", PROGRAM],
        env=bench.nodes.environ({"PYTHONPATH": os.pathsep.join(sys.path)}),
        cwd=bench.nodes.base,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stderr == ""
    assert done.stdout == f"delivered one@{NODE} handle\nworker by handle\nworker by ID\nnot_found\n"


POLL = """\
import os, trio, sotbus
async def main():
    async with sotbus.open_bus() as bus, bus.poll() as messages:
        print(*(message.text for message in messages), flush=True)
        os._exit(0)  # the cursors stay
trio.run(main)
"""


SERVICE = """\
import subprocess, sys
input()
for words in ["unread"], ["log"], ["poll", "--wait", "20"], ["poll"], ["prune"]:
    done = subprocess.run([*sys.argv[1:], *words], capture_output=True, text=True)
    print(done.returncode, done.stdout.splitlines()[-1:], done.stderr, flush=True)
"""


@pytest.mark.slow
def test_a_service_that_has_not_joined_reads_its_mail(bench: Bench) -> None:
    agent = bench.agent()
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    own = [sys.executable, str(ENTRY)]
    command = [*own, "service", "run", "Guard", "--", sys.executable, "-c", SERVICE, *own]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=bench.nodes.environ(), cwd=bench.nodes.base, **pipes) as service:
        until(lambda: "up" in agent.run("service")[1])
        assert agent.run("send", "guard", "work")[0] == 0
        out, _ = service.communicate("\n")
    unread, log, poll, again, prune = out.splitlines()
    assert unread == "0 ['1 1'] "
    for shown in (log, poll):
        assert shown.endswith(f"[one · {U}@{NODE}] work'] ")
    assert again == "0 ['No new messages.'] "
    assert prune.startswith("0 ")


@pytest.mark.slow
def test_two_mailboxes_are_shown_in_the_order_of_filing(bench: Bench) -> None:
    """Also within one second, and a line whose clock was behind stays where it is."""
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    for number in range(8):
        agent.run("send", V if number % 3 else "two", str(number))
    behind = {"from": "far", "to": "two", "repo": "x", "msg": "behind", "ts": "2001-01-01T00:00:00Z"}
    with bench.nodes.inbox("two").open("a") as mailbox:
        mailbox.write(json.dumps(behind) + "\n")
    expected = ["0", "1", "2", "3", "4", "5", "6", "behind", "7"]
    logged = [json.loads(line)["message"]["msg"] for line in other.run("log", "--json")[1].splitlines()]
    program = other.folder / "poll.py"
    program.write_text(POLL)
    polled = other.command(sys.executable, str(program))[1].split()
    shown = [line.split()[-1] for line in other.run("poll")[1].splitlines()[1:-1]]
    assert logged == polled == shown == expected


@pytest.mark.slow
@pytest.mark.parametrize("words", [("watch", "--unread"), ("poll", "--wait")])
def test_a_wait_for_two_mailboxes_shows_both_and_ends_by_an_interrupt(bench: Bench, words: tuple[str, ...]) -> None:
    agent, other = bench.agent(), bench.agent(folder="other")
    agent.join("one", CLAUDE_CODE_SESSION_ID=U)
    other.join("two", CLAUDE_CODE_SESSION_ID=V)
    sent = [str(number) for number in range(4)] if words[0] == "watch" else []
    for text in sent:
        agent.run("send", V if text in "02" else "two", text)
    begun, shown = other.folder / "pid", other.folder / "shown"
    command = ["sh", "-c", 'echo -n $$ > pid; exec "$@" > shown', "sh", sys.executable, str(ENTRY), *words]

    def waits() -> bool:
        """Whether the command has a watch on its mailboxes."""
        try:
            return any(
                os.readlink(fd) == "anon_inode:inotify" for fd in Path("/proc", begun.read_text(), "fd").iterdir()
            )
        except FileNotFoundError:  # it was closed meanwhile
            return False

    def interrupt() -> None:
        until(lambda: begun.exists() and begun.read_text() != "")
        try:
            until(waits)
            until(lambda: shown.read_text().count("\n") == len(sent))
        finally:
            os.kill(int(begun.read_text()), signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    status, _, errors = other.command(*command)
    thread.join()
    assert (status, [line.split()[-1] for line in shown.read_text().splitlines()]) == (130, sent)
    assert "Warning" not in errors
    assert "Group" not in errors


MESSAGES = """\
import sotbus, trio
async def main():
    async with sotbus.open_bus() as bus:
        async for message in bus.messages():
            print(message.text, flush=True)
trio.run(main)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", [(*OWN, "poll", "--wait"), (*OWN, "watch", "--unread"), (sys.executable, "-c", MESSAGES)]
)
def test_a_wait_begun_before_the_first_node_gets_mail_for_its_id(nodes: NodeWorld, words: tuple[str, ...]) -> None:
    agent, other = Agent(nodes, "claude", "project"), Agent(nodes, "claude", "other")
    shown, pid = nodes.base / "shown", nodes.base / "pid"
    command = ("sh", "-c", f'echo $$ > {pid}; exec "$@" > {shown}', "sh", *words)
    thread = threading.Thread(target=lambda: agent.command(*command))
    try:
        agent.join("one", CLAUDE_CODE_SESSION_ID=U)
        other.join("two", CLAUDE_CODE_SESSION_ID=V)
        if "poll" in words:  # it stamps its handle when it begins to wait
            nodes.amend("one", last_seen="2026-01-01T00:00:00Z")
        else:
            assert other.run("send", "@one", "early")[0] == 0
        thread.start()
        until(lambda: nodes.registry()["agents"]["one"]["last_seen"] > "2026-01-02")
        until(lambda: "poll" in words or (shown.exists() and "early" in shown.read_text()))
        assert not (nodes.base / "state").exists()
        nodes.serve()
        assert other.run("send", U, "late")[0] == 0
        until(lambda: "late" in shown.read_text())
    finally:
        if thread.is_alive():
            os.kill(int(until(lambda: pid.exists() and pid.read_text())), signal.SIGKILL)
            thread.join()
        agent.end()
        other.end()


def test_the_agent_socket_is_private_and_beside_the_node_socket(bench: Bench) -> None:
    path = Path(bench.nodes.socket.parent / "agent.sock")
    assert path.stat().st_mode & 0o777 == 0o600
