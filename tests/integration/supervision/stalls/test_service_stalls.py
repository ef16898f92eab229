"""Requests that wait for a service: when they are reported, and how the report ends."""

import json
import os
import subprocess
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.address_node import Folder
from support.stall_night import HOUR, MINUTE, Night

from sotbus.client.session import node_presence, service_stop
from sotbus.folder.mailbox import reader, served
from sotbus.folder.mailbox.cursor import cksum
from sotbus.folder.mailbox.results import ResultFolder, StoredResult
from sotbus.machine.processes import start_ticks
from sotbus.node.handlers.dismissals import DismissalService
from sotbus.state.messages.service_mailbox import ServiceMailbox
from sotbus.wire import message
from sotbus.wire.operations import DismissRequest
from sotbus.wire.resolve.errors import ServiceDown

pytestmark = pytest.mark.never_rerun

NAME = "the service stage"


@pytest.fixture
async def night(nodes, monkeypatch, mock_clock) -> AsyncIterator[Night]:
    made = Night(nodes, monkeypatch, mock_clock)
    made.is_guest = False

    def read_registry(_folder):
        return SimpleNamespace(agents=made.client.registry.agents(), guest=made.is_guest, at=float("inf"))

    monkeypatch.setattr(Folder, "recent", read_registry)
    await made.start()
    yield made
    made.close()


class Stage:
    """The files and the process of a service, which is a marked handle or is registered."""

    def __init__(self, night, kind):
        self.night, self.kind, self.process, self.lines = night, kind, None, []

    @property
    def client(self):
        return self.night.parts.state.receipts.index.clients[self.kind]

    def start(self):
        self.kill()
        self.process = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        sessions = self.night.parts.state.sessions
        process = sessions.instances.processes.named(self.process.pid, int(start_ticks(self.process.pid)))
        if self.kind == "service":
            sessions.recipients.services.register("stage", process)
        else:
            self.amend(host="vm", service=True, slot=str(process), joined=message.stamp(), service_ended="")
            self.amend(pid=process.pid, start=process.start, pidns=process.pidns)

    def amend(self, **fields):
        self.night.nodes.amend("stage", last_seen=message.stamp(), **fields)

    def kill(self):
        if self.process is not None:
            with self.process:
                self.process.kill()
            self.process = None
            if self.kind == "handle":
                self.amend()

    def mail(self, to="stage", **fields):
        value = {"from": "web", "to": to, "repo": "", "msg": str(len(self.lines)), "ts": message.stamp()}
        self.lines.append(json.dumps(value | {"sotbus": fields}).encode())
        with open(self.client.folder.inbox("stage"), "ab") as file:
            file.write(self.lines[-1] + b"\n")

    def record(self, *states):
        steps = [
            served.ServedStep(state, number, number + 1, len(line) + 1, cksum(line))
            for number, (state, line) in enumerate(zip(states, self.lines, strict=False))
        ]
        served.RecordWriter(self.client.folder, "stage").write(steps)
        os.utime(self.client.folder.served_record("stage"), (time.time(), time.time()))

    @property
    def results(self):
        return ResultFolder(self.client.folder, "stage")

    def store(self, *names, skew_s=0):
        for name in names:
            self.results.write(name, StoredResult(name, "web", "ann.desk", time.time(), "done"))
            os.utime(f"{self.results.path}/{name}", (time.time() + skew_s,) * 2)

    def finish_all(self):
        reader.advance(self.client, "stage", reader.look_at(self.client, "stage", print))
        os.utime(self.client.folder.cursor("stage"), (time.time(), time.time()))


@pytest.fixture
def stage(night, request):
    made = Stage(night, getattr(request, "param", "handle"))
    made.start()
    yield made
    made.kill()


both_kinds = pytest.mark.parametrize("stage", ["handle", "service"], indirect=True)


async def needs(night):
    return [need for need in await night.needs() if need.kind != "mail"]


@both_kinds
async def test_requests_for_a_dead_service_give_one_report_which_heals(night, stage, mock_clock):
    stage.kill()
    stage.mail()
    assert await night.wait(9 * MINUTE) == []
    stage.mail()
    assert await night.wait(3 * MINUTE) == [(NAME, "down")]
    assert "Waiting: 2 requests." in night.reports()[0][0]
    await night.start()
    stage.mail()
    assert await night.wait(15 * MINUTE) == []
    assert [need.dismiss for need in await needs(night)] == ["sotbus human dismiss stage"]
    stage.start()
    await night.wait(MINUTE / 2)
    assert await needs(night) == []

    stage.finish_all()
    stage.kill()
    stage.mail()
    assert await night.wait(12 * MINUTE) == [(NAME, "down")]
    assert len(night.reports()) == 2


