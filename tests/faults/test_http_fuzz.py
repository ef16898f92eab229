"""A minute of requests made from the OpenAPI document, valid ones and others: each has a documented response."""

from __future__ import annotations

import json
import time
from typing import Any
from urllib.parse import quote, urlencode

import pytest
from hypothesis import HealthCheck, Phase, example, given, seed, settings
from hypothesis import strategies as st
from hypothesis_jsonschema import from_schema
from support.http_client import DOCUMENT, HttpClient
from support.http_node import Place
from support.node_world import NodeWorld

pytestmark = [pytest.mark.faults, pytest.mark.slow]

FUZZED_S = 60
EXAMPLES = 200
"""At a time; each time begins elsewhere."""

ANY = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=9), inner, max_size=3),
    max_leaves=5,
)


@st.composite
def requests(draw: st.DrawFn, paths: dict[str, Any], service: str) -> tuple[str, str, bytes | None]:
    """Method, path and body. :param service: gets some of the messages."""
    path = draw(st.sampled_from([path for path in paths if path != "/v1/events"]))
    method = draw(st.sampled_from(sorted(paths[path])))
    query = {}
    for one in paths[path][method]["parameters"]:
        value = draw(from_schema(one["schema"]) | st.text(min_size=1, max_size=20))
        text = value if isinstance(value, str) else json.dumps(value)
        if one["in"] == "path":
            path = path.replace(f"{{{one['name']}}}", quote(text.encode("utf-8", "replace"), safe="") or "x")
        elif one["name"] != "wait" and draw(st.booleans()):
            query[one["name"]] = text.encode("utf-8", "replace")
    body = None
    if method == "post":
        schema = paths[path]["post"] if path in paths else None
        content = schema["requestBody"] if schema else None
        value = draw(from_schema(content["content"]["application/json"]["schema"]) | ANY if content else ANY)
        if isinstance(value, dict) and "to" in value and draw(st.booleans()):
            value["to"] = service
        body = json.dumps(value, ensure_ascii=draw(st.booleans())).encode("utf-8", "replace")
        body = draw(st.sampled_from([body, body[: len(body) // 2], b"\xff" + body])) if draw(st.booleans()) else body
    return method.upper(), f"{path}?{urlencode(query)}" if query and body is None else path, body


def test_no_request_causes_an_internal_error(nodes: NodeWorld) -> None:
    place = Place(nodes, "[limits]\nanonymous_per_min = 1000000\nsender_per_min = 1000000\n")
    name, guard = place.service()
    asked = place.send(name)
    guard.get("/healthz")
    end = time.monotonic() + FUZZED_S
    seen: dict[int, int] = {}

    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @example(("POST", "/v1/messages", json.dumps({"to": name, "text": "valid"}).encode()), "")
    @given(requests(DOCUMENT["paths"], name), st.sampled_from(["", guard.token, "x"]))
    def ask(request: tuple[str, str, bytes | None], token: str) -> None:
        method, path, body = request
        found = HttpClient(place.path, token).ask(method, path, body, content_type="application/json")
        seen[found.status] = seen.get(found.status, 0) + 1
        assert found.status != 500, found

    while time.monotonic() < end:
        seed(sum(seen.values()))(ask)()  # else hypothesis repeats the same examples under CI
    print(f"{sum(seen.values())} requests, by status: {dict(sorted(seen.items()))}")
    assert place.anybody.get(f"/v1/messages/{asked}").status == 200
    assert not place.node.events("request failed")
    assert len(seen) >= 5
