"""Standard input beside a text: refused if it was supplied to the command, and ignored if it was only inherited."""

import json
import os
import shlex
import socket
import subprocess

import pytest
from support.agent_world import conversation
from support.agents import OWN
from support.tools import require_tool
from support.world import WAIT_S

from sotbus.cli.main import main
from sotbus.machine import standard_input

SHELLS = ["bash", "sh", "zsh"]


@pytest.fixture
def shell(world):
    """A function that runs a script in which ``say`` sends to ``@a-vm``, and returns its errors and the texts."""
    world.sotbus("a", "join")
    (world.base / "list").write_text("one\ntwo\n")
    (folder := world.base / "commands").mkdir()
    for name, words in {"sotbus": "", "say": "send --from test @a-vm"}.items():
        (folder / name).write_text(f'#!/bin/bash\nexec {shlex.join(OWN)} {words} "$@"\n')
        (folder / name).chmod(0o755)
    environ = world.environ({"PATH": f"{folder}:{os.environ['PATH']}"})

    def run(script, program="bash", stdin=subprocess.DEVNULL):
        options = {"env": environ, "cwd": world.base, "capture_output": True, "text": True, "timeout": WAIT_S}
        done = subprocess.run([require_tool(program, program), "-c", script], stdin=stdin, **options)
        return done.stderr, [json.loads(line)["msg"] for line in world.inbox("a-vm").read_text().splitlines()]

    return run


def test_piped_input_is_refused_and_the_hint_sends_both(shell):
    errors, texts = shell("cat list | say 'please review'")
    assert ("nothing was sent" in errors, texts) == (True, [])
    assert "{ echo 'TEXT'; cat FILE; } | sotbus send @a-vm -" in errors
    assert shell("{ echo TEXT; cat list; } | say -") == ("", ["TEXT\none\ntwo\n"])


@pytest.mark.slow
@pytest.mark.parametrize("program", SHELLS)
def test_every_way_to_supply_input_is_refused(shell, program):
    lines = [
        "cat list | say -- -",
        "cat list | timeout 60 say wrapped",
        "(until test -e refused; do sleep 0.05; done) | (exec say slow 2>&1) | { cat >&2; touch refused; }",
    ]
    if program != "sh":  # dash redirects its own input for these, as it does for a loop
        lines += ["say file <list", "say document <<EOF\ndata\nEOF"]
    errors, texts = shell("\n".join(lines), program)
    assert (errors.count("nothing was sent"), texts) == (len(lines), [])


@pytest.mark.slow
@pytest.mark.parametrize("program", SHELLS)
def test_inherited_or_empty_input_is_left_alone(shell, program):
    script = """
        cat list | while read word; do timeout 60 say $word; done
        { say start; while read word; do say $word; done; } <list
        printf 'say script\\nsay end\\n' | bash
        true | say empty
        sotbus comm join
        cat list | sotbus comm send @a-vm comm
    """
    errors, texts = shell(script, program)
    assert (errors, texts) == ("", ["one", "two", "start", "one", "two", "script", "end", "empty", "comm"])


@pytest.mark.slow
def test_a_loop_of_fish_keeps_its_list(shell):
    errors, texts = shell("cat list | while read word; say $word; end; cat list | say piped", "fish")
    assert (errors.count("nothing was sent"), texts) == (1, ["one", "two"])


@pytest.mark.slow
def test_a_text_cut_inside_a_character_gets_the_remedy_in_every_form(shell):
    cut = "printf 'ä and ö' | tail -c 8"
    errors, texts = shell(f'{cut} | say -; say "$({cut})"; {cut} | sotbus comm send @a-vm -')
    assert (errors.count("'tail -n'"), "HOST:PATH" in errors, texts) == (3, False, [])


def test_an_idle_pipe_or_a_socket_is_no_input(shell):
    reader, writer = os.pipe()
    hook, agent = socket.socketpair()
    with open(reader) as idle, open(writer, "w"), hook, agent:
        agent.sendall(b"{}")
        shell("exec say pipe", stdin=idle)
        assert shell("exec say socket", stdin=hook) == ("", ["pipe", "socket"])


def test_an_agents_hook_may_send_but_its_pipeline_is_refused(desk):
    agent = desk.claude(conversation(1)).agent
    send = [*OWN, "send", "sender", "done"]
    assert agent.command(*send, stdin='{"hook_event_name": "Stop"}')[0] == 0
    assert "would be dropped" in agent.command("bash", "-c", f"echo patch | {shlex.join(send)}")[2]


@pytest.mark.parametrize(
    ("line", "status", "form"),
    [
        ("ask b x", 1, "| sotbus ask b -"),
        ("reply ID x", 1, "| sotbus reply ID -"),
        ("send --topic gpu x", 1, "| sotbus send --topic gpu -"),
        ("send a b -- x", 1, 'sotbus send NAME NAME -- "$('),
        ("human send b x", 1, "| sotbus human send b -"),
        ("human reply 3 x", 1, "| sotbus human reply 3 -"),
        ("status working", 2, 'sotbus status STATE "$(cat FILE)"'),
        ("ack ID -", 2, 'sotbus ack ID "$(cat FILE)"'),
        ("spawn . --task - -- missing", 2, 'sotbus spawn --task "$(cat FILE)"'),
    ],
)
def test_every_command_with_a_text_names_its_form(line, status, form, monkeypatch, capfd):
    monkeypatch.setattr(standard_input, "is_supplied", lambda: True)
    monkeypatch.setattr(standard_input, "is_file_at_start", lambda: True)
    assert main(line.split()) == status
    assert form in capfd.readouterr().err
