"""One list of public names for each package that others import, and one definition of what is named alike."""

from __future__ import annotations

import ast
import re
from importlib import import_module
from pathlib import Path

import pytest

import sotbus
import sotbus.comm

PACKAGE = Path(sotbus.__file__).parent
LAZY = ("sotbus", "sotbus.api", "sotbus.testing")
ONCE = ("FlockManager", "GUEST", "HUB", "LINKED", "LockManager", "PEER", "Peer", "Sent")


def for_type_checkers(source: str) -> set[str]:
    """The names that a module imports or declares under ``TYPE_CHECKING`` for whoever imports it."""
    imported = re.findall(r"^    from \S+ import (\w+) as \1$", source, re.MULTILINE)
    return {*imported, *re.findall(r"^    (?:def )?(LOCAL_FILE_SYSTEMS|recovers_lost_locks)\b", source, re.MULTILINE)}


@pytest.mark.parametrize("package", LAZY)
def test_a_public_package_exports_exactly_its_listed_names(package: str) -> None:
    module = import_module(package)
    assert module.__file__ is not None
    assert for_type_checkers(Path(module.__file__).read_text()) | {"__version__"} == {*module.__all__, "__version__"}
    assert dir(module) == module.__all__ == sorted(set(module.__all__))
    for name in module.__all__:
        assert getattr(module, name) is not None
    with pytest.raises(AttributeError, match=f"module '{package}' has no attribute 'Other'"):
        module.Other  # noqa: B018


@pytest.mark.parametrize("package", LAZY)
def test_a_lazy_name_is_the_object_that_type_checkers_see(package: str) -> None:
    module = import_module(package)
    assert module.__file__ is not None
    for home, name in re.findall(
        r"^    from (\S+) import (\w+) as \2$", Path(module.__file__).read_text(), re.MULTILINE
    ):
        assert getattr(module, name) is getattr(import_module(home), name), name


def test_comm_lists_all_that_it_imports() -> None:
    assert [name for name in dir(sotbus.comm) if not name.startswith("_")] == sotbus.comm.__all__


@pytest.mark.medium
def test_shared_names_are_defined_only_once() -> None:
    found = []
    for path in PACKAGE.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ClassDef):
                found.append(node.name)
            elif isinstance(node, ast.Assign):
                found += [one.id for target in node.targets for one in ast.walk(target) if isinstance(one, ast.Name)]
    assert sorted(name for name in found if name in ONCE) == sorted(ONCE)
