"""The table of what every door offers fits the requests of ``agent.sock`` and the pages that describe it."""

from __future__ import annotations

import re

import pytest
from support.paths import ROOT

from sotbus.errors import BadRequest
from sotbus.node.handlers.table import OPERATIONS as REQUESTS
from sotbus.wire import operations
from sotbus.wire.sending import ArgumentKind
from sotbus.wire.surface import OPERATIONS

PAGE = ROOT / "docs" / "mcp.md"

KINDS = {ArgumentKind.TEXT: (str, str | None), ArgumentKind.FLAG: (bool,), ArgumentKind.DURATION: (int,)}

ELSEWHERE = {("ack", "id"): "ids"}
"""Arguments that become a field of another form."""


@pytest.mark.parametrize("name", [name for name, one in OPERATIONS.items() if one.request])
def test_each_argument_is_a_field_of_its_request(name: str) -> None:
    operation = OPERATIONS[name]
    assert operation.request in REQUESTS
    request = getattr(operations, f"{operation.request.title()}Request")
    for argument, one in operation.arguments.items():
        if (name, argument) not in ELSEWHERE:
            assert request.fields[one.field or argument] in KINDS[one.kind], argument


def test_the_docs_list_every_tool_and_its_arguments() -> None:
    page = PAGE.read_text().partition("\n## ")[0]
    rows = dict(re.findall(r"^\| `(\w+)` \| (.*)$", page, re.MULTILINE))
    assert list(rows) == list(OPERATIONS)
    for name, operation in OPERATIONS.items():
        for argument in set(operation.arguments) - set(operation.needs):
            assert f"`{argument}`" in rows[name] + page.partition("`send`, `ask` and `reply` also take")[2], argument


def test_the_error_names_an_invalid_argument() -> None:
    send = OPERATIONS["send"]
    assert send.payload({"to": "a", "text": "b", "expires": "1h30m", "as": "c"}) == {
        "to": "a", "text": "b", "expires_s": 5400, "child": "c",
    }  # fmt: skip
    for given, said in (
        ({"to": "a"}, "send: 'text' is required"),
        ({"to": "a", "text": 1}, "send: 'text' must be a string, not 1"),
        ({"to": "a", "text": "b", "quiet": "yes"}, "send: 'quiet' must be true or false, not \"yes\""),
        ({"to": "a", "text": "b", "expires": "later"}, "send: 'expires' must be a duration"),
        ({"to": "a", "text": "b", "from": "c"}, 'send: unknown argument "from"; valid arguments: to, text'),
    ):
        with pytest.raises(BadRequest, match=re.escape(said)):
            send.payload(given)
