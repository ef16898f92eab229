"""requirements-dev.txt pins what pyproject.toml asks for. If these fail, run 'make lock UPGRADE='."""

import re

import tomli
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from support.paths import ROOT

LOCK = (ROOT / "requirements-dev.txt").read_text()
PINS = [line for line in LOCK.splitlines() if not line.startswith("#")]


def test_the_lock_has_only_exact_versions_and_no_address():
    assert "://" not in LOCK
    assert [pin for pin in PINS if not re.fullmatch(r"[\w.-]+==[\w.]+( ; .+)?", pin)] == []


def test_each_requirement_is_locked_within_its_range():
    config = tomli.loads((ROOT / "pyproject.toml").read_text())
    lines = config["build-system"]["requires"] + config["project"]["dependencies"]
    for extra in config["project"]["optional-dependencies"].values():
        lines += [line for line in extra if not line.startswith("sotbus[")]
    for requirement in map(Requirement, lines):
        versions = re.findall(rf"^{canonicalize_name(requirement.name)}==(\S+)", LOCK, re.MULTILINE)
        assert any(version in requirement.specifier for version in versions), requirement
