"""Jobs over MCP, Python and HTTP: these can track a job or read its notice, but never start or cancel one."""

import asyncio
import json
import re
import subprocess
import sys

import pytest
import trio
from support.agents import V
from support.bus.bus import enter
from support.http_node import Place
from support.jobs import listed, only_notice
from support.mcp_client import use
from support.paths import ROOT
from support.world import WAIT_S

import sotbus
from sotbus import aio, errors, sync
from sotbus.bus.values import parse_message
from sotbus.node.handlers import table
from sotbus.node.http.routes import ROUTES
from sotbus.state.values import CallerKind
from sotbus.wire import operations as ops


@pytest.fixture
def process():
    """A process that runs until its input is closed."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as started:
        yield started


@pytest.mark.slow
def test_mcp_tracks_a_job_for_a_session_that_has_not_joined(bench, one, process, tmp_path):
    new, job = bench.agent("claude", "new"), f"pid:{process.pid}"
    new.conversation = V
    tracked, told, command, run, cancel = use(
        new,
        ("track", {"job": job, "name": "</result>"}),
        ("track", {"job": job, "to": "@one"}),
        ("track", {"job": f"run:touch {tmp_path}/started"}),
        ("run", {"command": "true"}),
        ("jobs", {"cancel": "1"}),
    )
    assert (tracked["name"], tracked["source"], tracked["outcome"]) == ("</result>", job, "")
    assert command.startswith('bad_request: this node has no scheduler "run"')
    assert all(refused.startswith("bad_request: unknown tool") for refused in (run, cancel))
    assert (len(listed(one)), process.poll(), (tmp_path / "started").exists()) == (2, None, False)
    process.communicate()
    only_notice(one, told["id"])
    (found,) = use(new, ("inbox",))
    assert [mail["text"].partition(" (")[0] for mail in found["messages"]] == [f'Job {tracked["id"]} "</result>"']


@pytest.mark.quick
def test_python_tracks_a_job_and_a_service_reads_its_notice_over_http(nodes, process, monkeypatch):
    place, job = Place(nodes), f"pid:{process.pid}"
    service, http = place.service()
    enter(nodes, monkeypatch)

    async def with_trio():
        async with sotbus.open_bus("second") as bus:
            return await bus.track(job, to=service)

    async def with_asyncio():
        async with aio.open_bus("third") as bus:
            return await bus.track(job, to=service)

    with sync.open_bus("first") as bus:
        own, told = bus.track(job, name="train"), trio.run(with_trio)
        assert own == sotbus.JobInfo(own.id, "train", job, "", "", "")
        assert asyncio.run(with_asyncio()) == told
        with pytest.raises(TypeError, match="job is int"):
            bus.track(process.pid)
        with pytest.raises(errors.Refused, match="no process"):
            bus.track("pid:0")
        assert bus.send(service, "ordinary").outcome in ("delivered", "queued")
        process.communicate()
        notice = next(bus.messages(WAIT_S)).notice
    assert (notice["kind"], notice["job"], notice["outcome"]) == ("job", own.id, "unknown")
    ordinary = http.get("/v1/inbox").body["messages"][0]
    assert "notice" not in ordinary
    (mail,) = http.get(f"/v1/inbox?after={ordinary['position']}&wait=30s").body["messages"]
    assert (mail["notice"]["job"], mail["notice"]["source"]) == (told.id, job)
    assert '"notice"' in json.dumps(http.get("/v1/openapi.json").body["paths"]["/v1/inbox"])


@pytest.mark.parametrize(
    ("origin", "fields", "is_notice"),
    [
        ({"kind": "service", "id": "sotbus"}, {"kind": "job"}, True),
        ({"kind": "service", "id": "sotbus"}, "job", False),
        ({"kind": "service", "id": "builds"}, {"kind": "job"}, False),
        ({"kind": "anonymous", "id": "anon", "label": "sotbus"}, {"kind": "job"}, False),
        (None, {"kind": "job"}, False),
    ],
)
def test_only_mail_from_the_reserved_sender_has_a_notice(origin, fields, is_notice):
    line = {"from": "sotbus", "to": "me", "msg": "x", "sotbus": {"origin": origin, "notice": fields}}
    assert parse_message(json.dumps(line).encode(), "me").notice == (fields if is_notice else None)


def test_no_route_or_peer_has_an_operation_on_jobs():
    requests = (ops.SuperviseRequest, ops.CheckJobRequest, ops.TrackRequest, ops.JobsRequest, ops.JobRequest)
    names = {request.op for request in (*requests, ops.ForgetJobRequest)}
    assert not names & {route.operation.request for route in ROUTES}
    for name in names:
        for kind in (CallerKind.HTTP, *table.NODES):
            with pytest.raises(errors.Refused, match="unknown op"):
                table.operation_for(name, kind)


def test_only_the_command_line_imports_the_code_that_starts_and_cancels_jobs():
    imports = re.compile(
        r"^ *(from|import) sotbus\.bus\.jobs\b.*\b(control|supervisor|submission|cancellation)\b", re.MULTILINE
    )
    users = {str(path.relative_to(ROOT)) for path in ROOT.glob("sotbus/**/*.py") if imports.search(path.read_text())}
    assert users == {
        "sotbus/cli/job_ids.py",
        "sotbus/cli/run.py",
        "sotbus/cli/jobs.py",
        "sotbus/bus/jobs/control.py",
        "sotbus/bus/jobs/submission.py",
        "sotbus/bus/jobs/cancellation.py",
    }
    of_node = [*ROOT.glob("sotbus/node/**/*.py"), *ROOT.glob("sotbus/supervision/**/*.py")]
    assert not [path for path in of_node if "scheduler.cancel" in path.read_text()]


def test_the_next_run_of_a_script_gets_a_notice_for_its_handle(nodes, process, monkeypatch):
    nodes.serve()
    enter(nodes, monkeypatch)
    code = f"from sotbus.sync import open_bus; open_bus('nightly').track('pid:{process.pid}', to='@nightly')"
    subprocess.run([sys.executable, "-c", code], check=True)
    process.communicate()
    with sync.open_bus("nightly") as bus:
        assert next(bus.messages(WAIT_S)).notice["source"] == f"pid:{process.pid}"
