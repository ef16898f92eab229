"""A command is the person at an interactive shell in any terminal, and otherwise only in that of a known program."""

import json
import os
import shlex
import subprocess
import sys

import pytest
from support.agents import OWN, U
from support.paths import SUPPORT
from support.subagents import Parent
from support.terminal import Terminal
from support.tmux import end_server
from support.tools import require_root, require_tool
from support.world import until

from sotbus.wire.stored_message import StoredMessage

WHOAMI = "sotbus whoami"

MAKER = shlex.quote(str(SUPPORT / "pty_maker.py"))

UNKNOWN = f"{shlex.quote(sys.executable)} {MAKER}"
"""A program that is no known terminal program, such as a notebook's kernel."""

SUDO = f"./sudo {MAKER} --monitor"


@pytest.fixture
def terminal(nodes):
    nodes.serve()
    with Terminal(nodes) as made:
        yield made


def is_person(output):
    assert "comm home:" in output, output
    return "person:" in output


def install_python_as(nodes, name):
    (nodes.base / name).symlink_to(os.path.realpath(sys.executable))


UNATTENDED = {
    "pexpect": WHOAMI,
    "IPython's ! with bash": f"bash -c '{WHOAMI}'",
    "IPython's ! with tcsh": f"tcsh -f -c '{WHOAMI}'",
    "IPython's ! with zsh": f"zsh -f -c '{WHOAMI}; true'",
    "IPython's ! with fish": f"fish -N -c '{WHOAMI}'",
    "Qwen Code": f"bash -c '{{ {WHOAMI}; }}; status=$?; exit $status'",
    "login shell": f"bash --noprofile -lc '{WHOAMI}; true'",
    "bash -i -c": f"bash --norc -i -c '{WHOAMI}; true'",
    "pipeline": f"bash -c 'echo | {WHOAMI} | cat'",
    "subshell": f"bash -c '({WHOAMI}; true); true'",
    "substitution": f"bash -c 'echo \"$({WHOAMI})\"; true'",
    "piped script": "sh -c 'exec bash <plain'",
    "sudo": f"bash -c '{SUDO} {WHOAMI}; true'",
}


@pytest.mark.parametrize("command", UNATTENDED.values(), ids=UNATTENDED)
def test_a_command_for_which_an_unknown_program_makes_a_terminal_is_not_the_person(nodes, terminal, command):
    program = command.split()[0]
    if program != "sotbus":
        require_tool(program, program)
    install_python_as(nodes, "sudo")
    (nodes.base / "plain").write_text(f"{WHOAMI}\ntrue\n")
    assert not is_person(terminal.type(f"{UNKNOWN} {command}"))


@pytest.mark.quick
def test_a_notebook_sends_as_a_script_and_leaves_the_persons_mail(nodes, terminal):
    agent = Parent(nodes, "api", U)
    try:
        sent = json.loads(agent.run("send", "--json", "human", "private")[1])
        assert "'sotbus human send'" in terminal.type(f"{UNKNOWN} sh -c 'sotbus send api done'")
        assert not StoredMessage(json.loads(agent.run("poll", "--json")[1])).is_from_person
        refusal = terminal.type(f"{UNKNOWN} sh -c 'sotbus poll'")
        assert "'sotbus human'" in refusal
        assert "private" not in refusal
        assert "private" in terminal.type(f"{UNKNOWN} sh -c 'sotbus human'")
        assert "'sotbus human reply'" in terminal.type(f"{UNKNOWN} sotbus reply {sent['id']} yes")
        assert "delivered" in terminal.type(f"{UNKNOWN} sotbus human reply {sent['id']} yes")
    finally:
        agent.end()


def test_an_earlier_logins_terminal_makes_no_notebook_the_person(terminal):
    """A notebook that has outlived a login keeps its variables, and may get the same device."""
    assert not is_person(terminal.type(f"{UNKNOWN} sh -c 'SSH_TTY=$(tty) {WHOAMI}'"))


