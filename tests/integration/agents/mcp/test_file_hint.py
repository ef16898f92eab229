"""Every interface answers a binary or oversized text with the way to pass a file."""

import pytest
from support.agents import OWN, Bench
from support.http_client import HttpClient
from support.mcp_client import use
from support.subagents import parent

import sotbus
from sotbus.client.connection import encode
from sotbus.errors import FILE_HINT, SotbusError
from sotbus.wire.message import check_text

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("text", ["\udcff", "x" * 1_100_000], ids=["binary", "large"])
def test_the_checks_of_the_python_api(text):
    for check in (check_text, lambda text: encode(1, "send", {"text": text})):
        with pytest.raises(SotbusError) as raised:
            check(text)
        assert raised.value.hint == FILE_HINT


def test_bytes_in_place_of_a_text():
    with pytest.raises(TypeError, match="HOST:PATH"):
        sotbus.send("@b", b"\xff")


@pytest.mark.slow
def test_the_command_line_mcp_and_http(nodes):
    (nodes.config / "sotbus").mkdir(parents=True)
    (nodes.config / "sotbus/vm.toml").write_text("[http]\nsocket = true\n")
    large = [{"to": "human", "text": "x" * size} for size in (300_000, 1_100_000)]
    bench = Bench(nodes)
    try:
        agent, http = parent(bench), HttpClient(str(nodes.socket.parent / "http.sock"))
        errors = [http.post("/v1/messages", body).body["hint"] for body in (*large, b"\xff", b"\0")]
        errors.append(http.post("/v1/messages", b"\x89PNG", content_type="image/png").body["hint"])
        errors += use(agent, *(("send", body) for body in large))
        errors.append(agent.command("sh", "-c", "printf '\\377' | \"$@\"", "sh", *OWN, "send", "human", "-")[2])
    finally:
        for started in bench.agents:
            started.end()
    assert [error for error in errors if FILE_HINT not in error] == []
