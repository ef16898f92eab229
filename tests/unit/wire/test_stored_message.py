"""The class of a stored message, on our own lines and on those of other programs."""

import copy
import json
from typing import get_type_hints

import pytest

from sotbus.wire import message
from sotbus.wire.deadline import Moment
from sotbus.wire.stored_message import Origin, StoredMessage

TS = "2027-01-05T17:00:00Z"
ORIGIN = {
    "kind": "instance", "id": "4f2a", "node": "ann.gpu", "attested": True, "label": "api", "handle": "api-gpu",
    "proof": "tool", "answers_to": "human@desk",
}  # fmt: skip
NODE = {"kind": "service", "id": "sotbus", "node": "ann.gpu", "attested": True}
FIELDS = {
    "id": "M2", "thread": "M0", "re": "M1", "origin": ORIGIN, "via": "ann.hub", "same_user": True, "quiet": True,
    "exp": "2027-01-05T18:00:00Z", "until": {"boot": "b", "up": 5, "at": 7.5}, "service": True, "ask": True,
    "error": True, "from_service": True, "many": True, "topic": "builds", "held_s": 90, "to_name": "web",
    "passed": "token", "awaited": True, "notice": {"kind": "job"}, "other_user": "bob.hub",
}  # fmt: skip
FULL = {"from": "api-gpu", "to": "web-vm", "repo": "shop", "msg": "hello", "ts": TS, "sotbus": FIELDS}


def with_fields(**fields):
    return StoredMessage({**FULL, "sotbus": fields})


def list_properties(cls):
    return {name: each for name, each in vars(cls).items() if isinstance(each, property) and name[0] != "_"}


def read_all(view):
    return {name: getattr(view, name) for name in list_properties(type(view))}


def test_each_property_reads_its_field():
    found = read_all(StoredMessage.parse(json.dumps(FULL).encode()))
    assert found.pop("deadline").fields() == FIELDS["until"]
    assert read_all(found.pop("origin")) == {
        "kind": "instance", "id": "4f2a", "node": "ann.gpu", "address": "4f2a@ann.gpu", "label": "api",
        "clean_label": "api", "handle": "api-gpu", "proof": "tool", "answers_to": "human@desk", "is_attested": True,
    }  # fmt: skip
    expected = {
        "sender": "api-gpu", "to": "web-vm", "repo": "shop", "text": "hello", "ts": TS, "id": "M2", "filing_id": "M2",
        "thread": "M0", "re": "M1", "via": "ann.hub", "other_users_node": "", "to_name": "web", "topic": "builds",
        "audience": "topic builds", "notice": None, "passing_token": "token", "held_s": 90,
        "written": "2027-01-05T16:58:30Z", "expiry": "2027-01-05T18:00:00Z", "is_from_person": False,
        "is_from_node": False,
    }  # fmt: skip
    expected |= dict.fromkeys(
        (
            "has_plain_text", "can_be_refiled", "is_forwarded", "is_same_user", "is_from_own_user", "is_to_many",
            "has_fields", "is_quiet", "is_question", "is_error", "is_service_reply", "is_passed_on", "is_awaited",
            "is_for_service",
        ),
        True,
    )  # fmt: skip
    assert {name: found[name] for name in expected} == expected


@pytest.mark.parametrize("line", [None, b"", b"[1]", b"{", b"{}"])
def test_a_line_without_fields_has_only_empty_properties(line):
    stored = StoredMessage.parse_or_empty(line)
    assert stored
    assert not any(read_all(stored).values())
    assert not any(read_all(stored.origin).values())
    assert (StoredMessage.parse(line or b"") is None) == (line != b"{}")


ODD_VALUES = [None, True, False, 0, 1, -7, 1.5, 10**30, "", "x", "0001-01-01T00:00:00Z", [], ["x"], {}, {"kind": []}]
PLACES = [
    *((key,) for key in FULL),
    *(("sotbus", key) for key in FIELDS),
    *(("sotbus", "origin", key) for key in ORIGIN),
]


def make_odd_objects(place):
    """Yield ``FULL`` with each odd value in one place, and then without that key."""
    *parents, key = place
    raw = copy.deepcopy(FULL)
    parent = raw
    for name in parents:
        parent = parent[name]
    for value in ODD_VALUES:
        parent[key] = value
        yield raw
    del parent[key]
    yield raw


