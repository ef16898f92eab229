"""A variable that names a file of an ended login takes its value from a newer one."""

import os
import socket
import tempfile
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from sotbus.state import environment


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory(dir="/tmp") as path:  # socket paths must be short
        yield path


@pytest.fixture
def listen(folder):
    with ExitStack() as stack:
        yield lambda name: stack.enter_context(socket.create_server(f"{folder}/{name}", family=socket.AF_UNIX))


@pytest.fixture
def offer(monkeypatch, folder):
    """Start with one value; return a function that shows a client's value to the node, and gives the result."""

    def start(first):
        monkeypatch.setenv("LOGIN", first)
        logins = environment.LoginVariables(["LOGIN"], f"{folder}/vm.setup.json", Mock())

        async def call(value):
            monkeypatch.setattr(environment, "environ_at_start", lambda _: {"LOGIN": value})
            await logins.check()
            await logins.offer(os.getpid())
            return os.environ["LOGIN"]

        return call

    monkeypatch.setattr(environment, "CALLER_WAIT_S", 60)
    return start


@pytest.mark.parametrize("form", ["{}", "unix:path={},guid=0f"])
async def test_only_a_dead_socket_is_replaced_and_only_until_it_returns(folder, listen, offer, form):
    old, new = (form.format(f"{folder}/{name}") for name in ("old", "new"))
    agent, _ = listen("old"), listen("new")
    call = offer(old)
    assert await call(new) == old
    agent.setblocking(False)
    with pytest.raises(BlockingIOError):  # the check did not disturb it
        agent.accept()
    agent.close()
    assert await call(form.format(f"{folder}/gone")) == old
    assert await call(new) == new
    os.unlink(f"{folder}/old")
    listen("old")
    assert await call(new) == old


async def test_a_client_can_supply_a_ticket_cache_but_no_other_file(folder, offer):
    os.mknod(f"{folder}/new")
    call = offer(f"FILE:{folder}/old")
    assert await call(f"{folder}/new") == f"FILE:{folder}/old"
    assert await call(f"FILE:{folder}/new") == f"FILE:{folder}/new"


async def test_a_client_in_a_sandbox_supplies_nothing(folder, listen, offer, monkeypatch):
    listen("new")
    monkeypatch.setattr(environment.confinement, "difference", lambda *_: "another PID namespace")
    assert await offer(f"{folder}/old")(f"{folder}/new") == f"{folder}/old"