async def test_a_request_to_the_id_of_a_dead_service_is_reported(night, stage, mock_clock):
    state = night.parts.state
    process = state.sessions.instances.processes.named(stage.process.pid, int(start_ticks(stage.process.pid)))
    program = str(state.sessions.instances.register("", "", process, "stage", "stage", shared=True).instance)
    night.agents["stage"] = SimpleNamespace(facts={}, kill=stage.kill)
    stage.amend(instance=program)
    stage.kill()
    request = {"from": "web", "to": program, "repo": "", "msg": "move 3", "ts": message.stamp()}
    Path(state.receipts.index.clients["instance"].folder.inbox(program)).write_text(json.dumps(request) + "\n")
    assert await night.wait(12 * MINUTE) == [(NAME, "down")]


@both_kinds
async def test_a_dismissal_outlasts_a_restart_until_a_new_request_waits(night, stage, mock_clock):
    stage.mail()
    stage.kill()
    assert await night.wait(12 * MINUTE) == [(NAME, "down")]
    auth = SimpleNamespace(check_on_host=lambda _caller: None)
    dismissals = DismissalService(auth, night.parts.bus.pipeline.router, night.stalls)
    assert (await dismissals.dismiss(DismissRequest("stage"), None, 5)).waits == "1 request"
    await night.start()
    assert (await night.wait(15 * MINUTE), await needs(night)) == ([], [])
    stage.mail()
    assert await night.wait(12 * MINUTE) == [(NAME, "down")]


@both_kinds
async def test_requests_for_a_program_that_has_stopped_serving_are_reported(night, stage, mock_clock):
    if stage.kind == "handle":
        stage.amend(service_ended=message.stamp())
    else:
        services = night.parts.state.sessions.services
        note = Path(service_stop.note_path(stage.client.folder, "stage"))
        note.write_text(json.dumps(services.registered("stage").process))
        services.read_stops()
    stage.mail()
    assert await night.wait(12 * MINUTE) == [(NAME, "down")]


@pytest.mark.parametrize("stage", ["service"], indirect=True)
async def test_events_that_were_streamed_are_no_stall(night, stage, mock_clock):
    stage.mail()
    stage.mail()
    position = f"2.{cksum(stage.lines[-1])}"
    ServiceMailbox(stage.client, "stage").read(position, peek=True, is_streamed=True)
    stage.kill()
    assert await night.wait(12 * MINUTE) == []
    stage.mail()
    assert await night.wait(12 * MINUTE) == [(NAME, "down")]
    assert "Waiting: 1 request." in night.reports()[0][0]


async def test_a_service_that_is_down_is_not_reported_for_mail_that_needs_no_work(night, stage, mock_clock):
    stage.mail()
    stage.record(served.StepState.DONE)
    stage.mail(re="01QUESTION")
    stage.mail(to="")
    stage.mail(exp=message.stamp(time.time() + 5 * MINUTE))
    stage.kill()
    assert await night.wait(30 * MINUTE) == []


async def test_the_ten_minutes_begin_when_the_service_goes_down(night, stage, mock_clock):
    stage.mail()
    stage.record(served.StepState.RUNNING)
    assert await night.wait(2 * HOUR, step_s=50) == []
    stage.kill()
    assert await night.wait(9 * MINUTE) == []
    assert await night.wait(2 * MINUTE) == [(NAME, "down")]


@both_kinds
async def test_a_service_that_keeps_dying_is_reported_once(night, stage, mock_clock):
    stage.mail()
    alerts = []
    for minute in range(25):
        stage.start()
        alerts += [(minute, *alert) for alert in await night.wait(MINUTE / 2)]
        stage.kill()
        alerts += [(minute, *alert) for alert in await night.wait(MINUTE / 2)]
    [(minute, name, cause)] = alerts
    assert (name, cause) == (NAME, "dying")
    assert 10 <= minute <= 12
    stage.start()
    stage.finish_all()
    await night.wait(MINUTE / 2)
    assert await needs(night) == []