EDITORS = {
    "VS Code": ("bash", "--init-file", "/dev/null", "--noediting"),
    "VS Code with zsh": ("zsh", "-f", "-il"),
    "VS Code with fish": ("fish", "-N", "-l", "--init-command", "true"),
    "Jupyter": ("bash", "--noprofile", "--noediting", "-l"),
}


@pytest.mark.parametrize("shell", EDITORS.values(), ids=EDITORS)
def test_an_interactive_shell_in_an_unknown_programs_terminal_is_the_person(nodes, shell):
    require_tool(shell[0], shell[0])
    nodes.serve()
    with Terminal(nodes, shell) as terminal:
        for line in (WHOAMI, f"echo | {WHOAMI} | cat", f'echo "$({WHOAMI})"'):
            assert is_person(terminal.type(line))


@pytest.mark.parametrize(("words", "is_typed"), [("", True), ("-NoExit -command x", True), ("-command x", False)])
def test_pwsh_is_interactive_without_job_control_unless_it_only_runs_a_command(nodes, terminal, words, is_typed):
    source = '#include <stdlib.h>\nint main(void) { return system("exec sotbus whoami </dev/null"); }\n'
    compiler = require_tool("gcc", "gcc")
    subprocess.run([compiler, "-x", "c", "-o", nodes.base / "pwsh", "-"], input=source, text=True, check=True)
    assert is_person(terminal.type(f"{UNKNOWN} ./pwsh {words}")) == is_typed


@pytest.mark.parametrize("shell", ["bash", "dash", "zsh", "fish", "tcsh"])
def test_the_command_of_script_is_the_person(terminal, shell):
    require_tool("script", "util-linux")
    for command in (WHOAMI, f"{WHOAMI} | cat"):
        assert is_person(terminal.type(f"SHELL={require_tool(shell, shell)} script -qc '{command}' /dev/null"))


def test_the_command_of_tmux_is_the_person(nodes, terminal):
    require_tool("tmux", "tmux")
    socket = nodes.runtime / "tmux"
    try:
        terminal.type(f"tmux -S {socket} -f /dev/null new -d '{WHOAMI} >out; mv out shown'")
        until((nodes.base / "shown").exists)
    finally:
        end_server(socket)
    assert is_person((nodes.base / "shown").read_text())


def test_the_command_of_screen_is_the_person(nodes, terminal):
    require_tool("screen", "screen")
    (nodes.runtime / "screen").mkdir(0o700)
    terminal.type(f"SCREENDIR={nodes.runtime}/screen screen -c /dev/null -dm sh -c '{WHOAMI} >out; mv out shown'")
    until((nodes.base / "shown").exists)
    assert is_person((nodes.base / "shown").read_text())


def test_the_command_of_su_is_the_person(terminal):
    require_tool("su", "util-linux")
    require_root("for su without a password")
    assert is_person(terminal.type(f"su --pty -m -s /bin/sh -c {shlex.quote(shlex.join([*OWN, 'whoami']))}"))


@pytest.mark.parametrize("title", ["mosh-server", "sshd: ann@pts/0", "sshd-session: ann@pts/0", "tmux: server"])
def test_a_terminal_program_is_known_by_its_title(terminal, title):
    python = shlex.quote(os.path.realpath(sys.executable))
    home = shlex.quote(sys.base_prefix)
    assert is_person(
        terminal.type(f"(PYTHONHOME={home} exec -a '{title}' {python} {MAKER} env -u PYTHONHOME {WHOAMI})")
    )


def test_the_command_of_sudo_is_the_person_if_sudo_was_typed(nodes, terminal):
    install_python_as(nodes, "sudo")
    (nodes.base / "plain").write_text(f"{SUDO} {WHOAMI}\ntrue\n")
    assert is_person(terminal.type(f"{SUDO} {WHOAMI}"))
    assert not is_person(terminal.type("sh plain"))


def test_watch_runs_a_script(terminal):
    require_tool("watch", "procps")
    shown = terminal.type(f"TERM=xterm watch -g -n 0.1 '{WHOAMI} >out; date +%N' >/dev/null; cat out")
    assert not is_person(shown)
