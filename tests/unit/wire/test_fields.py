"""Requests and results, to and from their payloads."""

import json
from dataclasses import field, replace
from enum import StrEnum

import pytest

from sotbus.errors import BadRequest
from sotbus.wire.compact_json import encode_json
from sotbus.wire.fields import Request, Result, convert
from sotbus.wire.operations import AckRequest, RegisterRequest, RepliesRequest, RowRequest, SendRequest
from sotbus.wire.results import MailboxStatus, Replies, SendResult

SENT = {"outcome": "delivered", "id": "m", "to": {"kind": "service", "address": "a", "live": True, "new": 1}, "new": 2}


def test_defaults_are_not_sent():
    assert RepliesRequest("m", wait_s=0).payload() == {"id": "m"}
    assert replace(SendRequest("", "x", None), re="m").payload() == {"to": "", "text": "x", "re": "m"}
    assert RegisterRequest(label="", handle=None).payload() == {"label": ""}


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (SendRequest, {"to": "a"}),
        (SendRequest, {"to": None, "text": "x"}),
        (SendRequest, {"to": "a", "text": "x", "expires_s": True}),
        (SendRequest, {"to": "a", "text": "x", "id": {}}),
        (SendRequest, {"to": "a", "text": "x", "op": "ack"}),
        (AckRequest, {"ids": [1]}),
        (AckRequest, {"ids": "m"}),
        (RepliesRequest, {"id": "m", "wait_s": "1"}),
    ],
)
def test_an_invalid_request_is_refused(kind, payload):
    with pytest.raises(BadRequest):
        kind.read(payload)


def test_the_sot_comm_socket_ignores_unknown_fields():
    assert RowRequest.read({"pid": 1, "start": 2, "new": 3}).payload() == {"pid": 1, "start": 2}


@pytest.mark.parametrize(("values", "named"), [((1,), {}), ((1, 2, 3), {}), ((1, 2), {"pid": 1}), ((1, 2), {"x": 1})])
def test_wrong_arguments_are_a_type_error(values, named):
    with pytest.raises(TypeError):
        RowRequest(*values, **named)


def test_a_result_has_attributes_and_keeps_exactly_the_received_fields():
    sent = SendResult.read({"ok": True, **SENT})
    assert (sent.to.address, sent.waits) == ("a", "")
    assert json.dumps(sent) == json.dumps(SENT)
    assert Replies.read({"replies": [{"from": "a", "at": "", "text": ""}]}).replies[0].from_ == "a"


@pytest.mark.parametrize("payload", [{}, SENT | {"to": "a"}, SENT | {"to": {}}, SENT | {"id": 1}])
def test_an_invalid_result_is_rejected(payload):
    with pytest.raises(ValueError):
        SendResult.read(payload)


def test_payloads_are_encoded_as_compact_strict_json():
    value = {"a\n": [1, -0.5, 1e-7, None, True, False, '☃"\x1b'], "b": {}}
    assert encode_json(value) == r'{"a\n":[1,-0.5,1e-07,null,true,false,"☃\"\u001b"],"b":{}}'
    with pytest.raises(ValueError):
        encode_json(float("inf"))


def test_the_values_of_a_mapping_are_typed():
    assert convert(dict[str, MailboxStatus], {"a": {"depth": 2}})["a"].depth == 2
    with pytest.raises(ValueError):
        convert(dict[str, int], {"a": "2"})


class Colour(StrEnum):
    RED = "red"


class Painted(Result):
    colour: Colour
    former: Colour | None = None
    coats: list[Colour] = []  # noqa: RUF012
    parts: dict[str, Colour] | None = None


class PaintRequest(Request[Painted], op="paint"):
    colour: Colour
    coats: list[Colour] = field(default_factory=list)


def test_a_result_gives_an_enums_members_and_keeps_the_received_strings():
    payload = {"colour": "red", "former": "red", "coats": ["red"], "parts": {"door": "red"}}
    painted = Painted.read(payload)
    assert painted.colour is painted.former is painted.coats[0] is painted.parts["door"] is Colour.RED
    assert repr(painted) == repr(payload)
    assert Painted.read({"colour": "red", "former": None}).former is None


def test_a_request_gives_an_enums_members():
    request = PaintRequest.read({"colour": "red", "coats": ["red"]})
    assert request.colour is request.coats[0] is Colour.RED
    assert encode_json(PaintRequest(Colour.RED).payload()) == '{"colour":"red"}'


@pytest.mark.parametrize("kind", [Painted, PaintRequest])
def test_a_value_that_an_enum_lacks_is_read_as_a_string(kind):
    read = kind.read({"colour": "teal", "coats": ["teal", "red"]})
    assert (read.colour, read.coats) == ("teal", ["teal", Colour.RED])


def test_an_enums_value_must_be_a_string():
    with pytest.raises(ValueError):
        Painted.read({"colour": 1})
    with pytest.raises(BadRequest, match="'coats' must be a list of strings"):
        PaintRequest.read({"colour": "red", "coats": [1]})
