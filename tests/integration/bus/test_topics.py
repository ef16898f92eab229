"""``publish`` and ``gather`` in the three variants, with a real node."""

import asyncio
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest
import trio
from support.bus.bus import enter
from support.node_world import NodeWorld
from support.world import WAIT_S

import sotbus
from sotbus import aio, errors
from sotbus.node.handlers.fan_out import PAGE
from sotbus.sync import open_bus


@pytest.fixture(scope="module", autouse=True)
def served(tmp_path_factory):
    world = NodeWorld(tmp_path_factory.mktemp("topics"))
    try:
        world.serve()
        with pytest.MonkeyPatch.context() as monkeypatch:
            yield enter(world, monkeypatch)
    finally:
        world.close()


def name(outcome):
    return outcome.to.partition("@")[0]


def call_sync(method, *arguments):
    with open_bus("caller") as bus:
        return getattr(bus, method)(*arguments)


def call_async(opening, run):
    async def call(method, *arguments):
        async with opening("caller") as bus:
            return await getattr(bus, method)(*arguments)

    return lambda *arguments: run(call, *arguments)


VARIANTS = {
    "sync": call_sync,
    "trio": call_async(sotbus.open_bus, trio.run),
    "aio": call_async(aio.open_bus, lambda call, *arguments: asyncio.run(call(*arguments))),
}


@pytest.mark.parametrize("variant", VARIANTS)
def test_each_listener_has_an_entry_with_its_result_or_reply(variant):
    call, heard = VARIANTS[variant], []

    def handle(request):
        heard.append((request.text, request.many, request.topic))
        return {"warm": None, "free?": "8 GB"}[request.text]

    with open_bus(f"gpu-{variant}", expertise=[variant]) as service:
        serving = threading.Thread(target=service.serve, args=(handle,))
        serving.start()
        (published,) = call("publish", variant.upper(), "warm")
        (answered,) = call("gather", variant, "free?", WAIT_S)
        (failed,) = call("gather", variant, "unknown", WAIT_S)
        assert call("publish", "nobody", "text") == call("gather", "nobody", "text") == []
    serving.join()
    assert (name(published), published.sent.outcome, published.error) == (f"gpu-{variant}", "delivered", None)
    assert (answered.reply.text, answered.reply.re, answered.error) == ("8 GB", answered.sent.id, None)
    assert failed.reply.error
    assert heard[:2] == [("warm", True, variant.upper()), ("free?", True, variant)]


def test_gather_tells_a_reply_from_silence_and_its_reply_is_read():
    with ExitStack() as stack:
        asker, talker, _ = (stack.enter_context(open_bus(name, expertise="a, rig")) for name in ("me", "talks", "mute"))
        answering = threading.Thread(target=lambda: next(talker.messages()).reply("here"))
        answering.start()
        asker.gather("rig", "where?", 0, key="k")
        answering.join()
        outcomes = {name(outcome): outcome for outcome in asker.gather("rig", "where?", 1, key="k")}
        assert outcomes.keys() == {"talks", "mute"}
        assert (outcomes["talks"].reply.text, outcomes["mute"].reply, outcomes["mute"].error) == ("here", None, None)
        assert outcomes["talks"].reply.reply("thanks").outcome == "delivered"
        with asker.poll() as messages:
            assert [(message.text, message.unread) for message in messages] == [("here", False)]
        assert {recipient.topics for recipient in asker.recipients(topic="RIG")} == {("a", "rig")}


def test_an_ended_service_still_gets_a_copy_once_but_an_ended_program_does_not():
    program = "from sotbus.sync import open_bus; open_bus('script', expertise=['night']).close()"
    service = "import os, sotbus.sync as s; b = s.open_bus('pump', expertise=['night']); b.send('pump', 'x')"
    subprocess.run([sys.executable, "-c", program], check=True)
    with open_bus("clock") as bus:
        copies = []
        for _ in range(2):  # each run of the service has another ID
            subprocess.run([sys.executable, "-c", f"{service}; b.serve(lambda _: os._exit(0))"], check=True)
            copies += bus.publish("night", "tick", key="k")
    assert [name(copy) for copy in copies] == ["pump", "pump"]
    assert copies[0].sent.id == copies[1].sent.id


@pytest.mark.slow
async def test_every_result_comes_once_from_several_pages():
    async def listen(number, task_status):
        async with sotbus.open_bus(f"n{number}", expertise=["crowd"]):
            task_status.started()
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery, sotbus.open_bus("crier") as bus:
        for number in range(PAGE + 10):
            await nursery.start(listen, number)
        outcomes = await bus.publish("crowd", "news")
        assert sorted(map(name, outcomes)) == sorted(f"n{number}" for number in range(PAGE + 10))
        assert len({outcome.sent.id for outcome in outcomes}) == PAGE + 10
        nursery.cancel_scope.cancel()


async def test_a_cancelled_gather_leaves_the_bus_usable_and_its_later_reply_unread():
    async with sotbus.open_bus("impatient") as bus, sotbus.open_bus("slow", expertise=["slow"]) as listener:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(bus.gather, "slow", "there?")
            question = await anext(listener.messages())
            nursery.cancel_scope.cancel()
        await question.reply("now")
        reply = await anext(bus.messages())
    assert (reply.text, reply.unread) == ("now", True)


def test_bad_arguments_are_refused():
    with open_bus("careless") as bus:
        for error, call in [
            (errors.BadRequest, lambda: bus.publish("", "text")),
            (errors.BadRequest, lambda: bus.publish("gpu", "")),
            (errors.BadRequest, lambda: bus.recipients(topic=" ")),
            (TypeError, lambda: bus.publish(None, "text")),
            (TypeError, lambda: bus.publish("gpu", "text", colleagues="no")),
            (ValueError, lambda: bus.gather("gpu", "text", -1)),
            (errors.Refused, lambda: bus.gather("gpu", "text", node="nowhere")),
        ]:
            with pytest.raises(error):
                call()


def test_a_list_in_one_item_is_several_topics_and_no_topic_to_publish():
    with open_bus("listener", expertise=["K\xfchlung; pumps"]), open_bus("alarm") as bus:
        for topic in ("ku\u0308hlung", "pumps\u200b"):
            assert [name(outcome) for outcome in bus.publish(topic, "warm")] == ["listener"]
        with pytest.raises(sotbus.errors.BadRequest, match="a list of 2 topics"):
            bus.publish("K\xfchlung; pumps", "warm")


def test_too_many_topics_are_refused_and_nothing_is_written(served):
    with pytest.raises(errors.TooLarge):
        open_bus("greedy", expertise=[f"topic {number}" for number in range(1_000_000)])
    with pytest.raises(errors.BadRequest):
        open_bus("greedy", expertise=["x" * 101])
    assert "greedy" not in served.registry()["agents"]
