"""``sotbus jobs log`` for the jobs of this box. Those of Slurm are in tests/slurm."""

import os
import signal
import subprocess
from contextlib import contextmanager

import psutil
import pytest
from support.agent_world import conversation
from support.agents import NODE, OWN
from support.jobs import until_notice
from support.terminal import Terminal
from support.world import WAIT_S

from sotbus.bus.jobs.log_text import LogText

RAW = b"\x1b[1;32mok\x1b[0m \xc3\xa9\n\x1b]0;title\x07\x1b[2J\xc2\x9b\x00\xff\n 10%\b\b\b\b\r100%\x1b[K\x1b"

TEXT = "ok \xe9\n\\x1b]0;title\\x07\\x1b[2J\\x9b\\x00\\xff\n 10%\r100%\\x1b\n"


@pytest.fixture
def agent(desk):
    return desk.claude(conversation(1))


@contextmanager
def reading(desk, *words):
    """Start ``jobs log`` as a script."""
    pipe = subprocess.PIPE
    with subprocess.Popen([*OWN, "jobs", "log", *words], env=desk.nodes.environ(), stdout=pipe, stderr=pipe) as reader:
        try:
            yield reader
        finally:
            reader.kill()


@pytest.mark.quick
@pytest.mark.parametrize("size", [1, 2, 3, 1000])
def test_the_text_does_not_depend_on_where_the_log_is_cut(size):
    text = LogText()
    parts = [text.convert(RAW[start : start + size]) for start in range(0, len(RAW), size)]
    assert "".join(parts) + text.finish() == TEXT


def test_a_pipe_gets_the_bytes_and_a_terminal_only_text(desk, agent, gated):
    gated(agent).log.write_bytes(RAW)
    with reading(desk, f"{NODE}:1") as reader:
        assert (reader.communicate(timeout=WAIT_S), reader.returncode) == ((RAW, b""), 0)
    with Terminal(desk.nodes) as terminal:
        terminal.type("sotbus jobs log 1")
        assert TEXT.replace("\n", "\r\n") in terminal.screen


@pytest.mark.slow
def test_following_outlasts_a_truncation_and_a_restart_and_ends_with_the_job(desk, agent, gated):
    job = gated(agent)
    job.log.write_bytes(b"a long first line\n")
    with reading(desk, "1", "--follow") as reader:
        assert reader.stdout.readline() == b"a long first line\n"
        job.log.write_bytes(b"again\n")
        assert reader.stdout.readline() == b"again\n"
        desk.node.end()
        assert b"the node does not answer" in reader.stderr.readline()
        desk.serve()
        job.finish("printf last; exit 3")
        assert (reader.stdout.read(), reader.wait(WAIT_S)) == (b"last", 0)


@pytest.mark.slow
@pytest.mark.parametrize("is_interrupted", [True, False], ids=["ctrl-c", "closed-pipe"])
def test_a_reader_of_a_silent_job_leaves_quietly_and_the_job_runs_on(desk, agent, gated, is_interrupted):
    job = gated(agent)
    job.log.write_bytes(b"line\n")
    with reading(desk, "1", "--follow") as reader:
        reader.stdout.readline()
        if is_interrupted:
            reader.send_signal(signal.SIGINT)
        else:
            reader.stdout.close()
        assert (reader.wait(WAIT_S), reader.stderr.read()) == (130 if is_interrupted else 1, b"")
    job.finish()
    assert until_notice(agent, job.id, "unread")["outcome"] == "succeeded"


@pytest.mark.slow
def test_a_huge_log_without_lines_needs_little_memory(desk, agent, gated):
    size = 1 << 29
    os.truncate(gated(agent).log, size)
    with reading(desk, "1", "--follow") as reader:
        while size:
            data = reader.stdout.read1(1 << 20)
            assert data
            size -= len(data)
            assert psutil.Process(reader.pid).memory_info().rss < 100 << 20


def test_a_missing_log_is_explained(desk, agent, gated):
    job = gated(agent)
    job.finish()
    until_notice(agent, job.id, "unread")
    job.log.unlink()
    assert agent.run("track", f"pid:{os.getpid()}")[0] == 0
    for words, why in (
        (("1",), "sotbus prune"),
        (("1", "--follow"), "sotbus prune"),
        (("1", "--task", "0"), "not an array"),
        ((f"pid:{os.getpid()}", "--follow"), "tracked process"),
        (("3",), "unknown job 3"),
    ):
        status, out, errors = agent.run("jobs", "log", *words)
        assert (status, out, why in errors) == (1, "", True), errors


@pytest.mark.quick
def test_an_agent_reads_its_own_logs_also_after_a_clear(desk, agent, gated):
    other = desk.claude(conversation(2), "other")
    gated(agent).log.write_text("own\n")
    gated(other).log.write_text("secret\n")
    agent.clear(conversation(3))
    assert agent.run("jobs", "log", "1") == (0, "own\n", "")
    assert agent.run("jobs", "log", "2")[:2] == other.run("jobs", "log", "1")[:2] == (1, "")


def test_an_agent_cannot_have_another_file_read(desk, agent, gated, tmp_path):
    job = gated(agent)
    (config := tmp_path / "own.toml").touch()
    assert "cannot give --config" in agent.run("jobs", "log", "1", "--config", str(config))[2]
    (secret := tmp_path / "secret").write_text("secret\n")
    job.log.unlink()
    job.log.symlink_to(secret)
    status, out, errors = agent.run("jobs", "log", "1")
    assert (status, out, "symbolic link" in errors) == (1, "", True)
