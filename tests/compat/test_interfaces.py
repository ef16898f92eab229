"""Flags, JSON fields, config keys, HTTP routes and MCP tools of a release are still there."""

import pytest
from compat import surface
from compat.machine import Machine, Session
from compat.releases import WORKING_TREE


@pytest.fixture(scope="module")
def machines(release, tmp_path_factory):
    with (
        Machine(tmp_path_factory.mktemp("old"), release) as old,
        Machine(tmp_path_factory.mktemp("new"), WORKING_TREE) as new,
    ):
        for machine in (old, new):
            machine.config.write_text("[http]\nsocket = true\n")
            machine.serve()
        yield old, new


@pytest.mark.parametrize(
    ("collect", "example"),
    [
        (surface.json_fields, "whoami --json[].handle: str"),
        (surface.http_routes, "post /v1/messages application/json.text: string"),
        (surface.mcp_tools, "send.text: string"),
        (surface.config_keys, "plugin.zmq.listen"),
    ],
)
def test_nothing_was_removed(machines, collect, example):
    old, new = map(collect, machines)
    assert example in old
    assert sorted(old - new) == []


def test_commands_and_flags(machines):
    sessions = [Session(machine, "admin") for machine in machines]
    commands = surface.commands(sessions[0])
    old, new = (surface.flags(session, commands) for session in sessions)
    assert {"poll --wait", "send --id", "keys trust --role", "comm join --name", "completion fish"} <= old
    assert sorted(old - new) == []


def test_the_example_configs_of_the_release_are_valid(release, machines):
    examples = [str(path) for path in (release.source / "conf").glob("*.toml")]
    assert examples
    Session(machines[1], "admin")("config", "check", *examples)
