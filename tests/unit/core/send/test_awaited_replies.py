"""A full mailbox accepts the first reply that its owner is waiting for, and no other."""

from contextlib import closing

import pytest
import trio
import trio.testing
from support.address_node import AddressNode, outgoing
from support.agents import U, V

from sotbus.comm import Box
from sotbus.core.send.awaited import GAP_S, RECONNECT_S, AwaitedReplies
from sotbus.state.filing.unread_limit import MailboxFull
from sotbus.state.values import Indexed, anonymous
from sotbus.wire.operations import SendRequest

ASKER = anonymous("ci", "u.vm")
QUESTION = Indexed("q", "instance", V, 0, 0, "q", "", "anon", "u.vm", "", "2020-01-01T00:00:00Z", "")


@pytest.fixture
def node(tmp_path):
    tmp_path.chmod(0o700)
    with closing(AddressNode(str(tmp_path), Box.here({}), max_unread=1)) as made:
        made.register(U)
        made.register(V)
        made.send(V, U, "this fills the mailbox")
        yield made


@pytest.mark.parametrize("key", [None, "k"])
def test_only_the_first_reply_is_accepted_even_before_the_first_poll(node, key):
    async def work(pipeline):
        question = outgoing(U, SendRequest(V, "ready?", key=key))
        question.wait_s = 600
        asked = node.receipts.recent[(await pipeline.send(question)).message_id]
        await pipeline.send(outgoing(V, SendRequest("", "first", re=asked.message_id), asked))
        with pytest.raises(MailboxFull):
            await pipeline.send(outgoing(V, SendRequest("", "second", re=asked.message_id), asked))

    node.run(work)


def test_a_reply_waits_for_its_asker_to_reconnect_after_a_restart(node):
    asked = node.receipts.index.find(node.send(U, V, "ready?").message_id)

    async def work(pipeline):
        is_refused = trio.Event()
        wait_for_asker = pipeline.awaited.wait_for_asker

        def note_refusal(*arguments):
            is_refused.set()
            return wait_for_asker(*arguments)

        async def reconnect():
            await is_refused.wait()
            with pipeline.awaited.polling(outgoing(U, SendRequest(V, "")).sender, asked.message_id, 30):
                await trio.sleep_forever()

        pipeline.awaited.wait_for_asker = note_refusal
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reconnect)
            await pipeline.send(outgoing(V, SendRequest("", "yes", re=asked.message_id), asked))
            nursery.cancel_scope.cancel()

    node.run(work)
    assert len(node.receipts.responses(asked, fresh=True)) == 1


def in_mock_time(test):
    return lambda: trio.run(test, AwaitedReplies(), clock=trio.testing.MockClock(autojump_threshold=0))


def is_awaited(awaited, question=QUESTION):
    """Look with a reply that fails, which leaves the wait as it was."""
    with pytest.raises(MailboxFull), awaited.answering(question) as found:
        raise MailboxFull("")
    return found


async def poll(awaited, wait_s, lasts_s):
    with awaited.polling(ASKER, "q", wait_s):
        await trio.sleep(lasts_s)
        assert is_awaited(awaited)


@in_mock_time
async def test_a_wait_lasts_between_two_polls_until_the_asker_stays_away(awaited):
    await poll(awaited, 30, 30)
    await trio.sleep(GAP_S - 1)
    assert is_awaited(awaited)
    await trio.sleep(1)
    assert not is_awaited(awaited)


@in_mock_time
async def test_a_wait_ends_with_the_askers_timeout(awaited):
    with awaited.asking(ASKER, "q", 30):
        assert is_awaited(awaited)
    await poll(awaited, 30, 30)
    assert not is_awaited(awaited)


@in_mock_time
async def test_a_wait_ends_when_the_asker_disconnects(awaited):
    with awaited.asking(ASKER, "q", 600):
        pass
    await poll(awaited, 30, 1)
    assert not is_awaited(awaited)


@in_mock_time
async def test_only_the_asker_can_wait(awaited):
    with awaited.polling(ASKER, "q", 30):
        assert not is_awaited(awaited, QUESTION._replace(sender=U))


@in_mock_time
async def test_a_reply_waits_briefly_and_only_for_a_question_from_before_the_start(awaited):
    assert not await awaited.wait_for_asker(QUESTION._replace(ts="2999-01-01T00:00:00Z"), 600)
    assert not await awaited.wait_for_asker(QUESTION, 600)
    assert trio.current_time() == RECONNECT_S
