"""The import rules of docs/architecture.md. Imports in functions and under TYPE_CHECKING count too."""

import ast
import graphlib
import re
import sys
from collections import Counter

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.medium

SOURCES = {
    ".".join(path.relative_to(package.parent).with_suffix("").parts).removesuffix(".__init__"): path
    for package in (ROOT / "sotbus", *ROOT.glob("plugins/*/sotbus_*"))
    for path in package.rglob("*.py")
}


@pytest.fixture(scope="module")
def imports():
    found = {module: set() for module in SOURCES}
    for module, path in SOURCES.items():
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                found[module] |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                source = node.module
                if node.level:  # an agent loads its copy of an extension under another name
                    assert path.parent.name == "extension", f"{module} has a relative import"
                    source = ".".join(filter(None, (*path.parts[-3:-1], node.module)))
                names = (f"{source}.{alias.name}" for alias in node.names)
                found[module] |= {name if name in SOURCES else source for name in names}
    return found


def package_of(module):
    return module.split(".")[1] if module.startswith("sotbus.") else None


def test_there_is_no_import_cycle(imports):
    assert set(graphlib.TopologicalSorter(imports).static_order()) >= set(SOURCES)


ROWS = re.findall(r"^\| (\**`sotbus/.*?) \|", (ROOT / "docs/architecture.md").read_text(), re.MULTILINE)
ENTRIES = {name: at for at, row in enumerate(ROWS) for name in re.findall(r"sotbus/(\w+)", row)}
"""The row of each entry of ``sotbus/`` in the documented table."""


def test_imports_follow_the_documented_order(imports):
    row = {**ENTRIES, "__main__": len(ROWS)}
    assert set(row) == set(map(package_of, SOURCES)) - {None}
    upward = [
        (module, name)
        for module in filter(package_of, imports)
        for name in filter(package_of, imports[module])
        if row[package_of(name)] > row[package_of(module)]
    ]
    assert upward == []


@pytest.mark.parametrize("depth", [2, 3])
def test_no_two_packages_import_each_other(imports, depth):
    """The documented order does not decide within a row, or between the parts of a package."""
    own = {module: tuple(module.split(".")[:depth]) for module in SOURCES if module.count(".") >= depth - 1}
    pairs = {(own[module], own[name]) for module in own for name in imports[module] if name in own}
    assert {(a, b) for a, b in pairs if a != b and (b, a) in pairs} == set()


def test_the_core_is_the_pipeline_and_the_wake_loop():
    assert {module.split(".")[2] for module in SOURCES if module.startswith("sotbus.core.")} == {"send", "wake"}


@pytest.mark.parametrize("kind", ["unit", "integration"])
def test_the_tests_mirror_the_tree(kind):
    top = ROOT / "tests" / kind
    folders = {path.parent.relative_to(top) for path in top.glob("*/**/test_*.py")}
    of_source = {folder for folder in folders if folder.parts[0] not in ("docs", "plugins", "tooling")}
    assert {folder for folder in of_source if not (ROOT / "sotbus" / folder / "__init__.py").exists()} == set()


def test_the_packages_of_a_cold_send_need_only_the_standard_library(imports):
    in_trio = {f"sotbus.machine.{name}" for name in ("shared_thread", "threads", "ticks")}
    cold = {name for name in imports if package_of(name) in ("package", "errors", "machine", "wire", "folder")}
    cold |= {name for name in imports if name.startswith("sotbus.client.session")}
    allowed = {"sotbus", *sys.stdlib_module_names}
    foreign = {
        (module, name) for module in cold - in_trio for name in imports[module] if name.split(".")[0] not in allowed
    }
    assert foreign == {("sotbus.machine.macos", "psutil"), ("sotbus.machine.text", "webencodings")}


def test_only_the_notices_module_has_sql_for_its_table():
    def modules_with(pattern):
        return {module for module, path in SOURCES.items() if re.search(pattern, path.read_text())}

    table = r"""[\s"'f]+notices\b"""  # the statement may continue in the next string literal
    assert modules_with(rf"\b(FROM|JOIN|INTO|UPDATE( OR \w+)?){table}") == {"sotbus.supervision.notices"}
    assert modules_with(rf"\b(TABLE|ON){table}") == {"sotbus.state.store.migrations"}


