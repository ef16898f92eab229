"""The search for the conversation that a new one has replaced, in a process that serves several terminals.

Such a process may not say which terminal shows which conversation. But if it ends a conversation as soon as its
terminal leaves it, that end coincides with the opening of the next one.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from sotbus.client.session.record import Records
from sotbus.machine import system
from sotbus.machine.processes import start_ticks

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record

EARLY_S, LATE_S = 1.0, 10.0
"""Seconds by which the old conversation's ``end`` hook may precede, or follow, the opening of the new one."""

WAIT_S = 4.0
"""Seconds after its opening for which a conversation waits for that hook. Its first prompt may be automatic."""

START_S = 10.0
"""Seconds that a new terminal may take to open its first conversation."""

POLL_S = 0.1


def wait_for_predecessor(call: HookCall, client: Client) -> None:
    """Give the conversation that the calling one may replace a moment to end, and to release its handle."""
    opened_at = call.fields.get("opened_at")
    if not isinstance(opened_at, int | float) or call.text("source") == "startup":  # which a new terminal reports too
        return
    deadline = time.monotonic() + min(WAIT_S, opened_at + WAIT_S - client.clock())
    while time.monotonic() < deadline:
        ended = find_predecessor(call, client)
        if ended is not None and client.registry.find(ended.handle) is None:
            return
        if ended is None and all(other.ended for other in _list_candidates(call, client)):
            return
        time.sleep(POLL_S)


def find_predecessor(call: HookCall, client: Client) -> Record | None:
    """Return the record of the conversation that ended when the calling one was opened, or None.

    It is the one that the input's ``forked_from`` names, or else one of the same folder.
    """
    opened_at = call.fields.get("opened_at")
    if not isinstance(opened_at, int | float):
        return None
    candidates = _list_candidates(call, client)
    ended = [other for other in candidates if other.ended and -EARLY_S <= other.since - opened_at <= LATE_S]
    last = max(ended, key=lambda other: other.turn.active_at, default=None)
    if last is not None and call.text("source") == "startup" and _has_new_terminal(client, last, opened_at):
        return None
    return last


def _has_new_terminal(client: Client, ended: Record, opened_at: float) -> bool:
    """Check whether a terminal of the project started just before ``opened_at``, and too late to have shown ``ended``.

    The conversation that was opened then is that terminal's first, and the other one's end is a coincidence.
    """
    from sotbus.client.session.unprompted import list_terminals

    earliest = max(ended.hooks.began_at, opened_at - START_S)
    for terminal in list_terminals(client):
        is_near = (terminal.harness, terminal.root) == (ended.harness, client.project.root)
        start = start_ticks(terminal.pid, client.box.proc)
        if is_near and start and earliest < client.clock() - system.age_s(int(start)) < opened_at:
            return True
    return False


def _list_candidates(call: HookCall, client: Client) -> list[Record]:
    """List the conversations of the caller's process that it could replace."""
    found = filter(None, Records(client.folder, client.box).read_current())
    others = [other for other in found if other.instance and other.process.matches(client.session.running_in)]
    if named := call.text("forked_from").lower():
        return [other for other in others if other.conversation == named]
    return [other for other in others if other.folder == call.folder]
