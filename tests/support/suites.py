"""A pytest plugin that puts each test into one suite. ``make NAME`` runs a suite, with ``--suite=NAME``.

PYTEST_DONT_REWRITE, because ``tests/tiers.py`` imports this module before pytest does.
"""

import pytest

from support.paths import TESTS

FOLDERS = {
    "test": ("unit", "integration"),
    "medium": ("unit", "integration", "faults", "nights"),
    "slow": ("unit", "integration", "faults"),
    "kills": ("faults",),
    "other-faults": ("unit", "integration", "faults"),
    "lab": ("lab", "netns", "soak", "nights"),
    "lab-slow": ("lab", "netns", "faults"),
    "slurm": ("slurm",),
    "slurm-slow": ("slurm",),
    "compat": ("compat",),
    "wheel": ("packaging",),
}
"""The folders that each suite collects."""

_SUITE_BY_MARK = {"slow": "slow", "medium": "medium", "quick": "test", "promise": "test"}
"""Of several marks on one test, the first counts. A test's own mark overrides its module's."""


def pytest_addoption(parser):
    parser.addoption("--suite", choices=FOLDERS, help="run only the tests of this suite")


def pytest_configure(config):
    suite = config.getoption("suite")
    if suite and config.args_source != pytest.Config.ArgsSource.ARGS:
        config.args = [str(TESTS / folder) for folder in FOLDERS[suite]]


@pytest.hookimpl(tryfirst=True)  # before -m selects
def pytest_collection_modifyitems(config, items):
    _mark_slow_variants(items)
    suite = config.getoption("suite")
    if suite:
        others = {item for item in items if find_suite(item) != suite}
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]


def _mark_slow_variants(items):
    """Mark each case of a ``slow_variants`` test as slow, except the first."""
    seen = set()
    for item in items:
        if item.get_closest_marker("slow_variants"):
            test = (item.parent, item.originalname)
            if test in seen:
                item.add_marker(pytest.mark.slow)
            seen.add(test)


def top_folder(item):
    """Return the name of the folder in ``tests`` that has this test."""
    return item.path.parts[len(TESTS.parts)]


def find_suite(item):
    folder = top_folder(item)
    marks = {mark.name for mark in item.iter_markers()}
    if folder == "compat":
        return "compat"
    if folder == "packaging":
        return "wheel"
    if folder == "slurm":
        return "slurm-slow" if "slow" in marks else "slurm"
    if "lab" in marks:
        return "lab-slow" if "slow" in marks else "lab"
    if "faults" in marks:
        return "kills" if item.path.name.startswith("test_kill") else "other-faults"
    for node in reversed(item.listchain()):
        own_marks = {mark.name for mark in node.own_markers}
        for mark, suite in _SUITE_BY_MARK.items():
            if mark in own_marks:
                return suite
    return "test" if folder == "unit" else "medium"
