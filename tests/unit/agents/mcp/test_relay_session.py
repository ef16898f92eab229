"""What the relay remembers of a session, and when it needs a server."""

import json

import pytest

from sotbus.agents.mcp.relay import SUBSCRIPTION_ID, McpSession, encode


def methods(lines):
    return [json.loads(line)["method"] for line in lines.splitlines()]


def request(session, request_id, method, **params):
    session.from_client(encode(id=request_id, method=method, params=params), is_resting=False)


def cancel(session, request_id):
    session.from_client(encode(method="notifications/cancelled", params={"requestId": request_id}), is_resting=False)


def respond(session, **fields):
    session.hand_over()
    session.from_server(encode(**fields))
    session.to_client.clear()


@pytest.fixture
def session():
    session = McpSession()
    request(session, 0, "initialize")
    respond(session, id=0, result={})
    return session


@pytest.mark.parametrize("is_handed_over", [False, True])
def test_an_abandoned_probe_is_forgotten(is_handed_over):
    session = McpSession()
    request(session, 0, "server/discover")
    if is_handed_over:
        session.hand_over()
    request(session, 1, "initialize")
    assert session.needs_new_server == is_handed_over
    session.server_ended()
    assert (methods(session.hand_over()), session.to_client) == (["initialize"], b"")


@pytest.mark.parametrize("uris", [[], ["sotbus://inbox"]])
def test_only_a_subscription_to_a_resource_needs_the_server(uris):
    session = McpSession()
    request(session, "listen", "subscriptions/listen")
    params = {"notifications": {"resourceSubscriptions": uris}, "_meta": {SUBSCRIPTION_ID: "listen"}}
    respond(session, method="notifications/subscriptions/acknowledged", params=params)
    assert session.is_busy == bool(uris)
    session.server_ended()
    assert (b"error" in session.to_client) == bool(uris)


@pytest.mark.parametrize(
    ("line", "request_id"),
    [
        (b'{"id": 7, "method": "a\tb"}', 7),
        (b'{"params": {"id": 1, "text": "\\"id\\": 2, }\t"}, "id" : "x\\"y"}', 'x"y'),
        (b'{"method": "id", "params": "\t"}', None),
        (b'{"id": ' + b"9" * 5000 + b"}", None),
        (b'{"id": 3, "params": "' + b'\\"' * 100_000, 3),
    ],
    ids=["first", "last", "none", "too long", "cut off"],
)
def test_a_parse_error_names_its_request_and_needs_no_server(session, line, request_id):
    session.from_client(line + b"\n", is_resting=True)
    response = json.loads(session.to_client)
    assert (response["id"], response["error"]["code"], session.queued) == (request_id, -32700, [])


def test_a_cancelled_call_is_not_waited_for(session):
    request(session, 1, "tools/call")
    session.hand_over()
    cancel(session, "1")
    session.hand_over()
    assert not session.is_busy


def test_a_call_that_is_cancelled_during_the_start_never_runs(session):
    request(session, 1, "tools/call")
    cancel(session, 1)
    assert "tools/call" not in methods(session.hand_over())


def test_pings_and_notifications_do_not_end_a_rest(session):
    session.from_client(encode(method="notifications/roots/list_changed"), is_resting=True)
    session.from_client(encode(id=1, method="ping"), is_resting=True)
    assert (session.queued, json.loads(session.to_client)["result"]) == ([], {})


def test_only_the_sessions_state_is_replayed(session):
    for number, method in enumerate(("tools/call", "resources/subscribe", "tools/list"), start=1):
        request(session, number, method)
        respond(session, id=number, result={})
    assert methods(session.replay()) == ["initialize", "notifications/initialized", "resources/subscribe", "tools/list"]
    assert session.is_busy


def test_a_refused_subscription_does_not_count(session):
    request(session, 1, "resources/subscribe")
    respond(session, id=1, error={})
    assert not session.is_busy
