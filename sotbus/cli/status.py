"""``sotbus status``: what this session is doing."""

from __future__ import annotations

import json
from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.comm.session import work_state


def run_status(given: Namespace) -> int:
    state = work_state.declare(open_client(), given.state, " ".join(given.summary))
    if given.json:
        output.answer(json.dumps(state, ensure_ascii=True))
    else:
        summary = f" {output.shown(state['summary'])}" if state["summary"] else ""
        output.answer(f"@{state['handle']} [{state['state']}]{summary}")
    return 0
