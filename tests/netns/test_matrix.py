"""Every kind of mail between every two boxes of each layout (tests/layouts), in namespaces."""

import json

import pytest
from layouts.layouts import LAYOUTS
from layouts.matrix import Matrix, cells
from netns.ssh_boxes import Network

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("tools")]


def make_tests(layout):
    """Make a class, so that the layout is set up once. pytest would interleave the cases of a single test."""

    class Tests:
        @pytest.fixture(scope="class")
        @classmethod
        def matrix(cls, tmp_path_factory):
            with Network(tmp_path_factory.mktemp(layout.name)) as network:
                shells = {name: network.shell(name, home=home) for name, home in layout.homes.items()}
                shells |= {name: network.shell(name) for name in layout.sot_comm}
                with Matrix(layout, shells) as matrix:
                    yield matrix

        def test_doctor_lists_every_box_and_finds_nothing(self, matrix):
            tables = [json.loads(box.terminal.run("doctor", "--all", "--json")) for box in matrix.boxes.values()]
            assert tables == [tables[0]] * len(tables)
            assert {row["node"]: (row["status"], row["role"] == "hub", row["replies"]) for row in tables[0]} == {
                f"ann.{name}": ("ok", name == layout.hub, True) for name in layout.homes
            }
            for box in matrix.boxes.values():
                checks = json.loads(box.terminal.run("doctor", "--json", status=None))
                assert [check for check in checks if check["remedy"]] == [], box.name

        def test_each_command_that_top_prints_works(self, matrix):
            matrix.check_needs()

        def test_an_ended_agent_is_dismissed_from_another_box(self, matrix):
            matrix.check_dismissal()

        @pytest.mark.never_rerun
        @pytest.mark.parametrize("cell", cells(layout), ids=str)
        def test_mail(self, matrix, cell):
            matrix.check(cell)

    return Tests


globals().update({f"Test_{layout.name}": make_tests(layout) for layout in LAYOUTS})
