"""Fixtures of the compatibility tests, which 'make compat' runs."""

from functools import cache

import pytest
from compat.machine import Machine
from compat.releases import RELEASES, install_release


def pytest_configure(config):
    config.addinivalue_line("markers", "since(commit): the first release that has what the test checks")
    config.addinivalue_line("markers", "before(commit): the first release that no longer has the limit under test")
    config.addinivalue_line("markers", "upgrades(*versions): the versions from which the test upgrades")


def pytest_collection_modifyitems(items):
    def applies(item):
        if upgrades := item.get_closest_marker("upgrades"):
            return item.callspec.params["upgraded"] in upgrades.args
        first, end = (
            RELEASES.index(*marker.args) if marker else None
            for marker in map(item.get_closest_marker, ("since", "before"))
        )
        return first is end is None or item.callspec.params["release"] in RELEASES[first:end]

    items[:] = filter(applies, items)


@pytest.fixture(scope="session")
def installed(tmp_path_factory):
    return cache(lambda commit: install_release(commit, tmp_path_factory.mktemp("release")))


@pytest.fixture(scope="module", params=RELEASES)
def release(request, installed):
    return installed(request.param)


@pytest.fixture
def machine(release, tmp_path):
    """A machine on which the release is installed."""
    with Machine(tmp_path, release) as made:
        yield made
