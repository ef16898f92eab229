"""Programs written for a release: public names, signatures and the documented example."""

import json
import re
import shutil
from importlib import metadata

import griffe
import pytest
from compat import surface
from compat.machine import Machine, Session
from compat.releases import FIRST, ROOT, WORKING_TREE
from packaging.version import Version
from support.installed import run

import sotbus

PUBLIC = [
    "sotbus",
    "sotbus.api",
    "sotbus.bus",
    "sotbus.comm",
    "sotbus.testing",
    "sotbus.node.frames",
    "sotbus.wire.frames",
    "sotbus.wire.lean_json",
]
"""The modules that have had an ``__all__``."""

OFFERED = [
    "errors", "Agent", "Bus", "Message", "Receipt", "SotbusError", "open_bus", "comm.box.Box", "comm.client.Client",
    "comm.folder.Folder", "comm.identity.fresh_read_doubt", "comm.inbox.Inbox", "comm.membership.join",
    "comm.membership.leave", "comm.reading.advance", "comm.reading.look_at", "comm.registry_lock.RegistryLock",
    "comm.sending.Outbox", "comm.settings.Settings", "comm.lock.identity.fresh_read_doubt",
    "comm.lock.registry_lock.RegistryLock", "comm.topology.Topology", "machine.box.Box",
]  # fmt: skip
"""What a release's docs or demo offered without an ``__all__``."""

PRIVATE = ("__repr__", "__slots__", ".Bus.__init__", ".Mail.__init__")
"""Only ``open_bus`` and ``Bus.messages`` can construct these two classes."""

EXPORTS = """\
import json, pkgutil, sys
def find(path):
    try:
        return pkgutil.resolve_name(path)
    except AttributeError:
        return None
modules, paths = json.loads(sys.argv[1])
paths += [f"{module}.{name}" for module in modules for name in find(f"{module}.__all__") or []]
print(json.dumps([path for path in paths if find(path) is not None]))
"""


class Renames(griffe.Extension):
    """Read ``old_name = new_name`` as the class or function that it names."""

    def on_attribute_instance(self, *, attr, **_):
        target = attr.parent.members.get(str(attr.value))
        if target is not None and not target.is_alias and (target.is_class or target.is_function):
            attr.parent.members[attr.name] = griffe.Alias(attr.name, target, parent=attr.parent)


def public_api(packages):
    """A module of aliases, one for each public name that can be imported. griffe cannot read a computed ``__all__``."""
    done = run(packages, "-c", EXPORTS, json.dumps([PUBLIC, [f"sotbus.{name}" for name in OFFERED]]), cwd=packages)
    assert done.returncode == 0, done.stderr
    modules = griffe.load(
        "sotbus", search_paths=[packages], try_relative_path=False, extensions=griffe.load_extensions(Renames)
    ).modules_collection
    api = griffe.Module("public", modules_collection=modules)

    def add(name, found):
        # griffe skips an object that has become an import or an inherited member, so give it each definition first.
        while found.is_alias:
            found = modules[found.target_path] if found.target_path.startswith("sotbus.") else griffe.Attribute(name)
        for inner in found.all_members.values():
            if inner.is_public and (inner.is_function or inner.is_class) and not inner.path.endswith(PRIVATE):
                add(f"{name}:{inner.name}", inner)
        api.set_member(name, griffe.Alias(name, found))
        api[name].public = True

    for path in sorted({*json.loads(done.stdout)} - {*PUBLIC, "sotbus.__version__"}):
        add(path.replace(".", ":"), modules[path])
    return api


def breakages(old, new):
    """Changed attribute values are left out: griffe compares their source text, also of assignments in methods."""
    found = griffe.find_breaking_changes(old, new)
    ignored = griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE
    public = {alias.target_path for alias in old.members.values()}

    def is_private_base(breakage):
        """The members of such a base are compared as those of the class that inherits them."""
        bases = breakage.old_value if breakage.kind is griffe.BreakageKind.CLASS_REMOVED_BASE else ()
        paths = [base.canonical_path for base in bases]
        return paths and all(path.startswith("sotbus.") and path not in public for path in paths)

    return sorted(
        f"{one.obj.path}: {one.kind.value}"
        for one in found
        if one.kind is not ignored and not one.obj.path.endswith(PRIVATE) and not is_private_base(one)
    )


