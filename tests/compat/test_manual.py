"""The examples, Python names and command lines in the last release's manual work with the working tree."""

import json
import re
import shlex
import shutil
import types
from contextlib import suppress
from importlib import metadata
from pathlib import Path

import pytest
from compat import signatures
from compat.machine import Machine, Session
from compat.releases import RELEASES, WORKING_TREE
from packaging.version import Version
from support.doc_examples import code_blocks
from support.installed import install, run
from support.world import until

import sotbus
from sotbus.cli import commands
from sotbus.errors import UsageError
from sotbus.plugin.manager import Plugins

FOR_CONTRIBUTORS = {"CONTRIBUTING.md", "architecture.md"}
"""These pages, like the ADRs, describe private code."""

MODULES = ["sotbus", "sotbus.aio", "sotbus.api", "sotbus.comm", "sotbus.errors", "sotbus.sync", "sotbus.testing"]

REMOVED_NAMES = ("sotbus.Receipt",)
"""The exports that are gone, with their members. The pages show only ``sotbus.api.Receipt``, which is another class."""

CHANGED_LINES = []
"""The command lines that are refused now. The changelog has an upgrade step for each."""


@pytest.fixture(scope="module")
def last(installed):
    return installed(RELEASES[-1])


@pytest.fixture(scope="module")
def pages(last):
    """The text of each page of the manual, by its file name."""
    paths = [last.source / "README.md", *sorted(last.source.glob("docs/*.md"))]
    return {str(path.relative_to(last.source)): path.read_text() for path in paths if path.name not in FOR_CONTRIBUTORS}


@pytest.fixture
def terminal(tmp_path):
    """A session on a machine with the working tree and a node."""
    with Machine(tmp_path, WORKING_TREE) as machine:
        machine.serve()
        session = Session(machine, "api")
        session("join")
        yield session


def run_in_release(last, folder, code, given):
    """Run a program with the release. It gets a value as ``given``, and sets ``result``."""
    (folder / "given.json").write_text(json.dumps(given))
    program = f"import json\ngiven = json.load(open('given.json'))\n{code}\njson.dump(result, open('result.json', 'w'))"
    done = run(last.packages, "-c", program, cwd=folder)
    assert done.returncode == 0, done.stderr[-2000:]
    return json.loads((folder / "result.json").read_text())


def test_the_version_is_higher_so_that_pip_upgrades(last):
    [released] = metadata.distributions(path=[str(last.packages)])
    assert Version(sotbus.__version__) > Version(released.version)


# Programs


def start_service(terminal, name, code, *words):
    terminal.machine.start(["python-with-sotbus", code, *words])
    until(lambda: f"{name}@" in terminal("recipients", "--json"))


def as_main(path):
    """Return code that runs a file as a script."""
    return f"import runpy; runpy.run_path({str(path)!r}, run_name='__main__')"


def test_the_examples_of_the_api_print_what_the_page_shows(pages, terminal):
    examples = re.findall(r"```python\n(.*?)```\n```text\n(.*?)```", pages["docs/python-api.md"], re.DOTALL)
    assert examples
    for code, printed in examples:
        assert terminal.python(code) == printed


@pytest.mark.parametrize(
    ("page", "name", "answer"), [("README.md", "shouter", "HELLO"), ("docs/lab.md", "gpuq", "reserved for")]
)
def test_the_service_on_a_page_answers(pages, terminal, page, name, answer):
    start_service(terminal, name, *code_blocks(pages[page], "python"))
    assert answer in terminal("ask", "--body", name, "hello")


def test_the_training_loop_reports(pages, terminal):
    [loop] = code_blocks(pages["docs/jobs.md"], "python")
    assert terminal.python(f"def train_one_epoch(): return 0.5\n{loop}") == ""
    assert [message["msg"] for message in terminal.json("poll")] == [f"epoch {n}: loss 0.50" for n in range(3)]


def test_the_example_service_answers_its_client_and_passes_its_test(last, terminal, tmp_path):
    example = shutil.copytree(last.source / "examples/service", tmp_path / "stage")
    start_service(terminal, "stage", as_main(example / "stage.py"))
    assert terminal.python(as_main(example / "client.py"), "stage", "3") == "3.0\n"
    done = run(tmp_path, "-m", "pytest", "-q", cwd=example)
    assert done.returncode == 0, done.stdout


