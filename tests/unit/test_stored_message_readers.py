"""Only ``sotbus.wire`` knows the keys of a stored message. All other code reads it through ``StoredMessage``."""

import ast
import re

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.medium

OWN_KEYS = ("sotbus", "msg", "ts")
"""The keys by which a stored message is told from the other dicts in the source."""

OTHER_DICTS = re.compile(r".*\bpayload|launched\(\)")
"""A request on a link has the key ``sotbus`` too, and so has the table of launchers."""

DICT_METHODS = ("get", "pop", "setdefault", "keys", "values", "items")

EXEMPT = ("sotbus/wire/", "sotbus/testing/")
"""The contract suites and fakes check the format as a third party would."""

OTHER_JSON = {"sotbus/client/connection.py", "sotbus/client/served_folder.py"}
"""The modules that use the strict parser for frames and lock files."""


def find_lookups(node):
    """Yield the container and the key, if any, of each lookup that a node makes."""
    match node:
        case ast.Subscript(value=container, slice=key):
            yield container, key
        case ast.Call(func=ast.Attribute(value=container, attr=method), args=arguments) if method in DICT_METHODS:
            yield container, next(iter(arguments), None)
        case ast.Compare(left=key, ops=[ast.In() | ast.NotIn()], comparators=[container]):
            yield container, key
        case ast.MatchMapping(keys=keys):
            yield from ((node, key) for key in keys)


def find_indexing(source):
    """Return the expressions that look into a ``raw`` object, or use a key of a stored message."""
    found = []
    for node in ast.walk(ast.parse(source)):
        for container, key in find_lookups(node):
            is_raw = isinstance(container, ast.Attribute) and container.attr == "raw"
            is_own_key = isinstance(key, ast.Constant) and key.value in OWN_KEYS
            if is_raw or (is_own_key and not OTHER_DICTS.fullmatch(ast.unparse(container))):
                found.append(ast.unparse(node))
    return found


def uses_dict_parser(source):
    """Check whether a module parses lines into dicts."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(value=ast.Name(id="message"), attr="parse" | "parse_mail"):
                return True
            case ast.ImportFrom(module="sotbus.wire.message", names=names):
                if any(alias.name in ("parse", "parse_mail") for alias in names):
                    return True
    return False


@pytest.fixture(scope="module")
def sources():
    paths = [*ROOT.glob("sotbus/**/*.py"), *ROOT.glob("plugins/*/sotbus_*/**/*.py")]
    named = {path.relative_to(ROOT).as_posix(): path for path in paths}
    return {name: path.read_text() for name, path in named.items() if not name.startswith(EXEMPT)}


@pytest.mark.parametrize(
    "code",
    [
        'value["sotbus"]["id"]', 'value.get("msg", "")', '"sotbus" in value', "mail.raw[key]",
        'stored.origin.raw.get("id")', "key in stored.raw", "stored.raw.items()",
        'match value:\n case {"sotbus": fields}: pass',
    ],
)  # fmt: skip
def test_indexing_is_recognised(code):
    assert find_indexing(code)


def test_only_wire_indexes_a_stored_message(sources):
    assert {name: found for name, source in sources.items() if (found := find_indexing(source))} == {}


def test_only_wire_parses_a_stored_line_into_a_dict(sources):
    assert uses_dict_parser("map(message.parse, lines)")
    assert {name for name, source in sources.items() if uses_dict_parser(source)} <= OTHER_JSON
