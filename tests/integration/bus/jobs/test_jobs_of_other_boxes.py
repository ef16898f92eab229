"""``sotbus jobs`` for the user's other boxes: the list through the links, and all else through ssh."""

import json
import os
import re
import sqlite3
from contextlib import closing

import psutil
import pytest
from support.federation import TALK
from support.jobs import listed, until_notice
from support.logins import terminal_with_ssh
from support.world import until

pytestmark = pytest.mark.slow


def link(federation, *hosts):
    """Start a hub and its spokes."""
    sites = [federation.site(f"ann.{host}") for host in hosts]
    federation.star(*sites)
    federation.start()
    return sites


def list_ids(site, *options):
    return [
        (job["id"], job["node"])
        for job in map(json.loads, site.command("jobs", "--json", *options).stdout.splitlines())
    ]


def test_the_list_covers_all_boxes_and_names_those_that_it_lacks(federation, gated):
    hub, laptop, gpu = link(federation, "hub", "laptop", "gpu")
    assert laptop.command("jobs").stdout == "No jobs.\n"
    paper = laptop.agent("paper")
    gated(paper)
    gated(gpu.agent("trainer"), "--name", "fit\x1b[2J")
    table = laptop.command("jobs").stdout
    assert re.search(r"^1 +running .* paper ", table, re.MULTILINE)
    assert re.search(r"^gpu:1 +running .* trainer +fit\\x1b\[2J\n +log: sotbus jobs log gpu:1 ", table, re.MULTILINE)
    assert list_ids(laptop) == [(1, "ann.laptop"), ("gpu:1", "ann.gpu")]
    assert list_ids(hub, "--node", "gpu") == [("gpu:1", "ann.gpu")]
    assert laptop.command("jobs", "--node", "hub").stdout == "No jobs on hub.\n"
    assert list(listed(paper)) == [1]

    gpu.trust(hub, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)
    done = laptop.command("jobs")
    assert (done.returncode, "paper" in done.stdout, "trainer" in done.stdout) == (0, True, False)
    assert "sotbus on gpu keys trust ann.hub" in done.stderr
    assert laptop.command("jobs", "--node", "gpu").returncode == 1
    hub.process.end()
    laptop.until_links(up=False)
    done = laptop.command("jobs", "--json")
    assert (done.returncode, len(done.stdout.splitlines()), "gpu, hub" in done.stderr) == (0, 1, True)


@pytest.mark.parametrize(("count", "detail"), [(10_000, ""), (1000, "\U0001f600" * 1000)], ids=["many", "long"])
def test_a_long_list_comes_in_pages(federation, gated, count, detail):
    gpu, laptop = link(federation, "gpu", "laptop")
    trainer = gpu.agent("trainer")
    gated(trainer).finish()
    until_notice(trainer, 1, "unread")
    with closing(sqlite3.connect(next(gpu.base.rglob("node.db")))) as database, database:
        database.execute("UPDATE jobs SET notice = 0, status = json_set(status, '$.detail', ?1, '$.log', ?1)", [detail])
        _, *row = database.execute("SELECT * FROM jobs").fetchone()
        copies = [(number, *row) for number in range(2, count + 1)]
        database.executemany(f"INSERT INTO jobs VALUES (?{', ?' * len(row)})", copies)
    assert list_ids(laptop) == [(f"gpu:{number}", "ann.gpu") for number in range(1, count + 1)]
    assert f"({count - 20} older jobs are not shown" in laptop.command("jobs").stdout

    with closing(sqlite3.connect(next(gpu.base.rglob("node.db")))) as database, database:
        database.execute("UPDATE jobs SET notice = 1 WHERE id < 900 AND id % 3 = 0")  # more than a page is unread
    table = laptop.command("jobs").stdout
    listed = [line.split()[0] for line in table.splitlines() if line.startswith("gpu:")]
    assert listed == [f"gpu:{number}" for number in (*range(3, 900, 3), *range(count - 19, count + 1))]
    assert f"({count - len(listed)} older jobs are not shown" in table


