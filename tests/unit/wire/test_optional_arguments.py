"""One rule for the optional arguments of every MCP tool and HTTP route."""

import pytest

from sotbus.agents.mcp.tools import TOOLS
from sotbus.node.http.routes import ROUTES

OPERATIONS = [published.operation for published in (*TOOLS, *ROUTES)]


@pytest.mark.parametrize("empty", ["", None])
@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda operation: operation.name)
def test_an_empty_optional_argument_counts_as_omitted(operation, empty):
    required = dict.fromkeys(operation.needs, "x")
    assert operation.payload(dict.fromkeys(operation.arguments, empty) | required) == operation.payload(required)


def test_an_empty_required_argument_is_a_value():
    [topics] = [operation for operation in OPERATIONS if operation.name == "topics"]
    assert topics.payload({"topics": ""}) == {"topics": ""}
