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
from typing import TYPE_CHECKING

from sotbus.package import export_lazily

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

__all__, __getattr__, __dir__ = export_lazily(__name__)