def searches_of_errors(source):
    """The expressions that look for words in the text of an error. Cutting a text only formats it."""
    text = r"str\((\w*error|refusal|failure)\)|\w*response\.error"
    patterns = rf"({text})\.(startswith|endswith|find)\(.*|.* in ({text})|({text}) [=!]= ['A-Z].*"
    found = (ast.unparse(node) for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call | ast.Compare))
    return [expression for expression in found if re.fullmatch(patterns, expression)]


def test_only_sot_comms_errors_are_told_apart_by_their_words():
    assert searches_of_errors("str(error).startswith('x'), 'x' in str(refusal), str(error) == STOPPING") != []
    own = {module: path for module, path in SOURCES.items() if package_of(module)}
    assert {(module, use) for module, path in own.items() for use in searches_of_errors(path.read_text())} == set()


SENTENCE = re.compile(r"[a-z]+[,;:]? [a-z]+")

STRING_METHODS = set(dir(str))

WORDS_OF_OTHERS = {
    "sotbus.admin.doctor.checks.node_start",  # loginctl's error
    "sotbus.agents.hook.call",  # the prompt that an agent reports
    "sotbus.bus.jobs.interpreters",  # a command line
    "sotbus.cli.init",  # the mark in a file that the user may have replaced
    "sotbus.cli.parser",  # argparse's errors
    "sotbus.cli.watchdog",  # the name of a frozen module
    "sotbus.client.connection",  # an error of sot-comm, to which it adds words
    "sotbus.machine.times",  # what the user types
    "sotbus.node.systemd",  # a mark in a file
    "sotbus.plugin.installer",  # a mark in a file
    "sotbus.wire.sot_comm_errors",
}


def is_sentence(node):
    return isinstance(node, ast.Constant) and isinstance(node.value, str) and bool(SENTENCE.search(node.value))


def sentence_constants(tree):
    """The names to which a module assigns words for people."""
    assignments = (node for node in tree.body if isinstance(node, ast.Assign) and is_sentence(node.value))
    return {ast.unparse(node.targets[0]) for node in assignments}


def operands(node):
    """An expression and its parts, except for those of a call that is no method of a string."""
    yield node
    if not isinstance(node, ast.Call) or getattr(node.func, "attr", "") in STRING_METHODS:
        for child in ast.iter_child_nodes(node):
            yield from operands(child)


def searches_of_words(tree, constants):
    """The sentences, and the names of ``constants``, that are part of a comparison or of a search in a string."""
    for node in ast.walk(tree):
        is_search = isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("startswith", "endswith", "find")
        if is_search or isinstance(node, ast.Compare):
            for part in operands(node):
                if is_sentence(part) or (isinstance(part, ast.Name) and part.id in constants):
                    yield ast.unparse(part)


@pytest.mark.parametrize(
    "code",
    [
        'found == fact.by.partition(", kept here")[0]', 'note.startswith("it is")', '"not read" in detail',
        'why != "no waker"', "advice == AFTER_JOB", 'hint in ("", AFTER_JOB)',
    ],
)  # fmt: skip
def test_a_decision_by_words_is_recognised(code):
    assert list(searches_of_words(ast.parse(code), {"AFTER_JOB"}))


def test_nothing_decides_by_its_own_words():
    """A text can be reworded. Decide by a field or an enum that goes with it."""
    trees = {module: ast.parse(path.read_text()) for module, path in SOURCES.items() if package_of(module)}
    defined = {module: sentence_constants(tree) for module, tree in trees.items()}
    found = set()
    for module, tree in trees.items():
        if module in WORDS_OF_OTHERS or package_of(module) == "testing":
            continue
        constants = set(defined[module])
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom):
                constants |= {alias.name for alias in node.names} & defined.get(node.module, set())
        found |= {(module, use) for use in searches_of_words(tree, constants)}
    assert found == set()


def test_the_enums_of_the_wire_are_not_compared_by_identity():
    """A value from a stored line, a database or a peer is a plain string, which only ``==`` finds equal."""
    of_wire = "".join(path.read_text() for module, path in SOURCES.items() if package_of(module) == "wire")
    names = "|".join(re.findall(r"^class (\w+)\(StrEnum\)", of_wire, re.MULTILINE))
    assert "ReceiptState" in names
    identity = re.compile(rf"\bis (not )?({names})\.[A-Z]")
    assert {module for module, path in SOURCES.items() if identity.search(path.read_text())} == set()


