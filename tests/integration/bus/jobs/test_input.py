"""What a local job gets of its caller's standard input and other descriptors."""

import os
import pty
import shlex
import socket
import subprocess
from pathlib import Path

import pytest
from support.agents import OWN
from support.tools import require_tool
from support.world import WAIT_S, until

from sotbus.bus.jobs.interpreters import does_nothing, reads_script

READERS = """
bash; /bin/sh -eu; bash -euo pipefail; bash --login; bash +x; bash -s a b; bash -s -- -c; bash -; bash /dev/stdin a
zsh -f; tcsh; ksh93; fish; python; python3.13t -u; .venv/bin/python -X dev -Wignore - a -c; python /dev/fd/0
perl -w -Mstrict; perl -I lib; ruby -rjson; node --input-type=module; R --vanilla; Rscript -; julia -t 4 --project=.
octave -q; matlab -nodisplay; env -i -u A B=1 python; nice -n 5 nohup timeout -k 1 2h bash; nice -10 sh; uv run -
conda run -n bash python; uv run --with numpy --frozen python -; srun -p gpu --mem 4G --gres=gpu:1 -u bash
flock lock bash; apptainer exec --nv a.sif python; ssh hpc; ssh -p 22 -oBatchMode=yes hpc -T bash -s; ssh a ssh b
ssh hpc 'cd exp && A=1 python3 -'; bash -lc 'conda activate x && exec python'
"""
OTHERS = """
cat; sort -; ./bash.sh; bash x.sh; bash - x.sh; bash -c true; bash -ec 'echo bash'; bash --version; bash -o errexit x
python x.py -; python -c pass; python -mpytest; python -um x; python -V; perl -ne1; perl -v; ruby -e1; node --test
node --eval=1; R --file=x.R; R CMD check; Rscript x.R; julia -e1; matlab -batch x; env; env -i which python; timeout 5
uv run pytest -k node; uv run -m python; uv python; conda install python; srun --unknown 3 ./x bash; srun -i x bash
ssh; ssh hpc sbatch; ssh -N -L 1:a:2 hpc; ssh -O exit hpc; ssh hpc 'bash <x'; ssh -o RemoteCommand=x hpc
sh -c 'cat x | python'; sh -c 'echo "&& python"'; sh -c 'python x.py & wait'; sh -c "'"; sh -c; flock lock -c x
"""

DROPPED = "does not get this command's standard input"

COPY = "sh -c 'cat >$0; echo end >>$0'"
"""A command that copies its input to the file that follows it."""


def test_interpreters_without_a_script_are_recognised():
    for lines, wanted in ((READERS, True), (OTHERS, False)):
        commands = lines.strip().replace("\n", ";").split(";")
        assert [command for command in commands if reads_script(shlex.split(command)) != wanted] == []


@pytest.mark.quick
def test_only_a_bare_interpreter_certainly_does_nothing():
    bare = ["bash", "/bin/sh -eu", "bash -s", "python3.13t -u -", "env sh", "nohup timeout 2h /usr/bin/perl"]
    working = [
        *("./node", "./node --rank=0", "node --rank=0", "build/bin/R2", "env ./node", "srun ./node --rank=0"),
        *("bash -c 'work; exec bash'", "ssh hpc 'work && bash'", "ssh forced-command", "env BASH_ENV=work bash"),
        *("node -r ./work", "julia -L work.jl", "perl -MWork", "bash --rcfile work -i", "python node", "bash 1", "env"),
    ]
    assert [command for command in (*bare, *working) if does_nothing(shlex.split(command))] == bare


@pytest.fixture
def shell(nodes):
    """A function that runs a script in which ``run`` is ``sotbus run``, and returns its status and errors."""
    nodes.serve()
    (program := nodes.base / "bin/run").parent.mkdir(exist_ok=True)
    program.write_text(f'#!/bin/bash\nexec {shlex.join(OWN)} run "$@"\n')
    program.chmod(0o755)
    environ = nodes.environ({"PATH": f"{program.parent}:{os.environ['PATH']}"})

    def run(script, program="bash", stdin=subprocess.DEVNULL, **options):
        options |= {"env": environ, "cwd": nodes.base, "capture_output": True, "text": True, "timeout": WAIT_S}
        done = subprocess.run([program, "-c", script], stdin=stdin, **options)
        return done.returncode, done.stderr

    return run


def until_text(path: Path, text: str):
    until(lambda: path.exists() and path.read_text() == text)


def test_commands_that_resemble_an_interpreter_run_without_input(nodes, shell):
    program = nodes.base / "node"
    program.write_text('#!/bin/sh\necho "$1" >>ranks\n')
    program.chmod(0o755)
    assert shell("run -- ./node --rank=0")[0] == 0
    until_text(nodes.base / "ranks", "--rank=0\n")
    idle, agent = socket.socketpair()
    with idle, agent:
        assert shell("run -- bash -c './node --rank=1; exec bash'", stdin=idle)[0] == 0
        until(lambda: nodes.command("jobs").stdout.count("succeeded") == 2)
    until_text(nodes.base / "ranks", "--rank=0\n--rank=1\n")


def test_script_from_a_slow_program_reaches_the_last_command_of_a_line(nodes, shell):
    writer = "(until test -e began; do sleep 0.05; done; echo touch ran)"
    assert shell(f"{writer} | run -- sh -c 'touch began; exec sh'")[0] == 0
    until((nodes.base / "ran").exists)


