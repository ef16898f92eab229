"""``sotbus status``: declaring what this session is doing, and its topics."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.client.session import work_state

if TYPE_CHECKING:
    from argparse import Namespace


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