@pytest.mark.parametrize(("host", "prefix"), [("gpu", "gpu:"), ("slurm", "ann.slurm:")])
def test_each_printed_id_works_where_it_is_typed(federation, tmp_path, gated, host, prefix):
    far, desk = link(federation, host, "desk")
    paper = desk.agent("paper")
    gated(paper)
    with terminal_with_ssh(desk, far, tmp_path) as terminal:
        started = terminal.type(f"sotbus on {host} run --name fit -- sh -c 'echo epoch; exec sleep 100'")
        try:
            assert started.startswith(f"started job {prefix}1: fit\nlog: sotbus jobs log {prefix}1\n")
            assert f"\n{prefix}1 " in terminal.type("sotbus jobs")
            there = terminal.type(f"sotbus on {host} jobs")
            assert (f"\n{prefix}1 " in there, "paper" in there) == (True, False)
            assert terminal.type(f"sotbus jobs log {prefix}1") == "epoch\n"
            assert f"tracking job {prefix}1" in terminal.type(f"sotbus track --expect 1h {prefix}1")
        finally:
            cancelled = terminal.type(f"sotbus jobs cancel nowhere:1 {prefix}1; echo $?")
        assert cancelled.endswith(f"cancelling job {prefix}1: fit\n1\n")
        assert "was cancelled" in terminal.type("sotbus poll --wait 30")
        assert listed(paper)[1]["outcome"] == ""
        forgotten = terminal.type(f"sotbus jobs forget desk:1 {prefix}1")
        assert re.findall("forgot job (.*?): ", forgotten) == ["1", f"{prefix}1"]


def test_a_log_over_ssh_is_text_at_a_terminal_and_its_reader_ends_there(federation, tmp_path, gated):
    gpu, desk = link(federation, "gpu", "desk")
    job = gated(gpu.agent("trainer"))
    raw = b"\x1b]0;title\x07\xff\r\n"
    job.log.write_bytes(raw)

    def count_readers():
        commands = (" ".join(process.info["cmdline"] or ()) for process in psutil.process_iter(["cmdline"]))
        return sum("sshd" not in line and str(tmp_path) in line and " -- gpu " in line for line in commands)

    with terminal_with_ssh(desk, gpu, tmp_path) as terminal:
        for line in ("jobs log gpu:1", "on gpu jobs log 1", "on gpu jobs log 1 </dev/null"):
            assert terminal.type(f"sotbus {line}") == "\\x1b]0;title\\x07\\xff\n"
        terminal.type("sotbus jobs log gpu:1 >copy")
        assert (desk.base / "copy").read_bytes() == raw
        assert terminal.type("sotbus jobs log gpu:1 --follow | head -n 1 | wc -l").strip() == "1"
        assert count_readers() == 0
        terminal.begin("sotbus jobs log gpu:1 --follow")
        job.finish("echo done")
        assert terminal.finish().endswith("\\xff\ndone\n")


def test_an_agent_never_runs_ssh(federation, tmp_path, gated):
    gpu, desk = link(federation, "gpu", "desk")
    gated(gpu.agent("trainer"))
    ssh = tmp_path / "bin/ssh"
    ssh.parent.mkdir()
    ssh.write_text('#!/bin/sh\ntouch "$0.ran"\n')
    ssh.chmod(0o755)
    desk.more_environ["PATH"] = f"{ssh.parent}:{os.environ['PATH']}"
    agent = desk.agent("paper")
    for line in (
        *("jobs --node gpu", "jobs log gpu:1", "jobs log ann.gpu:1 --follow", "jobs log gpu:slurm:1"),
        *("jobs cancel gpu:1", "jobs forget gpu:1 gpu:2", "track --expect 1h gpu:1"),
    ):
        status, out, errors = agent.run(*line.split())
        assert (status, out, "only the jobs of its own box" in errors) == (1, "", True), line
    assert agent.run("jobs") == (0, "No jobs.\n", "")
    assert not ssh.with_suffix(".ran").exists()
    desk.command("jobs", "log", "gpu:1")
    until(ssh.with_suffix(".ran").exists)
