"""The node's shortcut to a first reply agrees with the mailboxes, or leaves the answer to them."""

from contextlib import closing
from pathlib import Path

import pytest
from support.address_node import AddressNode, outgoing
from support.agents import U, V

from sotbus.comm import Box
from sotbus.core.send import questions
from sotbus.errors import SotbusError
from sotbus.wire.operations import SendRequest


@pytest.fixture
def node(tmp_path):
    tmp_path.chmod(0o700)
    with closing(AddressNode(str(tmp_path), Box.here({}))) as made:
        made.register(U)
        made.register(V)
        yield made


async def ask(pipeline, **options):
    return (await pipeline.send(outgoing(U, SendRequest(V, "ready?", **options)))).message_id


async def reply(node, pipeline, asked, text, **options):
    new = outgoing(V, SendRequest("", text, re=asked, **options), node.receipts.recent[asked])
    return await pipeline.send(new)


def find(pipeline, asked, session=U):
    return pipeline.questions.find(outgoing(session, SendRequest(V, "")).sender, asked)


@pytest.mark.parametrize("key", [None, "k"])
def test_a_waiter_gets_the_first_reply_as_it_is_stored(node, key):
    async def work(pipeline):
        asked = await ask(pipeline)
        question = find(pipeline, asked)
        assert question.is_open
        await reply(node, pipeline, asked, "first\nü", key=key)
        await reply(node, pipeline, asked, "second")
        return question.reply

    line = node.run(work)
    assert line == Path(node.targets["instance"].folder.inbox(U)).read_bytes().splitlines()[0]


def test_a_later_wait_must_search_since_the_reply_may_have_been_pruned(node):
    async def work(pipeline):
        asked = await ask(pipeline)
        await reply(node, pipeline, asked, "yes")
        return find(pipeline, asked)

    question = node.run(work)
    assert (question.is_open, question.reply) == (False, b"")


def test_another_session_is_not_given_the_reply(node):
    async def work(pipeline):
        asked = await ask(pipeline)
        question = find(pipeline, asked, V)
        await reply(node, pipeline, asked, "yes")
        return question

    assert node.run(work).reply == b""


@pytest.mark.parametrize("option", ["id", "key"])
def test_a_question_that_is_repeated_after_a_restart_may_have_a_reply(node, option):
    async def work(pipeline):
        return find(pipeline, await ask(pipeline, **{option: "q1"}))

    node.run(work)
    assert not node.run(work).is_open


def test_a_failed_reply_leaves_the_answer_to_the_mailboxes(node):
    async def work(pipeline):
        asked = await ask(pipeline)
        question = find(pipeline, asked)
        Path(node.targets["instance"].folder.inbox(U)).mkdir()
        with pytest.raises(SotbusError):
            await reply(node, pipeline, asked, "yes")
        return question

    question = node.run(work)
    assert (question.is_open, question.reply) == (False, b"")


def test_a_repeated_reply_reports_no_line_since_the_stored_one_is_older(node):
    async def work(pipeline):
        asked = await ask(pipeline)
        await reply(node, pipeline, asked, "yes", key="k")
        return await reply(node, pipeline, asked, "yes", key="k")

    assert node.run(work).reply_line == b""


def test_a_waiter_must_search_once_its_question_is_no_longer_followed(node, monkeypatch):
    async def work(pipeline):
        question = find(pipeline, await ask(pipeline))
        await ask(pipeline)
        return question

    monkeypatch.setattr(questions, "MAX_OPEN", 1)
    assert not node.run(work).is_open
