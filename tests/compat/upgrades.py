"""The versions from which the tests upgrade a running machine."""

import pytest
from compat.releases import RELEASES

TREE = "working tree"
VERSIONS = [*RELEASES, TREE]


def since(commit):
    """Run a test for the upgrades from this release and from all later ones."""
    return pytest.mark.upgrades(*VERSIONS[VERSIONS.index(commit) :])
