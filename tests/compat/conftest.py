"""Fixtures of the compatibility tests, which 'make compat' runs."""

from functools import cache

import pytest
from compat import next_release
from compat.machine import Machine
from compat.releases import RELEASES, WORKING_TREE, install_release
from compat.upgrades import TREE


def pytest_addoption(parser):
    parser.addoption("--last-release", action="store_true", help="leave out the tests of all earlier releases")


def pytest_configure(config):
    config.addinivalue_line("markers", "since(commit): the first release that has what the test checks")
    config.addinivalue_line("markers", "before(commit): the first release that no longer has the limit under test")
    config.addinivalue_line("markers", "upgrades(*versions): the versions from which the test upgrades")


def pytest_collection_modifyitems(config, items):
    def applies(item):
        if upgrades := list(item.iter_markers("upgrades")):
            return all(item.callspec.params["upgraded"] in marker.args for marker in upgrades)
        first, end = (
            RELEASES.index(*marker.args) if marker else None
            for marker in map(item.get_closest_marker, ("since", "before"))
        )
        return first is end is None or item.callspec.params["release"] in RELEASES[first:end]

    items[:] = filter(applies, items)
    if config.getoption("--last-release", default=False):
        config.hook.pytest_deselected(items=[item for item in items if is_of_earlier_release(item)])
        items[:] = [item for item in items if not is_of_earlier_release(item)]


def is_of_earlier_release(item):
    params = item.callspec.params if hasattr(item, "callspec") else {}
    return any(value in RELEASES[:-1] for value in params.values())


@pytest.fixture(scope="session")
def installed(tmp_path_factory):
    return cache(lambda commit: install_release(commit, tmp_path_factory.mktemp("release")))


@pytest.fixture(scope="session")
def upgrade_from(installed, tmp_path_factory):
    """A function that returns the old and the new version for one of ``VERSIONS``."""

    @cache
    def build(name):
        if name == TREE:
            return WORKING_TREE, next_release.build(tmp_path_factory.mktemp("next"))
        return installed(name), WORKING_TREE

    return build


@pytest.fixture(scope="module", params=RELEASES)
def release(request, installed):
    return installed(request.param)


@pytest.fixture
def machine(release, tmp_path):
    """A machine on which the release is installed."""
    with Machine(tmp_path, release) as made:
        yield made