@pytest.fixture(scope="module")
def released_api(release):
    return public_api(release.packages)


def test_public_names_and_signatures(released_api):
    assert breakages(released_api, public_api(ROOT)) == []


def test_the_version_is_higher_so_that_pip_upgrades(release):
    [released] = metadata.distributions(path=[str(release.packages)])
    assert Version(sotbus.__version__) > Version(released.version)


@pytest.mark.since("882dd3d")
def test_the_examples_in_the_docs_of_the_release_print_what_they_show(release, machine):
    manual = (release.source / "docs/python-api.md").read_text()
    examples = re.findall(r"```python\n(.*?)```\n```text\n(.*?)```", manual, re.DOTALL)
    assert examples
    machine.upgrade("new node")
    session = Session(machine, "program")
    for code, printed in examples:
        assert surface.python(session, code) == printed


@pytest.mark.before("882dd3d")
def test_the_example_in_the_docs_of_the_release_runs(release, machine):
    example = (release.source / "docs/python-api.md").read_text().partition("```python\n")[2].partition("```")[0]
    machine.upgrade("no node")
    assert "shouter says HELLO" in surface.python(Session(machine, "program"), example)


@pytest.mark.since("3c96f41")
def test_the_check_reports_removed_names_and_changed_signatures(released_api, tmp_path):
    package = shutil.copytree(ROOT / "sotbus", tmp_path / "sotbus", ignore=shutil.ignore_patterns("__pycache__"))
    with (package / "__init__.py").open("a") as file:
        file.write("__all__.remove('Sent')\n")
    bus = package / "bus" / "bus.py"
    bus.write_text(bus.read_text().replace("def messages(", "def mail(").replace("def open_bus(", "def open_bus(new, "))
    (package / "comm" / "moved.py").write_text("def look_at(): ...\n")
    (package / "comm" / "reading.py").write_text(
        (package / "comm" / "reading.py").read_text() + "from sotbus.comm.moved import look_at\n"
    )
    assert set(breakages(released_api, public_api(tmp_path))) >= {
        "sotbus.comm.moved.look_at: Parameter was removed",
        "public.sotbus:Sent: Public object was removed",
        "sotbus.bus.bus.Bus.messages: Public object was removed",
        "sotbus.bus.bus.open_bus: Parameter was added as required",
    }


PROGRAM = """\
import os, sotbus, trio
from sotbus.api import BoxFacts, Filing, FlockManager, FolderDelivery
from sotbus.bus import Receipt, open_bus
from sotbus.comm import membership
from sotbus.comm.box import Box
from sotbus.comm.client import Client
from sotbus.comm.folder import Folder
from sotbus.comm.sending import Outbox
from sotbus.comm.settings import Settings
from sotbus.comm.topology import Topology

async def main():
    client = Client(Folder.of(os.environ), Box.here(os.environ), os.environ, Settings.of(os.environ, 99), notify=print)
    client.ensure()
    membership.join(client, name="script")
    async with open_bus("program") as bus:
        print(type(await bus.send("@script", "hello")) is Receipt is sotbus.Receipt)
        print(list(Outbox(client).broadcast("to all")), client.settings.max_text_bytes)
        facts = BoxFacts("vm", "ann", client.box.machine_id, client.folder.root)
        await FolderDelivery.of(facts, "local", topology=Topology("vm")).deliver(Filing("a", "program", "r", "x"), 20)
        async with bus.poll() as messages:
            print([message.text for message in messages])
    print(FlockManager("nfs4 filer:/").polling, FlockManager("local 1").polling)

trio.run(main)
"""


@pytest.mark.parametrize("commit", [FIRST, None])
def test_a_program_for_the_first_release_prints_the_same(installed, tmp_path, commit):
    with Machine(tmp_path, installed(commit) if commit else WORKING_TREE) as machine:
        lines = surface.python(Session(machine, "script"), PROGRAM).splitlines()
    assert lines == ["True", "[('program', None)] 99", "['to all', 'x']", "True False"]
