"""Fixtures of the compatibility tests, which 'make compat' runs."""

import pytest
from compat.machine import Machine
from compat.releases import RELEASES, install_release


@pytest.fixture(scope="session", params=RELEASES)
def release(request, tmp_path_factory):
    return install_release(request.param, tmp_path_factory.mktemp("release"))


@pytest.fixture
def machine(release, tmp_path):
    """A machine on which the release is installed."""
    with Machine(tmp_path, release) as made:
        yield made
