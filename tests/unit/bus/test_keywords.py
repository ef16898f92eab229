"""The options of a send are ordinary keyword parameters of each Python method that has them."""

import inspect
import pydoc

import pytest

import sotbus
from sotbus import aio, sync

DEFAULTS = {"id": None, "key": None, "expires_s": None, "quiet": False, "expect_s": None, "hold": True}

OPTIONS = {
    "send": ["id", "key", "expires_s", "quiet", "expect_s", "hold"],
    "ask": ["id", "key", "expires_s", "hold"],
    "reply": ["expect_s", "hold"],
    "publish": ["key", "expires_s", "quiet", "expect_s", "hold"],
    "gather": ["key", "expires_s", "hold"],
}

METHODS = [(getattr(bus, verb), OPTIONS[verb]) for bus in (sotbus.Bus, sync.Bus, aio.Bus) for verb in OPTIONS]
METHODS += [(message.reply, OPTIONS["reply"]) for message in (sotbus.Message, sync.Message)]
METHODS += [(sotbus.send, ["key", "quiet", "hold"])]


@pytest.mark.parametrize(("method", "names"), METHODS)
def test_the_signature_and_the_help_name_each_option(method, names):
    parameters = inspect.signature(method).parameters
    assert [name for name in parameters if name in DEFAULTS] == names
    page = pydoc.render_doc(method)
    assert "**options" not in page
    for name in names:
        assert (parameters[name].kind, parameters[name].default) == (inspect.Parameter.KEYWORD_ONLY, DEFAULTS[name])
        assert page.count(f":param {name}: ") == 1


@pytest.mark.usefixtures("here")
def test_an_unknown_keyword_or_another_methods_option_sends_nothing():
    with sync.open_bus("a") as bus:
        with pytest.raises(TypeError, match=r"Bus\.send\(\) got an unexpected keyword argument 'child'"):
            bus.send("@a", "x", child="c")
        with pytest.raises(TypeError, match="unexpected keyword argument 'quiet'"):
            bus.ask("@a", "x", quiet=True)
        with pytest.raises(TypeError, match="unexpected keyword argument 'options'"):
            sotbus.send("@a", "x", options={})
        assert list(bus.messages(0)) == []
