"""The grammar of addresses, and labels: every vector, and properties over all text."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.paths import VECTORS

from sotbus.errors import BadRequest, BadSender
from sotbus.wire.address import Address, Instance, Name, Subagent, is_service, parse
from sotbus.wire.label import clean, clean_from, shown

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


def cases(name: str) -> list[Any]:
    found: list[Any] = json.loads((VECTORS / f"{name}.json").read_text())["cases"]
    assert found
    return found


def described(address: Address) -> dict[str, Any]:
    """An address as a vector describes it."""
    recipient = address.recipient
    node = {"node": address.node or None}
    if isinstance(recipient, Name):
        return {**node, "kind": "name", "name": recipient.text, "service": is_service(recipient.text)}
    if isinstance(recipient, Subagent):
        parent = recipient.parent
        return {**node, "kind": "subagent", "id": parent.uuid, "fork": parent.fork, "child": recipient.child}
    return {**node, "kind": "instance", "id": recipient.uuid, "fork": recipient.fork}


@pytest.mark.spec("X1", "X2", "X3", "X4", "X5", "X6")
@pytest.mark.parametrize("case", cases("addresses"), ids=lambda case: ascii(case["address"])[:44])
def test_address(case: dict[str, Any]) -> None:
    expected = dict(case)
    text = expected.pop("address")
    if "error" in expected:
        with pytest.raises(BadRequest, match="not an address"):
            parse(text)
    else:
        assert described(parse(text)) == expected


NAMES = st.text(st.sampled_from("aB7-_~/.: @·\n＠é"), max_size=12)
ALIKE = st.sampled_from([U, U.upper(), U[:-1], f"{U}~2", f"{U}~1", f"{U}/c", "svc:", ""])


@given(st.one_of(st.text(max_size=80), st.builds("{}{}{}".format, ALIKE, NAMES, ALIKE)))
@example(f"{U.upper()}~2/Code Reviewer@Alice.WS")
def test_a_printed_address_parses_to_the_same_address(text: str) -> None:
    try:
        address = parse(text)
    except BadRequest:
        return
    assert parse(str(address)) == address
    assert str(parse(str(address))) == str(address)
    assert str(address).lower() == text.lower(), "and nothing but the case of an ID was changed"


def test_a_child_and_a_name_have_a_length_limit() -> None:
    assert parse(f"{U}/{'é' * 64}").recipient == Subagent(Instance(U), "é" * 64)
    for text in (f"{U}/{'é' * 65}", f"{U}/{chr(0xDC80)}", "x" * 1025, "a\udc80"):
        with pytest.raises(BadRequest):
            parse(text)


def test_an_error_says_what_is_wrong_and_what_to_write() -> None:
    with pytest.raises(BadRequest, match="begins with @") as caught:
        parse("@guard")
    assert "sotbus send @name" in caught.value.hint


@pytest.mark.spec("X14", "X15", "X16")
@pytest.mark.parametrize("case", cases("labels"), ids=lambda case: ascii(case["raw"])[:40])
def test_label(case: dict[str, Any]) -> None:
    assert clean(case["raw"]) == case["label"]


@pytest.mark.spec("X13", "X17")
@given(st.text(max_size=90))
@example("root · " + U)
@example("x" * 63 + " y")
def test_a_shown_sender_ends_with_its_attested_part_whatever_its_label(raw: str) -> None:
    attested = f"{Subagent(Instance(U, 2), 'c' * 128)}@{'n' * 200}"
    line = shown(clean(raw), attested)
    label, separator, rest = line.rpartition(" · ")
    assert rest == attested
    assert len(label) <= 64
    assert not {"·", "@"} & set(label)
    assert label.isascii()
    assert label.isprintable()
    assert bool(separator) == bool(label)
    assert clean(label) == (label or None), "a clean label is its own"


@pytest.mark.parametrize("raw", ["", "ci@box", "a·b", "svc:ci", "a/b", '""'])
def test_an_anonymous_sender_cannot_take_a_name_that_looks_attested(raw: str) -> None:
    with pytest.raises(BadSender):
        clean_from(raw)


def test_an_anonymous_sender_keeps_a_plain_name() -> None:
    assert clean_from(" nightly  build ") == "nightly build"
