"""Mail that a hook has shown counts as read only with proof that the model has received it."""

import json
from types import SimpleNamespace

import pytest

from sotbus.agents.hook.call import HookCall
from sotbus.agents.hook.offer import offer_unread, settle
from sotbus.client.session.join import join
from sotbus.client.session.mail import own_mailboxes
from sotbus.folder.settings import Settings
from sotbus.plugin.base_harness import BaseHarness

ORIGIN = {"kind": "instance", "id": "u", "node": "vm", "attested": True}


class Harness(BaseHarness):
    """An agent whose transcript is a text, so that it needs no file."""

    def has_shown(self, transcript, token):
        return token in transcript


@pytest.fixture
def session(world):
    """A session to which a hook has offered one message, and which has got another since."""
    client = world.client("lead", settings=Settings(wake_text=True))
    client.environ["XDG_CACHE_HOME"] = str(world.base / "cache")
    handle = join(client, name="lead").handle

    def call(**fields):
        return HookCall(Harness(), "tool", {"shows_text": True, **fields}, client.environ)

    def deliver(text):
        with world.inbox(handle).open("a") as inbox:
            print(json.dumps({"from": "u@vm", "to": handle, "msg": text, "sotbus": {"origin": ORIGIN}}), file=inbox)

    def unread_after_hook(**fields):
        settle("tool", call(**fields), client)
        return [json.loads(line)["msg"] for line in own_mailboxes(client).read(print)[0].lines]

    deliver("offered")
    token = offer_unread(call(), client).token
    deliver("later")
    return SimpleNamespace(token=token, unread_after_hook=unread_after_hook)


def test_only_an_extensions_report_of_the_token_marks_the_mail_as_read(session):
    for fields in ({}, {"shown": []}, {"shown": ["another token"]}):
        assert session.unread_after_hook(**fields) == ["offered", "later"], fields
    assert session.unread_after_hook(shown=[session.token]) == ["later"]


def test_only_a_transcript_with_the_token_marks_the_mail_as_read(session):
    assert session.unread_after_hook(transcript_path="another token") == ["offered", "later"]
    assert session.unread_after_hook(transcript_path=session.token) == ["later"]
