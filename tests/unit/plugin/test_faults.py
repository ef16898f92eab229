"""The record of plugins' faults: what counts as one, where it is located, when it is logged and when it ends."""

import json
from pathlib import Path

import pytest
import trio

from sotbus.api import (
    Addresses,
    BoxFacts,
    Destination,
    Filing,
    Identity,
    LinkDelivery,
    LinkMethod,
    NotSentError,
    SotbusError,
    hookimpl,
)
from sotbus.errors import PluginError
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.faults import KEPT_S, OTHERS_S, PluginFaults
from sotbus.plugin.guards import SERVING_S
from sotbus.plugin.manager import Plugins
from sotbus.testing import FakeHarness, FakeTransport, FakeWaker

BOX = BoxFacts("vm", "u", None, "/comm")
FILING = Filing("a", "b", "r", "hello")


def line(mark):
    """The location of the line of this file that ends with a comment."""
    lines = Path(__file__).read_text().splitlines()
    [number] = [number for number, text in enumerate(lines, 1) if text.endswith(f"  # {mark}")]
    return f"{__file__}:{number}"


class Loaded:
    """A third-party plugin whose hooks return the given objects, and a record with a clock and a log of its own."""

    def __init__(self, **results):
        self.now, self.log = 0.0, []
        self.faults = PluginFaults(clock=lambda: self.now)
        self.faults.log_to(self.log.append)
        self.plugins = Plugins(self.faults)

        def hook(result):
            return hookimpl(lambda: result)  # the hook

        self.plugins.add("odd", type("Odd", (), {name: staticmethod(hook(r)) for name, r in results.items()})(), "d 1")

    @property
    def delivery(self):
        return self.plugins.deliveries(BOX)[0][1]

    def current(self):
        return [(status.method, status.where) for status in self.faults.statuses() if status.current]


class Pigeons:
    """A transport, delivery and waker whose methods do what a test assigns to ``act``."""

    broken = ()

    def __init__(self, act=None):
        self.act = act

    def reaches(self, node):
        if node in self.broken:
            json.loads("{")  # calls a library
        return True

    async def request(self, *_):  # is defined
        return await self.act()  # acts

    serve = deliver = wake = request


def linked(transport):
    loaded = Loaded(sotbus_delivery=LinkDelivery(transport))
    return loaded, loaded.delivery


async def raise_not_sent():
    raise NotSentError("the peer is down")


def test_a_fault_is_located_in_the_plugin_and_logged_once_in_a_while():
    loaded, delivery = linked(transport := Pigeons())
    transport.broken = ["u.far"]
    for _ in range(100):  # working for another peer neither ends the fault nor makes it news
        assert [delivery.reaches(Destination(node, "")) for node in ("u.far", "u.near")] == [False, True]
    assert loaded.current() == [("reaches", line("calls a library"))]
    loaded.now += KEPT_S
    delivery.reaches(Destination("u.far", ""))
    assert [(status.plugin, status.count) for status in loaded.log] == [("odd", 1), ("odd", 101)]
    assert "JSONDecodeError: Expecting" in loaded.log[0].error


@pytest.mark.parametrize(("node", "after_s"), [("u.far", 0), ("u.near", OTHERS_S)])
def test_a_fault_that_has_stopped_is_not_current_and_is_later_forgotten(node, after_s):
    loaded, delivery = linked(transport := Pigeons())
    transport.broken = ["u.far"]
    delivery.reaches(Destination("u.far", ""))
    transport.broken, loaded.now = [], after_s
    delivery.reaches(Destination(node, ""))
    assert [status.current for status in loaded.faults.statuses()] == [False]
    loaded.now += KEPT_S
    assert loaded.faults.statuses() == []


@pytest.mark.parametrize("act", [raise_not_sent, trio.sleep_forever])
async def test_a_peer_that_is_down_or_silent_is_no_fault(act, autojump_clock):
    loaded, delivery = linked(Pigeons(act))
    with pytest.raises(SotbusError) as raised:
        await delivery.ask("u.far", "hello", {}, 5)
    assert raised.value.outcome_unknown is (act is trio.sleep_forever)
    assert loaded.faults.statuses() == []


async def test_serve_is_located_inside_its_nursery_and_works_again_once_it_keeps_running(autojump_clock):
    async def task():
        raise KeyError("x")  # in a task

    async def serve():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(task)

    loaded, delivery = linked(transport := Pigeons(serve))
    with pytest.raises(PluginError, match="serve raised KeyError: 'x'"):
        await delivery.serve(None)
    transport.act = trio.sleep_forever
    with trio.move_on_after(1):
        await delivery.serve(None)
    assert loaded.current() == [("serve", line("in a task"))]
    loaded.now += SERVING_S
    assert loaded.current() == []


async def hang():
    await trio.sleep_forever()


