"""When an event stream reads its mailbox."""

from types import SimpleNamespace

from starlette.requests import Request

from sotbus.core.send.waiters import Waiters
from sotbus.errors import FilingFailed
from sotbus.node.http.api import Api, SharedState
from sotbus.node.http.routes import ROUTES


async def test_an_idle_stream_reads_again_only_after_a_send_with_an_unknown_outcome(autojump_clock):
    mail, waiters = [], Waiters()

    async def perform(*_):
        return {"messages": list(mail)}

    service = SimpleNamespace(name="u.vm", under_way=0, perform=perform)
    guard = SimpleNamespace(check=lambda _: "guard", authorize=lambda _: "guard")
    api = Api(SharedState(service, waiters, None), guard)
    [route] = [one for one in ROUTES if one.path == "/v1/events"]
    request = Request({"type": "http", "method": "GET", "headers": [], "query_string": b""})
    stream = (await api.respond(route, request)).body_iterator
    await anext(stream)
    mail.append({"position": "1"})  # written without an event
    waiters.failed(None, FilingFailed("certain"))
    assert [(await anext(stream))[:1] for _ in range(3)] == [b":"] * 3
    waiters.failed(None, FilingFailed("late", outcome_unknown=True))
    assert (await anext(stream)).startswith(b"id: 1\n")
    await stream.aclose()
