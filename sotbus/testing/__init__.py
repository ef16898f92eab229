"""A private bus for the tests of programs, and contract test suites and fakes for the plugin protocols.

A suite is a class of pytest tests. Subclass it under a name that pytest collects, and define its fixtures::

    from sotbus.testing import LockManagerContract

    class TestMine(LockManagerContract):
        @pytest.fixture
        def manager(self):
            return MyLockManager()

The suites need pytest, and those for deliveries, transports and wakers need pytest-trio (the extra ``test``). The fakes
and :func:`private_bus` need neither, because names are imported on first use. See ``docs/write-a-plugin.md`` for a
tutorial. ``__all__`` is public; the modules below are private.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.testing.delivery_contract import DeliveryContract as DeliveryContract
    from sotbus.testing.delivery_contract import Mailbox as Mailbox
    from sotbus.testing.fakes import FakeDelivery as FakeDelivery
    from sotbus.testing.fakes import FakeHarness as FakeHarness
    from sotbus.testing.fakes import FakeInbound as FakeInbound
    from sotbus.testing.fakes import FakeNotifyingWaker as FakeNotifyingWaker
    from sotbus.testing.fakes import FakeTransport as FakeTransport
    from sotbus.testing.fakes import FakeWaker as FakeWaker
    from sotbus.testing.harness_contract import HarnessCall as HarnessCall
    from sotbus.testing.harness_contract import HarnessContract as HarnessContract
    from sotbus.testing.harness_contract import HarnessExamples as HarnessExamples
    from sotbus.testing.lock_manager import FakeLockManager as FakeLockManager
    from sotbus.testing.lock_manager import Hold as Hold
    from sotbus.testing.lock_manager_contract import LockManagerContract as LockManagerContract
    from sotbus.testing.private import PrivateBus as PrivateBus
    from sotbus.testing.private import private_bus as private_bus
    from sotbus.testing.scheduler import FakeScheduler as FakeScheduler
    from sotbus.testing.scheduler_contract import SchedulerContract as SchedulerContract
    from sotbus.testing.tcp_relay import TcpRelay as TcpRelay
    from sotbus.testing.transport_contract import Ends as Ends
    from sotbus.testing.transport_contract import TransportContract as TransportContract
    from sotbus.testing.waker_contract import WakerContract as WakerContract

if sys.modules.get("pytest"):
    import pytest

    for _kind in ("delivery", "harness", "lock_manager", "scheduler", "transport", "waker"):
        # A failing suite shows the values, as an author's own tests do.
        pytest.register_assert_rewrite(f"{__name__}.{_kind}_contract")

_HOMES = {
    "DeliveryContract": "sotbus.testing.delivery_contract",
    "Mailbox": "sotbus.testing.delivery_contract",
    "FakeDelivery": "sotbus.testing.fakes",
    "FakeHarness": "sotbus.testing.fakes",
    "FakeInbound": "sotbus.testing.fakes",
    "FakeNotifyingWaker": "sotbus.testing.fakes",
    "FakeTransport": "sotbus.testing.fakes",
    "FakeWaker": "sotbus.testing.fakes",
    "HarnessCall": "sotbus.testing.harness_contract",
    "HarnessContract": "sotbus.testing.harness_contract",
    "HarnessExamples": "sotbus.testing.harness_contract",
    "FakeLockManager": "sotbus.testing.lock_manager",
    "Hold": "sotbus.testing.lock_manager",
    "LockManagerContract": "sotbus.testing.lock_manager_contract",
    "PrivateBus": "sotbus.testing.private",
    "private_bus": "sotbus.testing.private",
    "FakeScheduler": "sotbus.testing.scheduler",
    "SchedulerContract": "sotbus.testing.scheduler_contract",
    "TcpRelay": "sotbus.testing.tcp_relay",
    "Ends": "sotbus.testing.transport_contract",
    "TransportContract": "sotbus.testing.transport_contract",
    "WakerContract": "sotbus.testing.waker_contract",
}
"""The module of each name. It must match the imports above, which only type checkers read."""

__all__ = sorted(_HOMES)


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)


def __dir__() -> list[str]:
    return __all__
