"""The plugins' page says what the code has, and its examples run and keep their contracts."""

from __future__ import annotations

import inspect
import os
import re
import select
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import tomli
from support.doc_examples import page_section
from support.paths import ROOT
from support.plugin_settings import settings_of

from sotbus import api, hookspecs, testing
from sotbus import protocols as contracts
from sotbus.api import (
    BoxFacts,
    Harness,
    LinkDelivery,
    LockManager,
    Mount,
    Screen,
    Waker,
)
from sotbus.errors import ConfigError, SotbusError
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import file_systems
from sotbus.plugin.manager import Plugins
from sotbus.testing import (
    FakeTransport,
    HarnessCall,
    HarnessContract,
    HarnessExamples,
    LockManagerContract,
    WakerContract,
)

pytestmark = pytest.mark.quick

PAGE = (ROOT / "docs" / "plugins.md").read_text()
LOCK_HOOK = "sotbus_lock_manager(mount, machine_id, settings)"
PROTOCOLS = ("LockManager", "Delivery", "Inbound", "Transport", "Waker", "Scheduler", "Harness")


def hooks() -> dict[str, list[str]]:
    """Every hook and its arguments."""
    found = {name: one for name, one in vars(hookspecs).items() if hasattr(one, f"{hookspecs.PROJECT}_spec")}
    return {name: list(inspect.signature(one).parameters) for name, one in found.items()}


def members(protocol: str) -> list[str]:
    """A Protocol's members as its section lists them."""
    found = []
    for name, one in vars(getattr(contracts, protocol)).items():
        if name.startswith("_"):
            continue
        if isinstance(one, property):
            found.append(name)
        else:
            found.append(f"{name}({', '.join(list(inspect.signature(one).parameters)[1:])})")
    return found


def sections(page: str) -> dict[str, str]:
    """The text under each third-level heading, by heading."""
    parts = re.split(r"^(###? .*)$", page, flags=re.MULTILINE)
    return {
        heading.removeprefix("### "): text
        for heading, text in zip(parts[1::2], parts[2::2], strict=True)
        if heading.startswith("### ")
    }


def listed(section: str) -> list[str]:
    """What the section has a line for."""
    return re.findall(r"^- `([^`]+)`:", section, flags=re.MULTILINE)


def code(section: str, language: str = "python") -> str:
    """The section's example."""
    [found] = re.findall(rf"^```{language}\n(.*?)^```$", section, flags=re.MULTILINE | re.DOTALL)
    return str(found)


def problems(page: str) -> list[str]:
    """Where the page's hooks are not those that there are."""
    found = []
    documented = {heading: text for heading, text in sections(page).items() if heading.startswith("sotbus_")}
    signatures = {f"{name}({', '.join(arguments)})": arguments for name, arguments in hooks().items()}
    found += [f"not documented: {heading}" for heading in signatures.keys() - documented.keys()]
    found += [f"no such hook: {heading}" for heading in documented.keys() - signatures.keys()]
    for heading in signatures.keys() & documented.keys():
        if listed(documented[heading]) != signatures[heading]:
            found.append(f"arguments of {heading}: {listed(documented[heading])}")
        if "```python" not in documented[heading]:
            found.append(f"no example: {heading}")
    return found


def test_every_hook_is_documented_by_its_signature_with_its_arguments_and_an_example() -> None:
    assert problems(PAGE) == []


@pytest.mark.parametrize(
    ("text", "instead", "problem"),
    [
        ("### sotbus_harness()", "#### sotbus_harness()", "not documented: sotbus_harness()"),
        ("### sotbus_wake(box)", "### sotbus_wake(facts)", "no such hook: sotbus_wake(facts)"),
        ("- `machine_id`:", "The machine:", f"arguments of {LOCK_HOOK}: ['mount', 'settings']"),
        ("- `mount`:", "- `where`:", f"arguments of {LOCK_HOOK}: ['where', 'machine_id', 'settings']"),
    ],
)
def test_incorrect_hook_documentation_is_detected(text: str, instead: str, problem: str) -> None:
    assert PAGE.count(text) == 1
    assert problem in problems(PAGE.replace(text, instead))


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_every_protocol_is_documented_with_its_members(protocol: str) -> None:
    assert listed(sections(PAGE)[protocol]) == members(protocol)