def test_only_the_documented_twins_share_a_class_name():
    scripts = (*ROOT.glob("sotbus/**/*.js"), *ROOT.glob("plugins/*/sotbus_*/**/*.js"))
    source = "\n".join(path.read_text() for path in (*SOURCES.values(), *scripts))
    counts = Counter(re.findall(r"^class (\w+)", source, re.MULTILINE))
    assert {name for name, count in counts.items() if count > 1} == {"Bus", "Mail", "Message"}


PLATFORM_NAMES = re.compile(
    r"IS_MACOS|sys\.platform|platform\.system|.*\.sysname|.*inotify_\w+|.*pidfd_\w+|.*\.(epoll|kqueue)"
    r"|(time\.)?CLOCK_(BOOTTIME|MONOTONIC)|.*(SO_PEERCRED|F_FULLFSYNC|fdatasync|SC_CLK_TCK)|psutil(\..*)?"
)


def platform_uses(source):
    """The names, imports and strings in code that only one operating system has. Docstrings do not count."""
    tree = ast.parse(source)
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Name | ast.Attribute | ast.alias):
            text = node.name if isinstance(node, ast.alias) else ast.unparse(node)
            if PLATFORM_NAMES.fullmatch(text) or text in ("linux", "macos"):
                yield text
        elif isinstance(node, ast.ImportFrom) and re.fullmatch(r"sotbus.machine.(linux|macos)", node.module or ""):
            yield node.module
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            if re.match(r"/proc\b", node.value) or PLATFORM_NAMES.fullmatch(node.value):
                yield node.value
        elif isinstance(node, ast.JoinedStr) and re.match(r"f.\{[\w.]*(?i:proc)\}/", ast.unparse(node)):
            yield ast.unparse(node)


@pytest.mark.parametrize(
    "code",
    [
        'sys.platform == "darwin"', 'open(f"/proc/{pid}/stat")', 'open(f"{box.proc}/1/cwd")', "os.pidfd_open(1)",
        'getattr(time, "CLOCK_BOOTTIME")', "libc.inotify_init1(0)", "select.epoll()", "import psutil",
        "from sotbus.machine import linux",
    ],
)  # fmt: skip
def test_a_platform_difference_is_recognised(code):
    assert list(platform_uses(code))


def test_only_the_machine_package_knows_how_operating_systems_differ():
    outside = {module: path for module, path in SOURCES.items() if package_of(module) != "machine"}
    assert {(module, use) for module, path in outside.items() for use in platform_uses(path.read_text())} == set()


def changed_attributes(function, names):
    """Yield the attributes of the named variables that a function assigns to or deletes."""
    for node in ast.walk(function):
        is_change = isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)
        if is_change and ast.unparse(node.value) in names:
            yield node.attr


def test_only_its_builder_changes_an_outgoing_message():
    changes = set()
    for module, path in SOURCES.items():
        source = path.read_text()
        if "Outgoing" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            names = set()
            if isinstance(node, ast.ClassDef) and node.name == "Outgoing":
                names = {"self"}
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                names = {arg.arg for arg in node.args.args + node.args.kwonlyargs if "Outgoing" in ast.unparse(arg)}
            if names:
                changes |= {(module, name) for name in changed_attributes(node, names)}
    assert changes == {("sotbus.core.send.pipeline", "deadline")}  # after a suspend; results belong in Dispatch


RELEASES = re.findall(r"^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
RELEASE_NUMBER = re.compile(rf"(?<![\d.])(?:{'|'.join(map(re.escape, RELEASES))})(?!\.?\d)")


def test_only_migrations_name_a_release():
    """Other code describes the data, not the release that wrote it. The package states its own version."""
    assert RELEASE_NUMBER.findall("since 0.1.0. Not 10.1.0, 0.1.0.1 or sot-comm 0.6.6") == ["0.1.0"]
    others = {module: path for module, path in SOURCES.items() if not module.endswith("migrations")}
    del others["sotbus.package"]
    assert {module for module, path in others.items() if RELEASE_NUMBER.search(path.read_text())} == set()
