"""Telling an outage from a node's own answer, after an error has crossed hubs."""

import random

import pytest
from support.babel_plugin import word_error

from sotbus.errors import Busy, FilingFailed, MountHung, Refused
from sotbus.links import public
from sotbus.links.links import read_result
from sotbus.links.outages import is_unreachable
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.state.store.database import StoreError
from sotbus.wire import subcodes
from sotbus.wire.operations import HelloRequest
from sotbus.wire.resolve.errors import NotFound, ServiceDown
from sotbus.wire.response import read_response, refusal_payload


def passed_on(error, by, encode=refusal_payload):
    """Return the error as the node that asked ``by`` sees it."""
    response = read_response({"raised_by": by} | encode(error), by)
    with pytest.raises(Refused) as caught:
        read_result(by, HelloRequest(""), response)
    return caught.value


def expired(text="request expired: secret; nothing was filed"):
    error = FilingFailed(text)
    error.subcode = subcodes.EXPIRED
    return error


def random_words():
    chance = random.Random(1)
    return [word_error(chance, "ann.hub", "ann.laptop") for _ in range(300)]


def test_the_words_of_an_error_decide_nothing():
    def is_outage(error):
        return is_unreachable(passed_on(error, "ann.hub"), "ann.hub", "laptop")

    for words in random_words():
        assert is_outage(NotSentError(words)), words
        assert is_outage(passed_on(expired(words), "ann.laptop")), words
        assert not is_outage(passed_on(Refused(words, "unavailable"), "ann.laptop")), words
        assert not is_outage(passed_on(FilingFailed(words), "ann.laptop")), words


@pytest.mark.parametrize(
    ("make_error", "is_from_spoke", "is_outage"),
    [
        (lambda: NotSentError("ssh to secret failed", hint="ssh secret"), False, True),
        (lambda: OutcomeUnknownError("secret hung up"), False, True),
        (lambda: Busy("secret is busy"), False, True),
        (expired, True, True),
        (lambda: StoreError("the disk of /secret is full"), False, True),
        (lambda: MountHung("/secret does not respond"), False, True),
        (lambda: FilingFailed("cannot append to /secret for a guest"), False, True),
        (lambda: Refused("no forwarding", "op_denied"), False, False),
        (lambda: StoreError("the disk of /secret is full"), True, False),
        (lambda: FilingFailed("cannot open /secret"), True, False),
        (lambda: Refused("secret", "of_a_later_release"), True, False),
        (lambda: ServiceDown("queue"), True, False),
        (lambda: NotFound("unknown recipient x", hint="secret is open in that project"), True, False),
    ],
)
def test_a_colleagues_error_loses_its_private_words_and_keeps_its_meaning(make_error, is_from_spoke, is_outage):
    error = make_error()
    if is_from_spoke:
        error = passed_on(error, "bob.gpu")
    at_hub = passed_on(error, "bob.fs", public.filter_error)
    at_spoke = passed_on(at_hub, "ann.fs")
    assert "secret" not in f"{at_hub} {at_hub.hint}"
    assert is_unreachable(at_hub, "bob.fs", "bob.gpu") == is_outage
    assert is_unreachable(at_spoke, "ann.fs", "bob.gpu") == is_outage


@pytest.mark.parametrize("value", [7, ["a.b"], "x" * 1000])
def test_invalid_fields_of_a_peers_error_are_ignored(value):
    response = read_response({"error": "e", "subcode": value, "raised_by": value}, "a.b")
    assert (response.subcode, response.raised_by) == ("", "")