async def hang_shielded():
    with trio.CancelScope(shield=True):
        await trio.sleep(1000)


@pytest.mark.parametrize("act", [hang, hang_shielded])
@pytest.mark.parametrize("method", ["deliver", "wake"])
async def test_a_call_that_hangs_ends_in_time_and_is_named(method, act, autojump_clock):
    loaded = Loaded(sotbus_delivery=Pigeons(act), sotbus_wake=Pigeons(act))
    waker = loaded.plugins.wakers(BOX)[0][1]
    with trio.fail_after(60), pytest.raises(PluginError, match=f"'odd'.*{method} timed out") as raised:
        await (loaded.delivery.deliver(FILING, 5) if method == "deliver" else waker.wake({}, 1))
    assert raised.value.outcome_unknown is (method == "deliver")
    assert loaded.current() == [(method, line("is defined"))]


async def test_a_delivery_that_had_no_time_is_no_fault(autojump_clock):
    loaded = Loaded(sotbus_delivery=Pigeons(hang))
    with pytest.raises(SotbusError, match="deliver timed out") as raised:
        await loaded.delivery.deliver(FILING, 0.01)
    assert (raised.value.outcome_unknown, loaded.faults.statuses()) == (True, [])


@pytest.mark.parametrize("result", [["up"], {"peers": {"a"}}, {"rate": float("nan")}], ids=repr)
def test_statistics_that_the_node_could_not_send_are_a_fault(result):
    transport = Pigeons()
    transport.statistics = lambda: result  # the statistics
    loaded, delivery = linked(transport)
    assert delivery.statistics()["transport"] == {}
    assert loaded.current() == [("statistics", line("the statistics"))]


def test_a_subclass_of_link_delivery_is_guarded_too():
    class Counting(LinkDelivery):
        def statistics(self):
            return self.misspelt  # overrides

    loaded = Loaded(sotbus_delivery=Counting(Pigeons()))
    assert loaded.delivery.statistics() == {}
    assert loaded.current() == [("LinkDelivery.statistics", line("overrides"))]


HOOKS = {
    "sotbus_delivery": lambda plugins: plugins.deliveries(BOX),
    "sotbus_wake": lambda plugins: plugins.wakers(BOX),
    "sotbus_scheduler": lambda plugins: plugins.schedulers(),
    "sotbus_harness": lambda plugins: plugins.harnesses(),
    "sotbus_lock_manager": lambda plugins: plugins.lock_manager(None, "0" * 32, DEFAULTS),
    "sotbus_addresses": lambda plugins: plugins.addresses("vm"),
    "sotbus_pairing": lambda plugins: plugins.link_methods(),
    "sotbus_environment": lambda plugins: plugins.variables(),
    "sotbus_settings": lambda plugins: plugins.settings_types(),
}


@pytest.mark.parametrize(
    ("hook", "result", "words"),
    [
        *((hook, "secret", "type str") for hook in HOOKS),
        ("sotbus_delivery", FakeTransport.pair("a", "b")[0], "LinkDelivery(transport)"),
        ("sotbus_delivery", LinkDelivery(FakeWaker()), "not a Transport"),
        ("sotbus_wake", FakeWaker, "not an instance"),
    ],
    ids=lambda part: part if isinstance(part, str) else "",
)
def test_a_hook_that_returns_the_wrong_kind_of_thing_is_passed_over(hook, result, words):
    loaded = Loaded(**{hook: result})
    assert not HOOKS[hook](loaded.plugins)
    assert loaded.current() == [(hook, line("the hook"))]
    assert words in loaded.log[0].error
    assert "secret" not in loaded.log[0].text


def test_a_harness_method_that_returns_the_wrong_kind_of_thing_is_a_fault():
    harness = FakeHarness()
    harness.answer = lambda _, text: {"text": text}  # the answer
    loaded = Loaded(sotbus_harness=harness)
    assert loaded.plugins.harnesses()[0][1].answer("start", "hello") == ""
    assert loaded.current() == [("answer", line("the answer"))]


@pytest.mark.parametrize(
    "call",
    [
        lambda plugins: plugins.address_problem("vm", "odd:x"),
        lambda plugins: plugins.identify("vm", "odd:x"),
        lambda plugins: plugins.link_methods()["odd"].dial("far", ""),
        lambda plugins: plugins.identity().check(),
    ],
)
def test_the_functions_in_a_plugins_values_are_guarded(call):
    def bug(*_):
        raise KeyError("x")  # in a function

    loaded = Loaded(
        sotbus_addresses=Addresses("odd", "odd:X", bug, identify=bug),
        sotbus_pairing=LinkMethod(dial=bug),
        sotbus_identity=Identity("u", "vm", "u", "odd:vm", check=bug),
    )
    with pytest.raises(PluginError, match="'odd'") as raised:
        call(loaded.plugins)
    assert line("in a function") in str(raised.value)
