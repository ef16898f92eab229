"""A test module imports no fixture, and the name of a shared fixture means one thing."""

import ast
import re
from collections import Counter

import pytest
from support.paths import TESTS

pytestmark = pytest.mark.medium


def is_fixture(node):
    decorators = getattr(node, "decorator_list", [])
    return any(ast.unparse(decorator).startswith("pytest.fixture") for decorator in decorators)


@pytest.fixture(scope="module")
def modules():
    paths = set(TESTS.rglob("*.py")) - set(TESTS.glob("stranger/**/*.py"))
    return {path: ast.parse(path.read_text()) for path in paths}


@pytest.fixture(scope="module")
def fixtures(modules):
    """The fixtures at the top level of each file, by name."""
    return {path: {node.name: node for node in tree.body if is_fixture(node)} for path, tree in modules.items()}


def test_only_conftest_files_and_test_modules_define_fixtures(fixtures):
    helpers = [path for path in fixtures if not path.name.startswith(("test_", "conftest."))]
    assert {path: list(fixtures[path]) for path in helpers if fixtures[path]} == {}


def imported_names(tree):
    """Yield each name that the module imports, with the file in ``tests`` that it would come from."""
    for node in tree.body:
        if isinstance(node, ast.ImportFrom) and node.module:
            path = TESTS.joinpath(*node.module.split(".")).with_suffix(".py")
            yield from ((path, alias.name) for alias in node.names)


def test_no_test_module_imports_a_fixture(modules, fixtures):
    imported = [
        (path, name)
        for path, tree in modules.items()
        for source, name in imported_names(tree)
        if path.name.startswith("test_") and name in fixtures.get(source, {})
    ]
    assert imported == [], "move the fixture to a conftest.py"


def test_no_two_conftest_files_define_the_same_name(fixtures):
    counts = Counter(name for path in fixtures if path.name == "conftest.py" for name in fixtures[path])
    assert [name for name, count in counts.items() if count > 1] == []


def value_type(fixture):
    """Return the annotated type of the fixture's value, or None."""
    return fixture.returns and re.sub(r"^(?:Async)?Iterator\[(.*)\]$", r"\1", ast.unparse(fixture.returns))


def is_variant(own, shared):
    extends_it = shared.name in [argument.arg for argument in own.args.args]
    return extends_it or (value_type(own) is not None and value_type(own) == value_type(shared))


def test_a_module_overrides_a_shared_fixture_only_with_a_variant_of_it(fixtures):
    clashes = [
        (path, name)
        for path in fixtures
        for folder in path.parents
        for name, shared in fixtures.get(folder / "conftest.py", {}).items()
        if path.name != "conftest.py" and name in fixtures[path] and not is_variant(fixtures[path][name], shared)
    ]
    assert clashes == [], "rename the fixture, or annotate it with the type of the shared one"


def test_each_fixture_for_all_tests_has_a_summary(fixtures):
    """``pytest --fixtures`` shows it."""
    assert [name for name, node in fixtures[TESTS / "conftest.py"].items() if not ast.get_docstring(node)] == []
