"""One layout of the matrix (tests/layouts) on real NFS, where each client caches attributes and missing names."""

import pytest
from lab.nfs_site import Site
from layouts.layouts import SETUP, Layout
from layouts.matrix import Matrix, cells

pytestmark = pytest.mark.lab

LAYOUT = Layout(
    "pool",
    {"fs": "server", "ws1": "nfs4", "old": "nfs3"},
    hub="fs",
    steps=(
        ("ws1", "mkdir -p ~/.config/sotbus && ! sotbus recipients"),  # it now caches that there is no pool
        ("fs", f"{SETUP} --pool 'fs,ws*,old'"),
        ("ws1", SETUP),
        ("old", SETUP),
    ),
    pool=("fs", "ws1", "old"),
)

KINDS = ("ask-handle", "ask-address", "wake-handle")
"""The kinds of mail that fit into the lab's time. All of them run in namespaces."""


@pytest.fixture(scope="module")
def matrix(site_tools):
    with Site(LAYOUT.homes, options="hard,actimeo=600") as site:
        shells = {name: site.shell(name) for name in LAYOUT.homes}
        with Matrix(LAYOUT, shells, timeout_s=120) as matrix:
            yield matrix


@pytest.mark.parametrize("cell", [cell for cell in cells(LAYOUT) if cell.mail.name in KINDS], ids=str)
def test_mail(matrix, cell):
    matrix.check(cell)
