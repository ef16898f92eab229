"""A pytest plugin that skips, on a Mac, the tests of ``make test`` that ``linux_only.txt`` lists."""

from pathlib import Path

import pytest

from sotbus.machine import system


def listed():
    """Return the IDs of the listed files and tests."""
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    return {f"tests/{line}" for line in lines if not line.startswith("#")}


def pytest_collection_modifyitems(config, items):
    if system.NAME == "linux" or config.getoption("suite") != "test":
        return
    names = listed()
    for item in items:
        test = item.nodeid.partition("[")[0]
        file = test.partition("::")[0]
        if test in names or file in names:
            item.add_marker(pytest.mark.skip(reason="needs Linux"))
