"""Programs and plugins written for a release: public names, signatures, and the release's third-party plugin."""

import json
import shutil

import griffe
import pytest
from compat.releases import ROOT
from installed import install, run

PUBLIC = ["sotbus", "sotbus.api", "sotbus.comm", "sotbus.testing"]

EXPORTS = (
    "import importlib, json, sys; print(json.dumps({m: importlib.import_module(m).__all__ for m in sys.argv[1:]}))"
)


def public_api(packages):
    """A module of aliases, one for each public name. The ``__all__`` lists are computed, so griffe cannot read them."""
    done = run(packages, "-c", EXPORTS, *PUBLIC, cwd=packages)
    assert done.returncode == 0, done.stderr
    modules = griffe.load("sotbus", search_paths=[packages], try_relative_path=False).modules_collection
    paths = {f"{module}.{name}" for module, names in json.loads(done.stdout).items() for name in names}
    api = griffe.Module("public", modules_collection=modules)
    for path in sorted(paths - {*PUBLIC, "sotbus.__version__"}):
        alias = griffe.Alias(path.replace(".", ":"), modules[path])
        alias.public = True
        api.set_member(alias.name, alias)
    return api


def breakages(old, new):
    """Changed attribute values are left out: griffe compares their source text, also of assignments in methods."""
    found = griffe.find_breaking_changes(old, new)
    ignored = griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE
    return sorted(f"{one.obj.path}: {one.kind.value}" for one in found if one.kind is not ignored)


@pytest.fixture(scope="module")
def released_api(release):
    return public_api(release.packages)


def test_public_names_and_signatures(released_api):
    assert breakages(released_api, public_api(ROOT)) == []


def test_the_check_reports_a_removed_name_a_removed_method_and_a_new_required_parameter(released_api, tmp_path):
    package = shutil.copytree(ROOT / "sotbus", tmp_path / "sotbus", ignore=shutil.ignore_patterns("__pycache__"))
    with (package / "__init__.py").open("a") as file:
        file.write("__all__.remove('Message')\n")
    bus = package / "bus" / "bus.py"
    bus.write_text(bus.read_text().replace("def messages(", "def mail(").replace("def open_bus(", "def open_bus(new, "))
    assert set(breakages(released_api, public_api(tmp_path))) >= {
        "public.sotbus:Message: Public object was removed",
        "sotbus.bus.bus.Bus.messages: Public object was removed",
        "sotbus.bus.bus.open_bus: Parameter was added as required",
    }


def test_the_third_party_plugin_loads_in_a_node_and_passes_its_own_tests(release, machine, tmp_path):
    source, target = release.source / "tests" / "stranger", tmp_path / "plugin"
    install(source, target)
    machine.environ["PYTHONPATH"] = str(target)
    machine.config.write_text('plugins = ["filesystem", "stranger"]\n')
    machine.upgrade("new node")
    done = run(target, "-m", "pytest", "-q", cwd=source)
    assert done.returncode == 0, done.stdout
