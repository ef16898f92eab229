"""The matrix's layouts of several people (tests/layouts), in namespaces."""

import pytest
from layouts.layouts import PEOPLE_ON_SERVER, PEOPLE_ON_WORKSTATIONS
from layouts.matrix import Matrix
from layouts.people import make_people_tests
from netns.ssh_boxes import Network

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("tools")]


@pytest.fixture(scope="class")
def matrix(request, tmp_path_factory):
    layout = request.cls.LAYOUT
    with Network(tmp_path_factory.mktemp(layout.name)) as network:
        for host, home in layout.hosts.items():
            network.box(host, home)
        with Matrix(layout, layout.open_shells(network)) as matrix:
            yield matrix


TestServer = make_people_tests(PEOPLE_ON_SERVER)
TestWorkstations = make_people_tests(PEOPLE_ON_WORKSTATIONS)