async def test_a_burst_of_deaths_before_a_long_request_is_not_reported(night, stage, mock_clock):
    stage.mail()
    stage.mail()
    await night.wait(MINUTE)
    for _ in range(5):
        stage.start()
        await night.wait(MINUTE / 2)
    stage.record(served.StepState.RUNNING)
    assert await night.wait(40 * MINUTE) == []
    stage.start()
    assert await night.wait(15 * MINUTE) == []


@both_kinds
async def test_a_request_behind_a_hung_one_is_reported_an_hour_after_the_last_progress(night, stage, mock_clock):
    for _ in range(3):
        stage.mail()
    stage.record(served.StepState.RUNNING)
    assert await night.wait(40 * MINUTE) == []
    stage.record(served.StepState.DONE, served.StepState.RUNNING)
    assert await night.wait(59 * MINUTE) == []
    assert await night.wait(3 * MINUTE) == [(NAME, "stuck")]
    assert "Waiting: 1 request." in night.reports()[0][0]
    stage.record(served.StepState.DONE, served.StepState.DONE, served.StepState.RUNNING)
    await night.wait(MINUTE / 2)
    assert await needs(night) == []


@both_kinds
@pytest.mark.parametrize("skew_s", [0, HOUR])
async def test_replies_that_cannot_be_sent_give_one_report_which_heals(night, stage, mock_clock, skew_s):
    stage.store("a", "b", skew_s=skew_s)
    assert await night.wait(MINUTE / 2) == []
    assert await night.wait(2 * MINUTE) == [(NAME, "unsent")]
    assert "Waiting: 2 unsent replies." in night.reports()[0][0]
    assert [need.cause for need in await needs(night)] == ["unsent"]
    assert await night.wait(5 * MINUTE) == []
    for name in "ab":
        stage.results.remove(name)
    await night.wait(MINUTE / 2)
    assert await needs(night) == []


async def test_a_backlog_of_replies_that_shrinks_is_not_reported(night, stage, mock_clock):
    names = [str(number) for number in range(20)]
    stage.store(*names, skew_s=-HOUR)
    for name in names:
        assert await night.wait(MINUTE / 4) == []
        stage.results.remove(name)


async def test_replies_that_wait_for_a_service_that_is_down_are_reported(night, stage, mock_clock):
    stage.store("a")
    stage.kill()
    assert await night.wait(9 * MINUTE) == []
    assert await night.wait(3 * MINUTE) == [(NAME, "down")]
    assert "Waiting: 1 unsent reply." in night.reports()[0][0]


async def test_mail_that_another_node_holds_for_it_is_reported(night, stage, mock_clock):
    stage.kill()
    await night.wait(HOUR, step_s=50)

    async def attempts(minutes, fields):
        alerts = []
        for _ in range(minutes):
            for listener in night.parts.bus.pipeline.on_failed:
                if type(getattr(listener, "__self__", None)).__name__ == "ServiceStalls":
                    sender = SimpleNamespace(node="ann.desk")
                    listener(SimpleNamespace(fields=fields, sender=sender), ServiceDown("stage"))
            alerts += await night.wait(MINUTE)
        return alerts

    assert await attempts(15, {}) == []
    assert await attempts(9, {message.HELD_FOR: 60}) == []
    assert await attempts(15, {message.HELD_FOR: 60}) == [(NAME, "down")]
    assert "Waiting: mail that ann.desk holds." in night.reports()[0][0]


@pytest.mark.parametrize(
    ("is_guest", "has_node", "expected"), [(False, False, [(NAME, "down")]), (False, True, []), (True, False, [])]
)
async def test_the_folders_owner_answers_for_a_host_without_a_node(
    night, stage, mock_clock, is_guest, has_node, expected
):
    night.is_guest = is_guest
    stage.amend(host="rig")
    stage.mail()
    if has_node:
        rig = SimpleNamespace(declared_host="rig", proc=night.client.box.proc)
        node_presence.announce(SimpleNamespace(box=rig, folder=night.client.folder, clock=lambda: time.time() + HOUR))
    assert await night.wait(13 * MINUTE) == expected


async def test_a_service_that_stays_down_is_forgotten_after_remember_days(night, stage, mock_clock):
    stage.kill()
    pruner = night.parts.state.pruner
    pruner.client.clock = time.time
    for days, is_kept in ((89, True), (2, False)):
        mock_clock.jump(days * 24 * HOUR)
        pruner.expire(90 * 24 * HOUR)
        assert ("stage" in night.client.registry.agents()) is is_kept
