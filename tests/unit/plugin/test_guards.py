"""A plugin's object that raises: the error names the plugin, or the answer is no and the error is reported; what the
contract itself allows, and cancellation, passes through as it is."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, NoReturn

import pytest
import trio
import trio.testing

from sotbus.api import (
    BoxFacts,
    Delivery,
    Destination,
    Filing,
    FilingFailed,
    Harness,
    LockManager,
    LockTimeoutError,
    NotSentError,
    Peer,
    Receipt,
    Screen,
    Transport,
    WakeOutcome,
    Waker,
    hookimpl,
)
from sotbus.errors import BadRequest, ConfigError, PluginError, SotbusError
from sotbus.plugin.guard import GuardedLockManager
from sotbus.plugin.guards import GuardedDelivery, GuardedTransport, GuardedWaker
from sotbus.plugin.harness_guard import GuardedHarness
from sotbus.plugin.manager import Plugins
from sotbus.wire.wording import READ_MAIL

WHO = "plugin 'spool' (spool-dist 1.0)"
FILING = Filing("a", "b", "r", "hello")
THERE = Destination("u.vm", "b")
SCREEN = Screen(["> "], 0, 2, 80)
BOX = BoxFacts("vm", "u", None, "/comm")


class NoInbound:
    """An inbound that nothing may be handed to."""

    async def answer(self, peer: str, request: bytes) -> bytes:
        raise AssertionError

    def up(self, peer: str) -> None:
        raise AssertionError

    def down(self, peer: str) -> None:
        raise AssertionError


class Raising:
    """An object of every contract, whose every attribute and method raises."""

    def __init__(self, error: BaseException) -> None:
        self._error = error

    def __getattr__(self, name: str) -> NoReturn:
        raise self._error


AT = f" (at {__file__}:{Raising.__getattr__.__code__.co_firstlineno + 1})"


class Answering:
    """An object of every contract, whose methods return what a test gives."""

    def __init__(self, answer: object) -> None:
        self.answer = answer

    async def deliver(self, filing: Filing, deadline_s: float) -> Any:
        return self.answer

    async def request(self, node: str, request: bytes, deadline_s: float) -> Any:
        return self.answer

    async def wake(self, recipient: Mapping[str, str], unread: int) -> Any:
        return self.answer

    def prepare(self, box: BoxFacts) -> Any:
        return self.answer

    def reaches(self, destination: object) -> bool:
        return True


def hold(manager: LockManager) -> None:
    with manager.hold("/comm/inbox/b.lock", True, 0):
        raise AssertionError("the lock was not to be had")


async def use(method: Callable[..., Any], *arguments: object) -> object:
    return await method(*arguments)


def guarded(contract: type, inner: Any, reported: list[SotbusError]) -> Any:
    """The guard of a contract around an object."""
    if contract is LockManager:
        return GuardedLockManager(WHO, inner)
    makers: dict[type, Any] = {
        Delivery: GuardedDelivery,
        Transport: GuardedTransport,
        Waker: GuardedWaker,
        Harness: GuardedHarness,
    }
    return makers[contract](WHO, inner, reported.append)


NAMED: dict[tuple[type, str], Callable[[Any], Any]] = {
    (LockManager, "identity"): lambda it: it.identity,
    (LockManager, "proves_fresh_read"): lambda it: it.proves_fresh_read,
    (LockManager, "fences_data"): lambda it: it.fences_data,
    (LockManager, "hold"): hold,
    (LockManager, "fence"): lambda it: it.fence(0, 0.0),
    (Delivery, "deliver"): lambda it: trio.run(use, it.deliver, FILING, 1),
    (Delivery, "serve"): lambda it: trio.run(use, it.serve, NoInbound()),
    (Transport, "request"): lambda it: trio.run(use, it.request, "u.vm", b"q", 1),
    (Transport, "serve"): lambda it: trio.run(use, it.serve, NoInbound()),
    (Transport, "prepare"): lambda it: it.prepare(BOX),
    (Waker, "wake"): lambda it: trio.run(use, it.wake, {"handle": "b"}, 1),
}
"""What has to be done or has failed: the caller is given the error."""

ANSWERED: dict[tuple[type, str], tuple[Callable[[Any], Any], object]] = {
    (Delivery, "reaches"): (lambda it: it.reaches(THERE), False),
    (Transport, "reaches"): (lambda it: it.reaches("u.vm"), False),
    (Waker, "facts"): (lambda it: it.facts({}), {}),
    (Harness, "name"): (lambda it: it.name, ""),
    (Harness, "parkable"): (lambda it: it.parkable, False),
    (Harness, "one_process_each"): (lambda it: it.one_process_each, False),
    (Harness, "events"): (lambda it: it.events, {}),
    (Harness, "words"): (lambda it: it.words, ""),
    (Harness, "conversation"): (lambda it: it.conversation({}, {}), None),
    (Harness, "sessions"): (lambda it: it.sessions({}), []),
    (Harness, "answer"): (lambda it: it.answer("start", "hello"), ""),
    (Harness, "runs_in"): (lambda it: it.runs_in(["claude"]), False),
    (Harness, "prompt"): (lambda it: it.prompt(SCREEN), None),
    (Harness, "is_free_prompt"): (lambda it: it.is_free_prompt(SCREEN), False),
}
"""Questions that must not fail: the answer when the plugin has none."""


def test_every_member_of_every_contract_is_guarded_here() -> None:
    contracts = (LockManager, Delivery, Transport, Waker, Harness)
    members = {(one, name) for one in contracts for name in vars(one) if not name.startswith("_")}
    assert members == set(NAMED) | set(ANSWERED)


@pytest.mark.parametrize(("contract", "member"), NAMED, ids=lambda part: getattr(part, "__name__", part))
def test_an_exception_becomes_an_error_that_names_the_plugin(contract: type, member: str) -> None:
    cause = RuntimeError("boom")
    with pytest.raises(PluginError) as raised:
        NAMED[contract, member](guarded(contract, Raising(cause), []))
    acts = member in ("deliver", "request")  # it may have sent or filed before it raised
    assert str(raised.value) == f"{WHO}: {member} raised RuntimeError: boom{AT}" + "; the outcome is unknown" * acts
    assert raised.value.outcome_unknown is acts
    assert raised.value.__cause__ is cause


@pytest.mark.parametrize(("contract", "member"), ANSWERED, ids=lambda part: getattr(part, "__name__", part))
def test_a_query_that_raises_is_reported_and_returns_a_default(contract: type, member: str) -> None:
    ask, no = ANSWERED[contract, member]
    reported: list[SotbusError] = []
    for cause in (RuntimeError("boom"), BadRequest("no key", hint="make one")):
        assert ask(guarded(contract, Raising(cause), reported)) == no
    assert [(str(error), error.hint) for error in reported] == [
        (f"{WHO}: {member} raised RuntimeError: boom{AT}", ""),
        (f"{WHO}: {member} raised BadRequest: no key{AT}", "make one"),
    ]


@pytest.mark.parametrize(("contract", "member"), NAMED, ids=lambda part: getattr(part, "__name__", part))
@pytest.mark.parametrize(
    "error",
    [NotSentError("no peer"), FilingFailed("half", hint="retry", outcome_unknown=True)],
    ids=lambda error: type(error).__name__,
)
def test_our_own_errors_pass_through_unchanged(contract: type, member: str, error: Exception) -> None:
    with pytest.raises(type(error)) as raised:
        NAMED[contract, member](guarded(contract, Raising(error), []))
    assert raised.value is error


@pytest.mark.parametrize("error", [LockTimeoutError(), OSError(5, "EIO"), FileNotFoundError(2, "gone")], ids=repr)
def test_the_documented_errors_of_hold_pass_through_unchanged(error: Exception) -> None:
    with pytest.raises(type(error)) as raised:
        hold(guarded(LockManager, Raising(error), []))
    assert raised.value is error


@pytest.mark.parametrize(("contract", "member"), [*NAMED, *ANSWERED], ids=lambda part: getattr(part, "__name__", part))
def test_an_interrupt_propagates_to_the_caller(contract: type, member: str) -> None:
    reported: list[SotbusError] = []
    asked = NAMED.get((contract, member)) or ANSWERED[contract, member][0]
    with pytest.raises(KeyboardInterrupt):
        asked(guarded(contract, Raising(KeyboardInterrupt()), reported))
    assert reported == []


def test_a_transport_without_prepare_cancels_a_reload_that_would_leave_a_replaced_key_in_use() -> None:
    bob = Peer("bob", "desk", "old key")
    transport = GuardedTransport("plugin 'x'", SimpleNamespace(), print, [bob])
    for peers in ((), (replace(bob, allow=()),), (bob, Peer("cy", "lab", "key"))):
        assert transport.prepare(replace(BOX, peers=peers))() is None
    with pytest.raises(ConfigError, match=r"bob\.desk"):
        transport.prepare(replace(BOX, peers=(replace(bob, public_key="new key"),)))


def test_a_prepare_that_returns_nothing_to_call_is_an_error_before_anything_is_changed() -> None:
    with pytest.raises(PluginError, match="prepare returned an object of type int, not a function"):
        guarded(Transport, Answering(5), []).prepare(BOX)


@pytest.mark.parametrize("inherits", [False, True])
def test_optional_members_have_defaults(inherits):
    class Pigeons(Transport if inherits else object):
        reaches = request = serve = print

    class Tide(Harness if inherits else object):
        name, parkable = "tide", False

        def runs_in(self, argv):
            return True

        def is_free_prompt(self, screen):
            return True

    assert [isinstance(one, Transport) for one in (Pigeons(), Tide())] == [True, False]
    assert [isinstance(one, Harness) for one in (Pigeons(), Tide())] == [False, True]
    reported = []
    assert guarded(Transport, Pigeons(), reported).prepare(BOX)() is None
    tide = guarded(Harness, Tide(), reported)
    assert (tide.one_process_each, tide.events, tide.words, tide.sessions({})) == (True, {}, READ_MAIL, [])
    assert (tide.conversation({}, {}), tide.answer("start", "hello")) == (None, "")
    assert (tide.prompt(SCREEN), tide.is_free_prompt(SCREEN)) == (None, True)
    assert reported == []


def test_a_bug_in_an_optional_property_is_not_mistaken_for_its_absence():
    class Tide:
        events = property(lambda self: self.misspelt)

    reported = []
    assert guarded(Harness, Tide(), reported).events == {}
    assert "misspelt" in str(*reported)


# ---- cancellation


class Waiting:
    """An object whose every method waits for ever, and counts how often it was cancelled."""

    def __init__(self) -> None:
        self.cancelled = 0

    async def _wait(self, *_: object) -> NoReturn:
        try:
            await trio.sleep_forever()
        except trio.Cancelled:
            self.cancelled += 1
            raise

    deliver = request = serve = wake = _wait


@pytest.mark.parametrize(
    ("contract", "member", "arguments"),
    [
        (Delivery, "deliver", (FILING, 9)),
        (Delivery, "serve", (NoInbound(),)),
        (Transport, "request", ("u.vm", b"q", 9)),
        (Transport, "serve", (NoInbound(),)),
        (Waker, "wake", ({}, 1)),
    ],
    ids=["deliver", "serve", "request", "serve-transport", "wake"],
)
async def test_cancellation_reaches_the_plugin_and_passes_through(
    contract: type, member: str, arguments: tuple[object, ...], autojump_clock: trio.testing.MockClock
) -> None:
    inner = Waiting()
    reported: list[SotbusError] = []
    with trio.move_on_after(5) as scope:
        await getattr(guarded(contract, inner, reported), member)(*arguments)
    assert scope.cancelled_caught
    assert (inner.cancelled, reported) == (1, [])


# ---- answers of the wrong kind


@pytest.mark.parametrize("answer", [None, True, "delivered"], ids=repr)
@pytest.mark.parametrize(
    ("contract", "member"), [(Delivery, "deliver"), (Transport, "request"), (Waker, "wake")], ids=lambda part: str(part)
)
def test_a_result_of_the_wrong_kind_is_an_error_that_names_the_plugin(
    contract: type, member: str, answer: object
) -> None:
    with pytest.raises(PluginError) as raised:
        NAMED[contract, member](guarded(contract, Answering(answer), []))
    assert str(raised.value).startswith(f"{WHO}: {member} ")
    assert raised.value.outcome_unknown is (contract is not Waker)


async def test_a_valid_result_passes_through() -> None:
    receipt = Receipt("delivered", "/comm/inbox/b.jsonl")
    assert await guarded(Delivery, Answering(receipt), []).deliver(FILING, 1) is receipt
    assert await guarded(Transport, Answering(b"answer"), []).request("u.vm", b"q", 1) == b"answer"
    assert await guarded(Waker, Answering(WakeOutcome.HELD), []).wake({}, 1) is WakeOutcome.HELD


# ---- holding


class Locks:
    """A lock manager that notes what becomes of its lock, and may raise when it is given back."""

    identity = "stranger"
    proves_fresh_read = True
    fences_data = True

    def __init__(self, at_end: Exception | None = None) -> None:
        self.at_end = at_end
        self.log: list[object] = []

    def hold(self, path: str, exclusive: bool, bound_s: float) -> AbstractContextManager[object]:
        self.log.append((path, exclusive, bound_s))
        return self._held()

    def fence(self, fd: int, bound_s: float) -> bool:
        self.log.append((fd, bound_s))
        return True

    @contextmanager
    def _held(self) -> Iterator[str]:
        self.log.append("taken")
        try:
            yield "lock"
        finally:
            self.log.append("given back")
            if self.at_end:
                raise self.at_end


def test_a_hold_acquires_and_releases_the_plugins_lock() -> None:
    locks = Locks()
    with guarded(LockManager, locks, []).hold("/x.lock", False, 2.5) as held:
        assert held == "lock"
        assert locks.log == [("/x.lock", False, 2.5), "taken"]
    assert locks.log[2:] == ["given back"]


@pytest.mark.parametrize("error", [RuntimeError("ours"), OSError(28, "full"), KeyboardInterrupt()], ids=repr)
def test_an_error_under_the_lock_releases_it_and_is_not_blamed_on_the_plugin(error: BaseException) -> None:
    locks = Locks()
    with pytest.raises(type(error)) as raised, guarded(LockManager, locks, []).hold("/x.lock", True, 0):
        raise error
    assert raised.value is error
    assert locks.log[-1] == "given back"


def test_an_error_on_release_names_the_plugin() -> None:
    with (
        pytest.raises(PluginError) as raised,
        guarded(LockManager, Locks(RuntimeError("boom")), []).hold("/x.lock", True, 0),
    ):
        pass
    assert str(raised.value).startswith(f"{WHO}: releasing hold raised RuntimeError: boom (at {__file__}:")


# ---- the others go on


class Offering:
    """A plugin that offers one delivery."""

    def __init__(self, delivery: object) -> None:
        self.delivery = delivery

    @hookimpl
    def sotbus_delivery(self, box: BoxFacts) -> object:
        return self.delivery


async def test_beside_a_broken_delivery_the_others_deliver_in_the_configs_order() -> None:
    reported: list[SotbusError] = []
    plugins = Plugins(reported.append)
    sound = Answering(Receipt("delivered", "/x"))
    for name, delivery in (("first", sound), ("broken", Raising(RuntimeError("boom"))), ("last", sound)):
        plugins.add(name, Offering(delivery), f"{name}-dist 1.0")
    deliveries = plugins.deliveries(BOX)
    assert [name for name, _ in deliveries] == ["first", "broken", "last"]
    reaching = [(name, one) for name, one in deliveries if one.reaches(THERE)]
    assert [name for name, _ in reaching] == ["first", "last"]
    assert [str(error) for error in reported] == [
        f"plugin 'broken' (broken-dist 1.0): reaches raised RuntimeError: boom{AT}",
    ]
    for _, one in reaching:
        assert (await one.deliver(FILING, 1)).where == "/x"
    with pytest.raises(PluginError, match=r"plugin 'broken' \(broken-dist 1\.0\): deliver raised RuntimeError: boom"):
        await deliveries[1][1].deliver(FILING, 1)
