"""The survey of ``make bench`` leaves out no interface without a reason."""

import inspect

import sotbus
from benchmarks.survey.cases import CASES, KNOWN_GROWTH, NOT_TIMED
from sotbus.agents.mcp.tools import TOOLS
from sotbus.cli.commands import COMMANDS
from sotbus.node.http.routes import ROUTES


def test_each_command_method_route_and_tool_has_either_a_case_or_a_reason():
    methods = [name for name, _ in inspect.getmembers(sotbus.Bus, inspect.isfunction) if not name.startswith("_")]
    interfaces = [
        *(f"sotbus {name}" for name in COMMANDS),
        *(f"Python {name}" for name in methods),
        *(f"HTTP {route.method} {route.path}" for route in ROUTES),
        *(f"MCP {tool.operation.name}" for tool in TOOLS),
    ]
    names = [f"{case.name} ".replace(",", " ") for case in CASES]
    missing = {interface for interface in interfaces if not any(name.startswith(f"{interface} ") for name in names)}
    assert missing == set(NOT_TIMED)


def test_a_name_selects_one_case():
    names = {case.name for case in CASES}
    assert len(names) == len(CASES)
    assert KNOWN_GROWTH.keys() <= names
