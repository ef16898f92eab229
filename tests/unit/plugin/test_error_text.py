"""Whatever a plugin raises or reports reaches the user on one line, without an escaped line break."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from sotbus.api import Addresses, BoxFacts, LinkDelivery, SotbusError, hookimpl
from sotbus.config.loader import Config
from sotbus.errors import PluginError
from sotbus.plugin.guard import GuardedLockManager
from sotbus.plugin.manager import Plugins

TEXT, JOINED = "refused:\r\n    no route\n", "refused: no route"

each_error = pytest.mark.parametrize(
    "make", [RuntimeError, ValueError, lambda text: SotbusError(text, hint=text)], ids=["bug", "value", "own"]
)


def loaded(report=pytest.fail, **hooks):
    plugins = Plugins(report)
    plugins.add("odd", type("Odd", (), {name: staticmethod(hookimpl(hook)) for name, hook in hooks.items()})())
    return plugins


def raising(error):
    def fail(*_):
        raise error

    return fail


def assert_joined(error):
    assert JOINED in str(error)
    assert f"{error}{error.hint}".isprintable()


def test_a_hook_with_an_unknown_argument():
    with pytest.raises(PluginError, match="server") as caught:
        loaded(sotbus_lock_manager=lambda server: server)
    assert str(caught.value).isprintable()


@each_error
def test_a_hook_that_raises(make):
    reported = []
    loaded(reported.append, sotbus_environment=raising(make(TEXT))).variables()
    assert_joined(*reported)


@each_error
def test_a_method_that_raises(make):
    with pytest.raises(SotbusError) as caught:
        GuardedLockManager("odd", SimpleNamespace(fence=raising(make(TEXT)))).fence(0, 0)
    assert_joined(caught.value)


@pytest.mark.parametrize("arguments", [(TEXT,), (111, TEXT)])
def test_an_oserror_of_a_lock_manager(arguments):
    with pytest.raises(OSError, match=f"{JOINED}$"):
        GuardedLockManager("odd", SimpleNamespace(fence=raising(OSError(*arguments)))).fence(0, 0)


@each_error
def test_refused_settings(make):
    kind = dataclass(type("Settings", (), {"__post_init__": raising(make(TEXT))}))
    [problem] = loaded(sotbus_settings=lambda: kind).read_settings(Config())["odd"]
    assert JOINED in str(problem)


def test_a_refused_address():
    plugins = loaded(sotbus_addresses=lambda: Addresses("odd", "odd:X", raising(ValueError(TEXT))))
    assert plugins.address_problem("vm", "odd:") == f"expected {JOINED}"


def test_the_statistics_of_a_transport():
    transport = SimpleNamespace(
        statistics=lambda: {"fault": TEXT, "peers": [{"why": TEXT}]}, reaches=bool, request=bool, serve=bool
    )
    plugins = loaded(sotbus_delivery=lambda: LinkDelivery(transport))
    [(_, delivery)] = plugins.deliveries(BoxFacts("vm", "ann", None, "/comm"))
    assert delivery.statistics()["transport"] == {"fault": JOINED, "peers": [{"why": JOINED}]}