def test_the_example_dispatcher_passes_a_request_to_its_worker(last, terminal):
    example = last.source / "examples/dispatcher"
    start_service(terminal, "w1", as_main(example / "worker.py"), "count", "w1")
    start_service(terminal, "dispatcher", as_main(example / "dispatcher.py"), "count")
    (terminal.folder / "lines").write_text("one\ntwo\n")
    assert terminal("ask", "--body", "dispatcher", str(terminal.folder / "lines")) == "2\n"


# Plugins


@pytest.mark.parametrize("name", ["plugin", "lock-manager"])
def test_the_example_plugin_passes_its_contract_suites(last, tmp_path, name):
    source = shutil.copytree(last.source / "examples" / name, tmp_path / "source")
    install(source, tmp_path / "installed")
    done = run(tmp_path / "installed", "-m", "pytest", "-q", cwd=source)
    assert done.returncode == 0, done.stdout


def test_the_example_of_each_hook_loads(pages):
    examples = [code for code in code_blocks(pages["docs/plugins.md"], "python") if "@hookimpl" in code]
    assert len(examples) > 10
    for code in examples:
        module = types.ModuleType("example")
        exec(compile(code, "docs/plugins.md", "exec", dont_inherit=True), vars(module))
        plugins = Plugins(lambda error: pytest.fail(str(error)))
        plugins.add("example", module)
        assert plugins.loaded[0].hooks, code


# Python names


def test_the_names_that_the_pages_show_take_the_same_arguments(last, pages, tmp_path):
    shown = re.findall(r"```python\n.*?```|`[^`\n]+`", "\n".join(pages.values()), re.DOTALL)
    words = sorted(set(re.findall(r"[A-Za-z]\w*", " ".join(shown))))
    code = f"{Path(signatures.__file__).read_text()}\nresult = describe(*given)"
    old = run_in_release(last, tmp_path, code, [MODULES, words])
    assert {"sotbus.Bus.ask", "sotbus.Message.text", "sotbus.errors.SlotTaken", "sotbus.api.Waker.wake"} <= old.keys()
    new = signatures.describe(MODULES, words)
    kept = [name for name in old if not name.startswith(REMOVED_NAMES)]
    assert [name for name in kept if name not in new] == []
    assert {name: (old[name], new[name]) for name in kept if not signatures.accepts(new[name], old[name])} == {}


# Config files


def test_the_example_configs_are_valid(last, terminal):
    examples = [str(path) for path in last.source.glob("conf/*.toml")]
    assert examples
    terminal("config", "check", *examples)


# Command lines

ACCEPTED = """\
from sotbus.cli import commands
from sotbus.errors import UsageError
result = []
for words in given:
    try:
        commands.parse(words)
    except (UsageError, SystemExit):
        continue
    result.append(words)
"""


def command_lines(text):
    """Yield the words after each ``sotbus``, up to the end of its line, code span or shell command."""
    for line in re.findall(r"\bsotbus (?=([^`\n]+))", text.replace("\\\n", " ")):
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = []
        with suppress(ValueError):  # the closing quote of a command that is quoted
            for word in lexer:
                if word and not word.strip(lexer.punctuation_chars):
                    break
                words.append(word)
        yield words


def is_accepted(words):
    try:
        commands.parse(words)
    except UsageError:
        return False
    return True


def test_the_command_lines_are_accepted(last, pages, tmp_path):
    """The release's own parser tells command lines from prose."""
    texts = [*pages.values(), *(path.read_text() for path in sorted(last.source.glob("conf/*")))]
    found = sorted({tuple(words) for text in texts for words in command_lines(text)})
    without_synopses = [words for words in found if not {"[OPTION", "[--name"} & set(words)]
    lines = run_in_release(last, tmp_path, ACCEPTED, without_synopses)
    assert len(lines) > 200
    assert [shlex.join(words) for words in lines if not is_accepted(words)] == CHANGED_LINES
