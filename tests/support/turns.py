"""Steps of a simulated agent that reads a question, and answers it only on its screen."""

import json

QUICK = {"TEST_QUIET_S": "0.3"}
"""The environment of a node that ends a wait after this many seconds, instead of ten."""

WORDS = "All 12 tests pass."


def read_question(session):
    """Begin a turn, wait for one message, and return its ID."""
    session.begin_turn()
    status, out, errors = session.run("poll", "--json", "--wait", "30s")
    assert status == 0, errors
    return json.loads(out)["sotbus"]["id"]


def finish(session, words=WORDS, **given):
    """End a turn, and ignore the reminder that must follow."""
    assert "sotbus reply" in session.hook("turn-end", last_assistant_message=words, **given)
    assert session.end_turn(last_assistant_message="Nothing to add.", **given) == ""
