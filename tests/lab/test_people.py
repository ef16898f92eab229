"""The matrix's layouts of several people (tests/layouts), on real NFS."""

import pytest
from lab.nfs_site import Site
from layouts.layouts import PEOPLE_ON_SERVER, PEOPLE_ON_WORKSTATIONS
from layouts.matrix import Matrix
from layouts.people import make_people_tests

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.xdist_group("people"), pytest.mark.timeout(3600)]

ON_SERVER = PEOPLE_ON_SERVER.without_hosts("gpu1", "laptop")
"""The boxes that use NFS. The others would more than double the time."""


@pytest.fixture(scope="class")
def matrix(request, site_tools):
    layout = request.cls.LAYOUT
    site = Site({"fs": "server"} | layout.hosts, nodes=len(layout.homes))
    with site, Matrix(layout, layout.open_shells(site), timeout_s=120) as matrix:
        yield matrix


TestServer = make_people_tests(ON_SERVER)
TestWorkstations = make_people_tests(PEOPLE_ON_WORKSTATIONS)
