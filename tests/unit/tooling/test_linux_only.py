"""The list of the tests that a Mac skips."""

from support.linux_only import listed
from support.paths import ROOT


def test_each_listed_test_exists():
    for name in listed():
        file, *inner = name.split("::")
        source = (ROOT / file).read_text()
        assert not inner or inner[0] in source, name
