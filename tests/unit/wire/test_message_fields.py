"""The table of a message's fields agrees with the options of a send, and with what other users may see."""

import hashlib
import math

import pytest

from sotbus.core.send.repeats import hash_content
from sotbus.links import public
from sotbus.state.values import Outgoing, anonymous
from sotbus.wire import message_fields, quotations
from sotbus.wire.message_fields import FIELDS, REPEATED_FIELDS, REQUEST_FIELDS, SENT_FIELDS
from sotbus.wire.notices import NoticeKind
from sotbus.wire.sending import SEND_OPTIONS, SendKeywords, SendRequest

PRIVATE_FIELDS = {"notified": "only a node of the same user acts on it"}
"""The fields that are dropped from mail for another user, each with the reason why its recipient does not miss it."""

OPTIONS_FOR_THE_NODE = {"id", "key", "child", "expires_s", "expect_s", "hold"}
"""The options on which the sender's node acts, instead of storing them as they are."""


def hash_of(text, **fields):
    return hash_content(Outgoing(anonymous("ci", "u.vm"), "b", text, fields, math.inf))


@pytest.mark.parametrize("name", FIELDS)
def test_each_field_reaches_other_users_or_is_private_on_purpose(name):
    is_public = name in public.filter_request("bob.fs", "send", {"sotbus": {name: {}}})["sotbus"]
    assert is_public != (name in PRIVATE_FIELDS), "list it either in sotbus.links.public.MESSAGE or in PRIVATE_FIELDS"


@pytest.mark.parametrize("name", SEND_OPTIONS)
def test_each_option_is_in_the_request_and_in_python_and_has_an_effect(name):
    assert name in SendRequest.defaults
    assert name in SendKeywords.__annotations__ or name == "child"  # a program has no subagents
    assert name in REQUEST_FIELDS or name in OPTIONS_FOR_THE_NODE, "give it a row with from_request in FIELDS"


def test_each_python_keyword_is_an_option():
    assert SendKeywords.__annotations__.keys() <= SEND_OPTIONS.keys()


def test_what_a_sender_sets_crosses_links():
    assert set(REQUEST_FIELDS) <= SendRequest.defaults.keys()
    assert all(FIELDS[name].crosses for name in (*SENT_FIELDS, *REPEATED_FIELDS))


def test_a_message_without_repeated_fields_has_the_stored_hash_of_its_text():
    others = dict.fromkeys(FIELDS.keys() - REPEATED_FIELDS, True)
    assert hash_of("café", **others) == hashlib.sha256("café".encode()).digest()


def test_a_repeated_field_is_compared_by_its_value(monkeypatch):
    monkeypatch.setattr(message_fields, "REPEATED_FIELDS", ("files",))
    first = hash_of("x", files=[{"name": "a", "size": 1}])
    assert first == hash_of("x", files=[{"size": 1, "name": "a"}])
    assert first not in (hash_of("x", files=[{"name": "a", "size": 2}]), hash_of("x"))
    assert hash_of("x", files=[]) == hash_of("x")  # held mail does not store an empty value


def test_a_nested_field_is_passed_on_beside_the_flat_notice(monkeypatch):
    monkeypatch.setattr(quotations, "SENT_FIELDS", (*SENT_FIELDS, "files"))
    notice = {"kind": NoticeKind.ANSWER, "quiet": True}
    stored = notice | quotations.pack_fields({"quiet": True, "files": [{"name": "a"}]})
    assert quotations.unpack_fields(stored) == {"notice": notice, "quiet": True, "files": [{"name": "a"}]}
