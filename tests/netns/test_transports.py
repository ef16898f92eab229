"""The matrix's rows of held mail, over NATS and over a third-party transport that words its errors at random."""

import pytest
from layouts.matrix import Matrix, cells
from layouts.transports import BABEL, NATS
from netns.ssh_boxes import Network
from support.tools import require_tool

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("tools")]


def make_tests(layout, *tools):
    class Tests:
        @pytest.fixture(scope="class")
        @classmethod
        def matrix(cls, tmp_path_factory):
            for tool in tools:
                require_tool(tool, tool)
            with Network(tmp_path_factory.mktemp(layout.name)) as network:
                for host in layout.hosts:
                    network.box(host)
                with Matrix(layout, layout.open_shells(network)) as matrix:
                    yield matrix

        @pytest.mark.never_rerun
        @pytest.mark.parametrize("cell", [cell for cell in cells(layout) if cell.mail.name == "held"], ids=str)
        def test_mail(self, matrix, cell):
            matrix.check(cell)

    return Tests


TestNats = make_tests(NATS, "openssl", "nats-server")
TestBabel = make_tests(BABEL)