def test_every_further_member_of_the_base_harness_is_documented() -> None:
    documented = {line.partition("(")[0] for line in listed((ROOT / "docs/harnesses.md").read_text())}
    further = {name for name in vars(api.BaseHarness) if not name.startswith("_")} - vars(Harness).keys()
    assert documented <= further
    attributes = re.findall(r'^    (\w+)\b.* = .*\n    """', inspect.getsource(api.BaseHarness), re.MULTILINE)
    for name in further - set(attributes):
        member = vars(api.BaseHarness)[name]
        assert isinstance(member, (types.FunctionType, property)), f"{name} has no docstring"
        assert member.__doc__, f"{name} has no docstring"


def test_every_name_of_the_api_is_on_the_page() -> None:
    words = set(re.findall(r"\w+", PAGE))
    assert [name for name in api.__all__ if name not in words] == []


def test_the_table_of_hooks_names_the_bundled_plugins_and_the_suite_of_each() -> None:
    table = page_section("architecture.md", "Hooks")
    rows = [line.split(" | ") for line in table.splitlines() if line.startswith("| [")]
    plugins: dict[str, set[str]] = {}
    for cells in rows:
        [hook], [protocol], names, [suite] = (re.findall(r"`(\w+)`", cell) for cell in cells)
        assert suite == f"{protocol}Contract"
        plugins.setdefault(hook.removeprefix("sotbus_"), set()).update(names)
    bundled = Plugins.load([path.parent.name for path in ROOT.glob("plugins/*/sotbus_*")], pytest.fail).loaded
    assert plugins == {hook: {own.name for own in bundled if f"sotbus_{hook}" in own.hooks} for hook in plugins}
    assert len(rows) == sum(name.endswith("Contract") for name in testing.__all__)


def example(hook: str) -> types.ModuleType:
    """The example of a hook, as the module that an author would have."""
    [section] = [text for heading, text in sections(PAGE).items() if heading.startswith(f"{hook}(")]
    module = types.ModuleType(f"example_of_{hook}")
    exec(compile(code(section), f"docs/plugins.md, {hook}", "exec", dont_inherit=True), module.__dict__)
    return module


def asked(hook: str, folder: Path) -> tuple[Plugins, BoxFacts]:
    """The example loaded as a plugin, and a box to ask it for."""

    def report(error: SotbusError) -> None:
        raise error

    plugins = Plugins(report)
    plugins.add("example", example(hook))
    assert plugins.loaded[0].hooks == (hook,)
    return plugins, BoxFacts("vm", "user", "0123456789abcdef0123456789abcdef", str(folder))


def test_the_example_of_settings_reads_its_own_table(tmp_path: Path) -> None:
    kind = asked("sotbus_settings", tmp_path)[0].settings_types()["example"]
    table: Any = tomli.loads(code(sections(PAGE)["sotbus_settings()"], "toml"))
    settings: Any = settings_of("box.toml", "example", table["plugin"]["example"], {}, kind)
    assert (settings.folder, settings.every_s) == ("/srv/drop", 1.0)
    with pytest.raises(ConfigError, match="expected more than 0"):
        settings_of("box.toml", "example", {"folder": "/", "every_s": 0}, {}, kind)


def test_the_example_of_addresses_takes_its_own_scheme_alone(tmp_path: Path) -> None:
    plugins, box = asked("sotbus_addresses", tmp_path)
    assert plugins.addresses(box.host)["example"].own == "spool:/srv/spool/vm"
    assert plugins.address_problem(box.host, "spool:/srv/x") == ""
    assert plugins.address_problem(box.host, "spool:x") == "expected spool:/FOLDER"
    assert "spool:/FOLDER" in plugins.address_problem(box.host, "tcp://x:1")


def test_the_examples_of_pairing_and_of_the_environment_answer(tmp_path):
    assert asked("sotbus_pairing", tmp_path)[0].link_methods()["example"].dial("gpu", "") == "spool:/srv/spool/gpu"
    assert asked("sotbus_environment", tmp_path)[0].variables() == ["HTTPS_PROXY"]


def test_the_examples_of_an_identity_and_a_server_config_answer(tmp_path):
    assert asked("sotbus_identity", tmp_path)[0].identity().name == "trainer.batch"
    plugins, box = asked("sotbus_server_config", tmp_path)
    assert plugins.server_configs(box, "", "") == [f"admit {box.name}\n"]


