"""The OpenAPI 3.1 document, generated from the route table."""

from __future__ import annotations

import re
from functools import cache
from typing import TYPE_CHECKING, Any

from sotbus.node.http.errors import STATUSES
from sotbus.node.http.routes import EVENTS, JSON, ROUTES, HttpRoute, RouteAccess
from sotbus.package import __version__

if TYPE_CHECKING:
    from collections.abc import Iterable

IN_PATH = re.compile(r"{(\w+)}")

EVERYWHERE = ("bad_request", "unauthorized", "op_denied", "busy", "internal", "timeout")
"""Error codes that any route can return."""

WITH_BODY = ("too_large", "unsupported_media_type")

RETRY_AFTER = {"Retry-After": {"description": "seconds to wait before retrying", "schema": {"type": "integer"}}}

REFUSAL = {
    "type": "object",
    "properties": {
        "error": {"type": "string", "enum": list(STATUSES)},
        "detail": {"type": "string", "description": "the error message"},
        "hint": {"type": "string", "description": "how to fix the error"},
        "retry_after_s": {"type": "integer", "description": "with rate_limited: the seconds until a retry is allowed"},
        "candidates": {
            "type": "array",
            "items": {"type": "string"},
            "description": "the addresses that match an ambiguous recipient",
        },
        "outcome_unknown": {"type": "boolean", "description": "the request may have succeeded despite the error"},
    },
    "required": ["error", "detail"],
}


@cache
def document() -> dict[str, Any]:
    """Build the OpenAPI document."""
    paths: dict[str, dict[str, Any]] = {}
    for route in ROUTES:
        paths.setdefault(route.path, {})[route.method.lower()] = _described(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "sotbus",
            "version": __version__,
            "description": "Durable mail for the sessions and services of this node.",
        },
        "paths": paths,
        "components": {
            "schemas": {"Refusal": REFUSAL},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _described(route: HttpRoute) -> dict[str, Any]:
    operation, in_path = route.operation, IN_PATH.findall(route.path)
    schema = operation.schema
    parameters = [
        {
            "name": name,
            "in": "path" if name in in_path else "query",
            "required": name in operation.needs,
            "schema": arg.schema,
        }
        for name, arg in operation.arguments.items()
        if name in in_path or route.method == "GET"
    ]
    if route.gives == EVENTS:
        position = {"type": "string", "description": "resume after the message at this position"}
        parameters.append({"name": "Last-Event-ID", "in": "header", "required": False, "schema": position})
    found: dict[str, Any] = {
        "operationId": f"{route.method.lower()}_{operation.name}",
        "summary": operation.says.partition(". ")[0].removesuffix("."),
        "description": operation.says,
        "parameters": parameters,
        "responses": {
            str(route.status): {"description": "success", "content": {route.gives: {"schema": operation.result}}},
            **_refusals((*EVERYWHERE, *operation.errors, *(WITH_BODY if route.method == "POST" else ()))),
        },
        "security": [{"token": []}] if route.callers == RouteAccess.SERVICE else [{}, {"token": []}],
    }
    if route.method == "POST":
        body = {name: argument for name, argument in schema["properties"].items() if name not in in_path}
        needed = [name for name in operation.needs if name not in in_path]
        found["requestBody"] = {
            "required": bool(needed),
            "content": {JSON: {"schema": {**schema, "properties": body, "required": needed}}},
        }
    return found


def _refusals(codes: Iterable[str]) -> dict[str, Any]:
    """Build the OpenAPI error responses for these error codes, grouped by HTTP status."""
    found: dict[int, list[str]] = {}
    for code in dict.fromkeys(codes):
        found.setdefault(STATUSES[code], []).append(code)
    schema = {"schema": {"$ref": "#/components/schemas/Refusal"}}
    return {
        str(status): {"description": ", ".join(several), "content": {JSON: schema}}
        | ({"headers": RETRY_AFTER} if status == STATUSES["busy"] else {})
        for status, several in sorted(found.items())
    }
