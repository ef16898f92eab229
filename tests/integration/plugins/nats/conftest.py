from contextlib import ExitStack, closing

import pytest
from support.nats_cluster import Cluster
from support.nats_site import NatsSite
from support.tools import require_tool


@pytest.fixture(scope="session")
def nats_server():
    return [require_tool("nats-server", "nats-server")]


@pytest.fixture
def single(tmp_path, nats_server):
    """One server, not yet started."""
    with Cluster(tmp_path / "nats", nats_server, 1) as cluster:
        yield cluster


@pytest.fixture
def three(tmp_path, nats_server):
    """A cluster of three servers, not yet started."""
    with Cluster(tmp_path / "nats", nats_server) as cluster:
        yield cluster


@pytest.fixture
def sites(tmp_path, three, federation):
    """Makes a site on the cluster ``three``, as a part of ``federation``."""
    with ExitStack() as stack:

        def site(name, **options):
            made = stack.enter_context(closing(NatsSite(tmp_path / name, name, three, **options)))
            federation.sites.append(made)
            return made

        yield site
