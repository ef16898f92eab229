"""``sotbus status``: declaring what this session is doing, and its topics."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.message_text import read_note
from sotbus.client.session import work_state

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser


def declare_status(parser: Parser) -> None:
    parser.describe(
        "Set this session's work state, which 'sotbus recipients' shows. The summary is one line of at most "
        f"{work_state.MAX_SUMMARY_CHARACTERS} characters; its words are joined by spaces. Omitting it clears the "
        "previous summary. --topics needs no state.",
        "  sotbus status working 'moving the parser to its own crate'\n"
        "  sotbus status blocked 'which database? see my mail'\n"
        "  sotbus status idle\n"
        "  sotbus status --topics 'parser, gpu'\n\n"
        "exit status: 0 success, 1 failure or not joined, 2 usage error",
    )
    parser.add("state", "the new state", nargs="?", choices=work_state.STATES)
    parser.add("summary", "a short description of the work", nargs="*", default=(), metavar="SUMMARY")
    about = "replace this session's topics, at which 'sotbus send --topic' reaches it; '' removes them"
    parser.add("--topics", about, metavar="LIST")
    parser.flag("--json", "print the new state as one JSON object")
    parser.read = _read_status


def _read_status(parser: Parser, words: list[str]) -> Namespace:
    given = read_note(parser, words)
    if given.state is None and given.topics is None:
        parser.error("the following arguments are required: state")
    return given


def run_status(given: Namespace) -> int:
    client = open_client()
    summary = work_state.check_summary(" ".join(given.summary))
    changed: dict[str, object] = {}
    if given.topics is not None:
        from sotbus.client.session.topics import set_topics

        handle, topics = set_topics(client, given.topics)
        changed.update(handle=handle, topics=topics)
        if not given.json:
            output.answer(output.shown(f"@{handle} topics: {', '.join(topics) or 'none'}"))
    if given.state is not None:
        state = work_state.declare(client, given.state, summary)
        changed.update(state)
        if not given.json:
            output.answer(output.shown(f"@{state['handle']} [{state['state']}] {summary}".rstrip()))
    if given.json:
        output.answer(json.dumps(changed))
    return 0
