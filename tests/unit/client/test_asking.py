"""The renewal of a question whose key has found a request that will not run."""

import time

import pytest

from sotbus.client.asking import SentQuestion
from sotbus.client.waiting import WaitResult, run_blocking
from sotbus.errors import NeedsNode
from sotbus.wire.sending import SendRequest, SendResult


def answer(resent, *, age_s=0, failure=None, **options):
    """Return the answer to a question whose first request, ``old``, will not run."""

    async def wait(awaited, _):
        return WaitResult("not run", will_not_run=True) if awaited.id == "old" else WaitResult("done")

    async def send(request):
        if failure:
            raise failure
        resent.append(request)
        return SendResult(id="new")

    request = SendRequest("stage", "move", wait_s=600, **options)
    question = SentQuestion(request, SendResult(id="old"), time.monotonic() - age_s)
    return run_blocking(question.wait_for_answer(wait, send)).line


def test_a_renewed_question_has_the_rest_of_its_expiry():
    resent = []
    assert answer(resent, age_s=100, key="k", expires_s=300) == "done"
    assert 150 < resent[0].expires_s < 200


@pytest.mark.parametrize("options", [{}, {"key": "k", "id": "old"}, {"key": "k", "expires_s": 5, "age_s": 5}])
def test_a_question_without_a_key_with_its_own_id_or_past_its_expiry_is_not_renewed(options):
    resent = []
    assert (answer(resent, **options), resent) == ("not run", [])


def test_a_question_whose_wait_ran_out_during_its_send_times_out():
    assert answer([], age_s=600) is None


def test_a_failed_renewal_says_what_became_of_the_first_request():
    with pytest.raises(NeedsNode, match="old will not run") as caught:
        answer([], key="k", failure=NeedsNode("nothing was sent"))
    assert not caught.value.outcome_unknown