def test_here_document_is_run_after_its_caller_has_exited(nodes, shell):
    os.mkfifo(gate := nodes.base / "gate")
    with open(gate, "r+b", buffering=0) as opened:
        padding = "#" * 100_000  # more than a pipe holds
        status, errors = shell(f"run -- bash <<'EOF'\nread <gate\n{padding}\ntouch ran; exit 3\nEOF")
        assert (status, DROPPED in errors) == (0, False)
        opened.write(b"\n")
        until(lambda: "exit status 3" in nodes.command("jobs").stdout)
    assert (nodes.base / "ran").exists()


@pytest.mark.slow
def test_interpreter_without_input_is_refused(nodes, shell):
    terminal, (idle, agent) = pty.openpty(), socket.socketpair()
    with open(terminal[0]), open(terminal[1]) as typed, idle, agent:
        for script, stdin in [
            ("run -- bash", typed),
            ("run --stdin -- python3 - </dev/null", idle),
            ("true | run -- env sh", idle),
            ("run -- sh", idle),
        ]:
            status, errors = shell(script, stdin=stdin)
            assert (status, "here-document" in errors, "nothing was started" in errors) == (1, True, True), errors
        assert "cannot read from the terminal" in shell("run --stdin -- cat", stdin=typed)[1]
        assert [DROPPED in shell("run -- true", stdin=stdin)[1] for stdin in (typed, idle)] == [False, False]
    assert len(nodes.command("jobs", "--json").stdout.splitlines()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("program", ["bash", "sh", "zsh"])
def test_job_gets_the_input_that_is_meant_for_it(nodes, shell, program):
    (nodes.base / "in").write_text("data\n")
    option = "--stdin" if program == "sh" else ""  # dash makes a here-document its own input too, as in a loop
    script = f"""
        run -- {COPY} file <in
        cat in | run -- {COPY} pipe
        run {option} -- {COPY} document <<EOF\ndata\nEOF
        {{ run -- {COPY} first; run -- {COPY} second; until test -s first; do sleep 0.05; done; cat >caller; }} <in
        (until test -e slow; do sleep 0.05; done; cat in) | run -- {COPY} slow
        cat in | {{ run --stdin -- {COPY} asked; true; }}
        run -- {COPY} null </dev/null
    """
    status, errors = shell(script, require_tool(program, program))
    assert (status, DROPPED in errors) == (0, False), errors
    for name in ("file", "pipe", "document", "first", "second", "slow", "asked"):
        until_text(nodes.base / name, "data\nend\n")
    until_text(nodes.base / "null", "end\n")
    assert (nodes.base / "caller").read_text() == "data\n"


@pytest.mark.slow
@pytest.mark.parametrize("program", ["bash", "sh", "zsh"])
@pytest.mark.parametrize("loop", ["cat list | {}", "{} <list", "{} <<EOF\na\nb\nEOF"], ids=["pipe", "file", "document"])
def test_loop_keeps_its_list(nodes, shell, loop, program):
    (nodes.base / "list").write_text("a\nb\n")
    script = loop.format(f"while read name; do run -- {COPY} $name; done")
    assert shell(script, require_tool(program, program))[1].count(DROPPED) == 1
    for name in "ab":
        until_text(nodes.base / name, "end\n")


def test_job_cannot_take_withheld_input_for_an_empty_one(nodes, shell):
    assert DROPPED in shell("{ run -- sh -c 'sort >out'; true; } <<EOF\nb\na\nEOF", "sh")[1]
    until(lambda: "exit status 2" in nodes.command("jobs").stdout)


@pytest.mark.slow
@pytest.mark.parametrize("program", ["bash", "zsh"])
def test_descriptors_that_the_shell_opened_reach_the_command(nodes, shell, program):
    (nodes.base / "given").write_text("file\n")
    (nodes.base / "job").write_text('cat "$1" - <&3 >"$2"; echo four >&4; echo five >&5; echo six >&6\n')
    script = "mkfifo f; cat f >six & run -- sh job <(echo pipe) >(cat >out) 3<given 4>four 5> >(cat >five) 6>f"
    assert shell(script, require_tool(program, program))[0] == 0
    for name, text in {"out": "pipe\nfile\n", "four": "four\n", "five": "five\n", "six": "six\n"}.items():
        until_text(nodes.base / name, text)


@pytest.mark.never_rerun
@pytest.mark.slow
def test_job_keeps_no_leaked_pipe_or_socket_and_no_lock(nodes, shell):
    os.mkfifo(gate := nodes.base / "gate")
    (reader, writer), (ours, theirs) = os.pipe(), socket.socketpair()
    with open(gate, "r+b", buffering=0), open(reader, "rb") as pipe, ours:
        with open(writer, "wb"), theirs:
            script = "flock lock run -- sh -c '{ touch ran; read line; } <gate' 8>&1"
            status, errors = shell(script, pass_fds=(writer, theirs.fileno()))
        assert (status, "sotbus run -- flock FILE" in errors) == (0, True)
        until((nodes.base / "ran").exists)
        os.set_blocking(reader, False)
        assert (pipe.read(), ours.recv(1, socket.MSG_DONTWAIT)) == (b"", b"")
        assert shell("flock -n lock true")[0] == 0
