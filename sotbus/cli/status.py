"""``sotbus status``: declaring what this session is doing."""

from __future__ import annotations

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.comm.session import work_state
from sotbus.lean_json import dumps

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace


def run_status(given: Namespace) -> int:
    state = work_state.declare(open_client(), given.state, " ".join(given.summary))
    if given.json:
        output.answer(dumps(state))
    else:
        summary = f" {output.shown(state['summary'])}" if state["summary"] else ""
        output.answer(f"@{state['handle']} [{state['state']}]{summary}")
    return 0