def test_the_example_of_a_lock_manager_is_asked_for_its_kind_of_mount_alone(tmp_path: Path) -> None:
    plugins, box = asked("sotbus_lock_manager", tmp_path)
    ceph, fuse = (Mount("/", kind, "mon:/", ("rw",), ("rw",)) for kind in ("ceph", "fuse.sshfs"))
    manager = plugins.lock_manager(ceph, box.machine_id, DEFAULTS)
    assert manager is not None
    assert manager.identity == "ceph mon:/"
    assert plugins.lock_manager(fuse, box.machine_id, DEFAULTS) is None
    assert plugins.lock_manager(None, box.machine_id, DEFAULTS) is None


def test_the_example_of_a_file_system_makes_the_example_lock_manager_poll(monkeypatch):
    monkeypatch.setattr(file_systems, "_added", {})
    file_systems.register("example", example("sotbus_file_systems").sotbus_file_systems())
    assert example("sotbus_lock_manager").sotbus_lock_manager(Mount("/", "ceph", "mon:/", (), ())).polling


class TestTheExampleOfALockManager(LockManagerContract):
    @pytest.fixture
    def manager(self) -> LockManager:
        made: LockManager = example("sotbus_lock_manager").sotbus_lock_manager(Mount("/", "ceph", "mon:/", (), ()))
        return made


def test_the_example_of_a_transport_makes_a_delivery_over_it(tmp_path: Path) -> None:
    module = example("sotbus_delivery")
    made: list[FakeTransport] = []

    def pigeons(name: str, peers: object, settings: object) -> FakeTransport:
        made.append(FakeTransport(name))
        return made[-1]

    vars(module).update(Pigeons=pigeons)
    plugins = Plugins(lambda error: pytest.fail(str(error)))
    plugins.add("pigeons", module)
    [(_, delivery)] = plugins.deliveries(BoxFacts("vm", "user", None, str(tmp_path)))
    assert isinstance(delivery, LinkDelivery)
    assert made[0].name == "user.vm"


class TestTheExampleOfAWaker(WakerContract):
    @pytest.fixture
    def waker(self, tmp_path: Path) -> Waker:
        plugins, box = asked("sotbus_wake", tmp_path)
        [(_, waker)] = plugins.wakers(box)
        return waker

    @pytest.fixture
    def pty(self) -> Iterator[tuple[int, int]]:
        terminal, tty = os.openpty()
        yield terminal, tty
        os.close(terminal)
        os.close(tty)

    @pytest.fixture
    def environ(self, pty: tuple[int, int]) -> dict[str, str]:
        return {"SSH_TTY": os.ttyname(pty[1])}

    @pytest.fixture
    def was_woken(self, pty: tuple[int, int]):
        return lambda: bool(select.select([pty[0]], [], [], 0)[0])


def test_the_example_of_a_scheduler_follows_a_job(tmp_path: Path) -> None:
    module = example("sotbus_scheduler")
    spool = module.sotbus_scheduler(module.Settings(str(tmp_path)))
    assert isinstance(spool, api.Scheduler)
    assert spool.find("7") is None
    (tmp_path / "7").touch()
    job = spool.find(spool.submitted_id("7\n"))
    assert job.outcome is None
    (tmp_path / "7").write_text("3\n")
    assert spool.query([job]) == [api.JobStatus("7", "DONE", api.JobOutcome.FAILED, exit_status=3)]


class TestTheExampleOfAHarness(HarnessContract):
    @pytest.fixture
    def harness(self, tmp_path: Path) -> Harness:
        [(_, harness)] = asked("sotbus_harness", tmp_path)[0].harnesses()
        return harness

    @pytest.fixture
    def examples(self, tmp_path: Path) -> HarnessExamples:
        return HarnessExamples(
            commands=[["tide"], ["/opt/bin/tide", "--low"]],
            other_commands=[["tides"], ["vim", "tide"]],
            free=[],
            not_free=[Screen(["tide> "], 0, 6, 80)],
            calls=[
                HarnessCall({"TIDE_CHAT": "c7"}, {}, "c7"),
                HarnessCall({"TIDE_CHAT": "c7"}, {"session_id": "c8"}, "c8"),
            ],
        )
