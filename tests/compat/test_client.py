"""The new client with a node of a release that is still running."""

import json

import pytest
from compat import surface
from compat.machine import Session
from support.world import until

PROGRAM = """\
import sotbus
with sotbus.sync.open_bus("program") as bus:
    sent = bus.send("api-vm", "once", key="k", expires_s=600, quiet=True)
    print(bus.receipt(sent.id).state, bus.resolve("api-vm").kind, bus.ask("api-vm", "unanswered", 0.1))
    try:
        print(bus.ask("@api-vm", "by handle", 0.1))
    except sotbus.SotbusError as error:
        print(error.code, "restart" in error.hint)
"""


@pytest.mark.since("3c96f41")
def test_ask_and_the_python_api_work_with_an_old_node(release, machine):
    machine.serve()
    machine.upgrade("old node")
    api, web = Session(machine, "api"), Session(machine, "web")
    api("join")
    web("join")
    web.begin("sotbus ask --json api-vm port")
    [question] = until(lambda: api.json("poll"))
    api("reply", question["sotbus"]["id"], "8080")
    assert json.loads(web.result()[1])["msg"] == "8080"
    by_handle, filed = ("bad_request True", []) if release.commit == "3c96f41" else ("None", ["by handle"])
    assert surface.python(web, PROGRAM).splitlines() == ["filed handle None", by_handle]
    assert [message["msg"] for message in api.json("poll")] == ["once", "unanswered", *filed]


SERVICE = """\
import logging, threading, sotbus
logging.disable()
with sotbus.sync.open_bus("stage") as stage:
    threading.Thread(target=stage.serve, args=[lambda request: str(1 / int(request.text))]).start()
    with sotbus.sync.open_bus("client") as client:
        print(client.ask("stage", "2", 30, expires_s=30).text)
        print(client.ask("stage", "0", 30).text)
"""


@pytest.mark.since("882dd3d")
def test_a_service_reports_a_failure_through_an_old_node(machine):
    machine.serve()
    machine.upgrade("old node")
    printed = surface.python(Session(machine, "web"), SERVICE)
    assert printed.splitlines() == ["0.5", "error: ZeroDivisionError: division by zero"]
