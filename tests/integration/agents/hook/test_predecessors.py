"""A conversation of Codex's daemon replaces the one that ended when it was opened."""

import json
import time

import pytest
from support.agent_world import Codex, conversation
from support.world import until


def open_thread(old, source, *, age_s=0):
    """Start a conversation in the process of another. Its ID tells when it was opened."""
    digits = f"{int((time.time() - age_s) * 1000):012x}"
    new = Codex(old.desk, old.agent, f"{digits[:8]}-{digits[8:]}-7000-8000-000000000000")
    new.transcript.write_text(json.dumps({"payload": {"forked_from_id": old.conversation}}) + "\n")
    return new, lambda: new.hook("start", source=source)


@pytest.fixture
def second(desk):
    """Return a conversation whose handle no new one would get, since the project's first handle is free."""
    first = desk.codex(conversation(1))
    made = desk.codex(conversation(2), first.agent)
    first.exit()
    return made


@pytest.mark.quick
def test_a_fork_gets_the_handle_and_mail_of_an_original_that_has_ended(desk, second):
    copy, start = open_thread(second, "fork")
    second.exit()
    assert desk.send(second.conversation, "waiting") == "queued"
    start()
    assert copy.whoami()["handle"] == "project-vm-2"
    assert until(copy.poll) == ["waiting"]


def test_a_fork_beside_its_original_gets_its_own_handle(second):
    copy, start = open_thread(second, "fork", age_s=60)
    start()
    assert (copy.whoami()["handle"], second.whoami()["handle"]) == ("project-vm", "project-vm-2")


def test_a_new_conversation_does_not_replace_one_that_ended_at_another_time(second):
    new, start = open_thread(second, "clear", age_s=60)
    second.exit()
    start()
    assert new.whoami()["handle"] == "project-vm"
