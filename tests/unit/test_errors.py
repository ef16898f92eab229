"""Errors keep their class, text and fields when a process pool pickles them."""

import pickle

import pytest

from sotbus.errors import BadRequest, Refused
from sotbus.links.outages import RateLimited
from sotbus.node.handlers.authentication import NoSession
from sotbus.wire.resolve.errors import LIST_HINT, Ambiguous, unlisted


@pytest.mark.parametrize(
    "error",
    [
        BadRequest("invalid", hint="fix it"),
        Refused("no", "not_found", outcome_unknown=True),
        Ambiguous("two match", ["a@x", "a@y"]),
        unlisted("unknown recipient a"),
        RateLimited("too many", 3),
        NoSession("no ancestor"),
    ],
)
def test_error_survives_pickling(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), copy.code, vars(copy)) == (type(error), str(error), error.code, vars(error))


def test_a_specific_hint_outranks_the_generic_one():
    error = unlisted("unknown recipient a")
    assert (error.hint, error.specific_hint) == (LIST_HINT, "")
    error.hint = "send to b"
    error.generic_hint = "use a@NODE"
    assert error.hint == "send to b"