@pytest.mark.parametrize("place", PLACES, ids=".".join)
def test_a_field_of_any_type_leaves_every_property_with_its_own_type(place):
    types = {
        (cls, name): get_type_hints(each.fget, localns={"Moment": Moment})["return"]
        for cls in (StoredMessage, Origin)
        for name, each in list_properties(cls).items()
        if name != "notice"
    }
    for raw in make_odd_objects(place):
        before = copy.deepcopy(raw)
        stored = StoredMessage(raw)
        for view in (stored, stored.origin):
            found = read_all(view)
            assert isinstance(found.pop("notice", None), dict | None)
            assert [name for name, value in found.items() if not isinstance(value, types[type(view), name])] == []
        assert all(isinstance(text, str) for text in (*stored.format_parts(), stored.format_attested_sender()))
        assert not stored.is_from("nobody@nowhere")
        assert not stored.is_expired("0000-00-00T00:00:00Z")
        assert stored.with_text("new").with_fields({"re": "M9"}).with_short_heading(3, keeps_rest=True).re == "M9"
        assert raw == before


def test_only_a_message_with_an_origin_has_an_id_for_commands():
    for origin in (None, "api", 5, []):
        plain = with_fields(id="M1", origin=origin)
        assert (plain.id, plain.filing_id, bool(plain.origin)) == ("", "M1", False)
    assert with_fields(id="M1", origin={}).id == "M1"
    assert with_fields(id=5, origin=ORIGIN).id == ""


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ({"msg": "", "text": "b"}, ""),
        ({"msg": None, "message": False, "text": "c"}, "c"),
        ({"msg": 0}, "0"),
        ({"message": ["é", True]}, '["é", true]'),
    ],
)
def test_a_text_is_found_under_three_keys_and_printed_whatever_its_type(raw, text):
    assert StoredMessage(raw).text == StoredMessage(raw).format_parts().text == text


def test_output_shows_the_values_that_the_properties_leave_out():
    stored = StoredMessage({"from": 5, "to": None, "repo": [1], "ts": True})
    assert (stored.sender, stored.to, stored.repo, stored.ts) == ("", "", "", "")
    assert stored.format_parts() == ("5", "", "[1]", "", "true")
    assert stored.format_parts(indent=2).repo == "[\n  1\n]"


@pytest.mark.parametrize(
    ("fields", "is_own"),
    [
        ({}, True),
        ({"via": "hub", "same_user": True}, True),
        ({"via": "hub"}, False),
        ({"via": "hub", "same_user": 1}, False),
        ({"via": None}, False),
    ],
)
def test_forwarded_mail_is_another_users_unless_its_node_says_otherwise(fields, is_own):
    stored = with_fields(origin={**ORIGIN, "proof": "person"}, **fields)
    assert stored.is_from_own_user == stored.is_from_person == is_own
    assert stored.other_users_node == ("" if is_own else "ann.gpu")
    assert bool(with_fields(origin={}, **fields).other_users_node) != is_own


def test_only_a_node_sends_a_notice():
    assert with_fields(origin=NODE, notice={"kind": "job"}).notice == {"kind": "job"}
    assert with_fields(origin=NODE, notice="job").notice is None
    assert with_fields(origin={**NODE, "kind": "instance"}, notice={"kind": "job"}).notice is None


def test_a_label_cannot_imitate_an_address():
    assert StoredMessage(FULL).format_attested_sender(str.upper) == "api · 4f2a@ANN.GPU"
    assert with_fields(origin={**ORIGIN, "label": "boss@hq"}).format_attested_sender() == "4f2a@ann.gpu"


def test_a_message_expires_at_its_time():
    stored = with_fields(exp=TS)
    assert (stored.is_expired("2027-01-05T16:59:59Z"), stored.is_expired(TS)) == (False, True)
    assert not with_fields(exp="1999").is_expired(TS)


def test_mail_is_addressed_to_its_reader_by_somebody_else():
    line = message.encode("api", "web", "shop", "hello", TS).rstrip()
    assert StoredMessage.parse_mail(line, "web").text == "hello"
    assert StoredMessage.parse_mail(line, "api") is None


def test_the_stored_object_is_not_copied_and_keeps_unknown_keys():
    raw = {"new": 1, "msg": "hello", "sotbus": {"data": [2], "id": "M1", "origin": ORIGIN}}
    stored = StoredMessage(raw)
    assert stored.raw is raw
    assert stored.origin.raw is ORIGIN
    assert stored.copy_fields(without=("id", "origin")) == {"data": [2]}
    changed = stored.with_text("bye").with_fields({"id": "M2"})
    assert json.dumps(changed.raw) == json.dumps(raw).replace("hello", "bye").replace("M1", "M2")
