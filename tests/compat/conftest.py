"""Fixtures of the compatibility tests, which 'make compat' runs."""

from functools import cache

import pytest
from compat.machine import Machine
from compat.releases import RELEASES, install_release


def pytest_addoption(parser):
    parser.addoption("--last-release", action="store_true", help="leave out the tests of all earlier releases")


def pytest_configure(config):
    config.addinivalue_line("markers", "since(commit, last=): the first and last release with what the test checks")


def pytest_collection_modifyitems(config, items):
    items[:] = filter(applies_to_its_release, items)
    if config.getoption("--last-release", default=False):
        config.hook.pytest_deselected(items=[item for item in items if is_of_earlier_release(item)])
        items[:] = [item for item in items if not is_of_earlier_release(item)]


def applies_to_its_release(item):
    since = item.get_closest_marker("since")
    if since is None:
        return True
    first = RELEASES.index(*since.args)
    last = RELEASES.index(since.kwargs.get("last", RELEASES[-1]))
    return item.callspec.params["release"] in RELEASES[first : last + 1]


def is_of_earlier_release(item):
    params = item.callspec.params if hasattr(item, "callspec") else {}
    return any(value in RELEASES[:-1] for value in params.values())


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
