"""The example tests of docs/CONTRIBUTING.md. They are defined in this module, so pytest runs them like any others."""

import inspect
import re

from support.doc_examples import code_blocks, page_section
from support.paths import ROOT

PAGE = ROOT / "docs/CONTRIBUTING.md"
SECTION = page_section(PAGE.name, "Writing tests")


def load_examples():
    """Return the page's test functions by name. Their tracebacks show the page's lines."""
    (source,) = code_blocks(SECTION, "python")
    lines_before = PAGE.read_text().partition(source)[0].count("\n")
    names = {"__name__": __name__}
    exec(compile("\n" * lines_before + source, str(PAGE), "exec"), names)
    return {name: function for name, function in names.items() if name.startswith("test_")}


EXAMPLES = load_examples()
globals().update(EXAMPLES)


def test_each_main_fixture_has_an_example():
    table = SECTION.partition("| fixture |")[2].partition("\n\n")[0]
    listed = set(re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| (.*?) \|", table, re.MULTILINE))))
    used = {name for example in EXAMPLES.values() for name in inspect.signature(example).parameters}
    assert used == listed != set()
