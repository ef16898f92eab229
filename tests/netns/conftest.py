"""The boxes of a module, and what they take."""

from __future__ import annotations

import compileall

import pytest
from netns.ssh_boxes import Network
from support.paths import ROOT
from support.tools import require_root, require_tool

TOOLS = {"ip": "iproute2", "nft": "nftables", "nsenter": "util-linux", "unshare": "util-linux"}


@pytest.fixture(scope="session")
def namespaces() -> None:
    """Skip (or fail) where boxes cannot have networks of their own."""
    require_root("a network namespace and its cables")
    for name, package in TOOLS.items():
        require_tool(name, package)


@pytest.fixture(scope="module")
def tools(namespaces):
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    for folder in ("sotbus", "plugins"):  # the users cannot write the cache
        compileall.compile_dir(ROOT / folder, quiet=1)


@pytest.fixture
def network(tools, tmp_path):
    with Network(tmp_path) as network:
        yield network
