"""Flags, JSON fields, config keys, HTTP routes and MCP tools of a release are still there."""

import pytest
from compat import surface
from compat.machine import Machine, Session
from compat.releases import FIRST, WORKING_TREE

LATER = pytest.mark.since("3c96f41")

CORRECTED = (".steps[]: string", ".steps[]: array")
"""The schemas said this of the steps of a resolution, which have always been objects."""


@pytest.fixture(scope="module")
def machines(release, tmp_path_factory):
    with (
        Machine(tmp_path_factory.mktemp("old"), release) as old,
        Machine(tmp_path_factory.mktemp("new"), WORKING_TREE) as new,
    ):
        for machine in (old, new):
            machine.config.write_text("" if release.commit == FIRST else "[http]\nsocket = true\n")
            machine.serve()
        yield old, new


@pytest.mark.parametrize(
    ("collect", "example"),
    [
        (surface.json_fields, "whoami --json[].handle: str"),
        pytest.param(surface.address_json_fields, "send.id: str", marks=LATER),
        pytest.param(surface.http_routes, "post /v1/messages application/json.text: string", marks=LATER),
        pytest.param(surface.mcp_tools, "send.text: string", marks=LATER),
        (surface.config_keys, "plugin.zmq.listen"),
    ],
)
def test_nothing_was_removed(machines, collect, example):
    old, new = map(collect, machines)
    assert example in old
    removed = [fact for fact in old - new if surface.REQUIRES not in fact and not fact.endswith(CORRECTED)]
    newly_required = [fact for fact in new - old if fact.partition(surface.REQUIRES)[0] in old]
    assert (sorted(removed), sorted(newly_required)) == ([], [])


def test_commands_and_flags(machines):
    sessions = [Session(machine, "admin") for machine in machines]
    commands = surface.commands(sessions[0])
    old, new = (surface.flags(session, commands) for session in sessions)
    assert {"poll --json", "send --id", "keys trust --role", "comm join --name", "completion fish"} <= old
    assert sorted(old - new - {"completion handles"}) == []
    sessions[1]("join")
    assert "admin-vm" in sessions[1]("completion", "handles").split()  # for the scripts; the help leaves it out


def test_the_example_configs_of_the_release_are_valid(release, machines):
    examples = [str(path) for path in (release.source / "conf").glob("*.toml")]
    assert examples
    Session(machines[1], "admin")("config", "check", *examples)
