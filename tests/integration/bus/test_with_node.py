"""The Python API with a real node: options of send, ask, and the examples in the manual."""

import asyncio
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from fractions import Fraction
from pathlib import Path

import pytest
from support.bus.bus import enter
from support.node_world import NodeWorld
from support.world import WAIT_S

import sotbus
from sotbus import aio, errors
from sotbus.client import waiting
from sotbus.sync import open_bus
from sotbus.wire.operations import FirstReplyRequest

MANUAL = (Path(__file__).parents[3] / "docs" / "python-api.md").read_text()


@pytest.fixture(scope="module", autouse=True)
def served(tmp_path_factory):
    world = NodeWorld(tmp_path_factory.mktemp("bus"))
    try:
        world.serve()
        with pytest.MonkeyPatch.context() as monkeypatch:
            yield enter(world, monkeypatch)
    finally:
        world.close()


@pytest.fixture
def asking(monkeypatch):
    """Set once an ask has sent its message and waits."""
    event, payload = threading.Event(), FirstReplyRequest.payload
    monkeypatch.setattr(FirstReplyRequest, "payload", lambda self: event.set() or payload(self))
    return event


@pytest.mark.quick
@pytest.mark.parametrize("number", range(MANUAL.count("```python")))
def test_each_example_prints_what_the_manual_shows(number, served, capsys, monkeypatch):
    monkeypatch.setenv("SOT_COMM_SELF_FILE", str(served.base / "pin.txt"))
    code, printed = re.findall(r"```python\n(.*?)```\n```text\n(.*?)```", MANUAL, re.DOTALL)[number]
    exec(code, {"__name__": "__main__"})
    assert capsys.readouterr().out == printed


def test_the_asyncio_example_survives_a_question_whose_sender_has_ended(served, capsys):
    ask = "from sotbus.sync import open_bus; open_bus('early').ask('@shouter', 'hi', wait_s=0)"
    open_bus("shouter").close()
    subprocess.run([sys.executable, "-c", ask], check=True)
    code, printed = re.search(r"```python\n(import asyncio.*?)```\n```text\n(.*?)```", MANUAL, re.DOTALL).groups()
    exec(code, {"__name__": "__main__"})
    assert capsys.readouterr().out == printed


@pytest.mark.slow
def test_mail_to_the_name_of_an_exited_script_waits_for_its_next_run(served):
    def run_worker():
        code = """from sotbus.sync import open_bus
with open_bus("nightly") as bus, bus.poll() as new:
    for mail in new:
        print(mail.text)
        mail.reply("done")
"""
        return subprocess.check_output([sys.executable, "-c", code], text=True)

    assert run_worker() == ""
    with open_bus("planner") as boss:
        assert boss.send("nightly", "job").outcome == "queued"
        assert run_worker() == "job\n"
        assert [mail.text for mail in boss.messages(wait_s=0)] == ["done"]


class Tensor:
    """An array or a scalar of NumPy or PyTorch, which is neither a bool nor a number to Python."""

    def __init__(self, *elements):
        self.elements = elements

    def item(self):
        (element,) = self.elements
        return element


@pytest.mark.parametrize("quiet", ["no", Tensor(0.5), Tensor(True, False)])
def test_quiet_must_be_a_bool(quiet):
    with open_bus("a") as a, pytest.raises(TypeError):
        a.send("@a", "x", quiet=quiet)


@pytest.mark.parametrize("is_quiet", [True, False])
def test_flags_of_numerical_libraries_keep_their_value(is_quiet):
    flags = {"quiet": Tensor(is_quiet), "hold": Tensor(False)}
    with open_bus("a") as a, open_bus(f"quiet-{is_quiet}", expertise=["loss"]) as reader:
        a.send(reader.handle, "x", **flags)
        sotbus.send(reader.handle, "x", **flags)
        a.publish("loss", "x", colleagues=Tensor(False), **flags)
        assert [mail.raw["sotbus"].get("quiet", False) for mail in reader.messages(0)] == [is_quiet] * 3


@pytest.mark.parametrize("brief_s", [Tensor(0.01), Decimal("0.01"), Fraction(1, 100)])
def test_numbers_of_numerical_libraries_are_durations(brief_s):
    with open_bus("numbers") as a, open_bus("silent", expertise=["silence"]):
        assert a.ask("silent", "x", brief_s, expires_s=Tensor(60)) is None
        assert [outcome.reply for outcome in a.gather("silence", "x", brief_s)] == [None]
        assert list(a.messages(brief_s)) == []
        with a.poll(brief_s) as messages:
            assert messages == []


@pytest.mark.parametrize("to", ["@b", "b"])
def test_send_takes_an_id_a_key_an_expiry_and_quiet(to):
    with open_bus("a") as a, open_bus("b") as b:
        assert {a.send(to, "by ID", id=f"id-{to}").id for _ in range(2)} == {f"id-{to}"}
        assert len({a.send(to, "by key", key="k", expires_s=59.5, quiet=True).id for _ in range(2)}) == 1
        with pytest.raises(errors.Refused) as refused:
            a.send(to, "another text", key="k")
        assert refused.value.code == "conflict"
        by_id, by_key = b.messages(0)
        assert by_key.raw["sotbus"]["quiet"]
        assert by_key.raw["sotbus"]["exp"] > by_key.ts
        b.ack(by_id)
        assert a.receipt(by_id.id).state == "acked"
        assert a.resolve(to).kind == "handle"


def test_ask_is_woken_by_the_reply_and_does_not_poll(monkeypatch, asking):
    monkeypatch.setattr(waiting, "POLL_S", 2 * WAIT_S)
    with ThreadPoolExecutor() as threads, open_bus("c") as c, open_bus("d") as d:
        reply = threads.submit(c.ask, "@d", "ready?", WAIT_S)
        assert asking.wait(WAIT_S)
        assert c.ask("@d", "ignored", 0.05) is None
        next(d.messages()).reply("yes")
        assert reply.result().text == "yes"
        assert reply.result().reply("thanks").outcome == "delivered"


def test_the_reply_to_a_cancelled_ask_is_mail(asking):
    async def main():
        async with aio.open_bus("e") as e, aio.open_bus("f") as f:
            task = asyncio.create_task(e.ask("@f", "ready?"))
            assert await asyncio.to_thread(asking.wait, WAIT_S)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(task, 0.01)
            async with f.poll() as [question]:
                await question.reply("late")
            return [message.text async for message in e.messages(0)]

    assert asyncio.run(main()) == ["late"]


def test_ask_outlasts_a_restart_of_the_node(served, asking):
    with ThreadPoolExecutor() as threads, open_bus("g") as g, open_bus("h") as h:
        reply = threads.submit(g.ask, "@h", "ready?")
        assert asking.wait(WAIT_S)
        assert served.nodes[-1].end() == 0
        served.serve()
        next(h.messages()).reply("yes")
        assert reply.result(WAIT_S).text == "yes"


def test_ask_works_with_a_node_that_does_not_know_first_reply(monkeypatch):
    monkeypatch.setattr(FirstReplyRequest, "op", "unknown_to_this_node")
    with ThreadPoolExecutor() as threads, open_bus("old1") as asker, open_bus("old2") as other:
        reply = threads.submit(asker.ask, "@old2", "ready?", WAIT_S)
        next(other.messages()).reply("yes")
        assert reply.result().text == "yes"


@pytest.mark.parametrize("method", ["list", "recipients"])
def test_a_filter_must_be_text(method):
    with open_bus("a") as a, pytest.raises(TypeError):
        getattr(a, method)(name=None)
