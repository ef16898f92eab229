"""Printed senders, read back as targets and as filters."""

import pytest
from support.agents import U, V

from sotbus.wire.address import parse_target
from sotbus.wire.stored_message import StoredMessage


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("@b", "@b"),
        ("[guard@u.vm]", "guard@u.vm"),
        (f"[my label · {U.upper()}~2@u.vm]", f"{U}~2@u.vm"),
        (f"svc:x · {U}/a\\]@u.vm", f"{U}/a]@u.vm"),
        (f"{V}/looks like a subagent · {U}@u.vm", f"{U}@u.vm"),
        (f"{U}/a · b@u.vm", f"{U}/a · b@u.vm"),
        (f"k · {U}/a · b@u.vm", f"{U}/a · b@u.vm"),
    ],
)
def test_a_label_is_dropped_and_never_chooses_the_target(text, target):
    assert str(parse_target(text)) == target


@pytest.mark.parametrize(
    ("identity", "matching", "others"),
    [
        (U, ["h", "@h", "h:r", "h@u.vm", "k", U.upper(), f"{U}@vm", f"old · {U}@u.vm"], [f"k · {V}@u.vm", f"{U}@far"]),
        (f"{U}/a1", [f"{U}/a1@u.vm", f"{U}/k"], [U, f"{U}/a2"]),
        ("anon", ["anon@u.vm", "k · anon@u.vm", "[k · anon@u.vm]"], ["ok · anon@u.vm", ""]),
    ],
)
def test_a_line_matches_each_name_of_its_sender(identity, matching, others):
    line = {"from": "h", "repo": "r", "sotbus": {"origin": {"id": identity, "node": "u.vm", "label": "k"}}}
    assert [name for name in matching + others if StoredMessage(line).is_from(name)] == matching
