"""Integration tests run with extended timeouts (``support.patience``), unless they are marked ``real_timeouts``."""

from pathlib import Path

import pytest
from support import patience
from support.paths import TESTS


def pytest_configure(config):
    config.addinivalue_line("markers", "real_timeouts: a test that waits for a timeout that support.patience extends")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Unlike a fixture, this also covers the nodes that a module's fixtures start."""
    is_ours = item.path.is_relative_to(Path(__file__).parent)
    if not is_ours or item.get_closest_marker("real_timeouts") or item.get_closest_marker("faults"):
        return (yield)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(patience.VARIABLE, str(TESTS))
        patience.begin()
        try:
            return (yield)
        finally:
            patience.end()


@pytest.fixture
def linked(federation):
    """Two running nodes of one user."""
    here, there = federation.site("ann.vm"), federation.site("ann.gpu")
    federation.star(here, there)
    federation.start()
    return here, there
