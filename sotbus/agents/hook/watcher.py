"""``sotbus hook wait``: a background hook (the watcher) that waits until this box's node wakes the session.

When the hook exits with status 2, the agent program starts a turn with the text on the hook's standard error.
"""

from __future__ import annotations

import os
import sys
import time
from typing import TYPE_CHECKING

from sotbus.agents.hook.offer import Offer, offer_unread
from sotbus.agents.hook.presence import REFRESH_EVERY_S
from sotbus.agents.hook.reports import report_watcher
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.node_presence import is_contained
from sotbus.client.session.outbox import touch
from sotbus.client.session.record import OwnRecordEditor, is_replaced, load_own_record
from sotbus.errors import GateRefused, NeedsNode, SotbusError
from sotbus.machine.processes import is_alive
from sotbus.plugin.defaults import ancestry
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.hook_events import BOUNDS_S
from sotbus.wire.session_operations import WaitEnd, WaitRequest
from sotbus.wire.wording import WAKE

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.machine.processes import Process

WOKEN = 2
"""The exit status that wakes the session."""

AGAIN_S = 3.0
"""Delay before the next attempt if no node responds."""

LONGEST_S = 7 * 86_400.0

REPAIR_S = 30.0
"""Seconds between attempts to finish a registration that failed halfway, as on a disk that is almost full."""

RESUME_WAIT_S = BOUNDS_S["start"]
"""Seconds for which the watcher of a replaced conversation waits for a ``start`` hook to resume that conversation."""

RESUME_LOOK_S = 0.25

UNUSED = tuple(
    f"sotbus.{name}"
    for name in ("agents.mcp", "state", "links", "core", "supervision", "node", "admin", "testing", "terminal.screen")
)
"""The packages above this one in docs/architecture.md, which a watcher never imports. They are half of the code."""


def wait(call: HookCall, client: Client, note: Callable[[str], None]) -> int:
    """Wait until the node reports mail for this session, and return the hook's exit status.

    The status is ``WOKEN`` if there is mail. It is 0 if the session has ended, if ``/clear`` has replaced the
    conversation, or if a newer ``wait`` hook has replaced this one.

    If a request to the node fails, it is retried. Giving up would leave the session with no way to be woken, because an
    idle agent starts no new hook.

    :param note: called with the text of an error that prevents waiting, unless it repeats the previous one.

    *Errors*: GateRefused, OSError.
    """
    harnesses = ancestry(os.getpid()).layers()
    if not harnesses:
        note(
            "this hook was not started by a known agent, so there is no session to wake; see 'programs' in "
            "docs/harnesses.md"
        )
        return 0
    call.restart()
    pin_code(*UNUSED)
    if is_contained(client):
        _follow_name_in_thread(call, client)
    is_recorded, noted, stamp_at, register_at = False, "", 0.0, 0.0
    began_at = time.time()
    while is_alive(harnesses[0].pid, harnesses[0].start):
        if is_recorded and ((record := load_own_record(client)).ended or record.hooks.watcher not in (0, os.getpid())):
            return 0
        if not is_recorded and _stays_replaced(client, harnesses[0]):
            return 0
        try:
            is_recorded = is_recorded or _take_over(call, client, began_at if noted else 0.0)
            if not is_recorded:
                continue
        except (SotbusError, OSError) as error:
            if isinstance(error, GateRefused):
                raise
            noted = _note_once(note, noted, error)
        why, must_repair = "", not is_recorded and load_own_record(client).pending
        try:
            why = make_node_client(client).call(WaitRequest(), REPAIR_S if must_repair else LONGEST_S).why
        except SotbusError as error:
            if getattr(error, "no_session", False) and is_contained(client):
                if time.monotonic() >= register_at:  # seldom, since each refusal is logged
                    register_at = time.monotonic() + REFRESH_EVERY_S
                    _register_again(call, client)
            elif not isinstance(error, NeedsNode) and not error.outcome_unknown and is_recorded:
                noted = _note_once(note, noted, error)
        if why == WaitEnd.WOKEN:
            _announce(call, client, note)
            return WOKEN
        if why == WaitEnd.REPLACED and not must_repair:  # the watcher of an earlier conversation cannot do that
            if load_own_record(client).hooks.watcher != os.getpid():
                return 0
            continue  # an older watcher reached the node after this one
        if time.monotonic() >= stamp_at:
            stamp_at = time.monotonic() + REFRESH_EVERY_S
            _keep_live(client)
        time.sleep(AGAIN_S)
    return 0


def _follow_name_in_thread(call: HookCall, client: Client) -> None:
    """Follow the conversation's name while this process waits for mail. Do nothing if no thread can be started."""
    from copy import copy
    from threading import Thread

    from sotbus.agents.hook.renames import follow_name

    try:
        Thread(target=follow_name, args=(call, copy(client)), daemon=True).start()
    except RuntimeError:
        return


def _stays_replaced(client: Client, agent: Process) -> bool:
    """Check whether ``/clear`` has replaced this watcher's conversation, and no ``start`` hook brings it back.

    A watcher that starts late looks the same as one that starts with ``/resume``, ahead of the ``start`` hook.
    """
    deadline = time.monotonic() + RESUME_WAIT_S
    while is_replaced(client, load_own_record(client)):
        if time.monotonic() >= deadline or not is_alive(agent.pid, agent.start):
            return True
        time.sleep(RESUME_LOOK_S)
    return False


def _announce(call: HookCall, client: Client, note: Callable[[str], None]) -> None:
    """Write the wake line to standard error, and the mail to standard output if the agent can take it from there."""
    try:
        offer = offer_unread(call, client)
    except (SotbusError, OSError) as error:
        note(str(error))
        offer = Offer()
    unless = "unless it is shown below, " if offer.senders and call.fields.get("text_follows") is True else ""
    senders = offer.senders and f"it is{offer.senders}; "
    line = f"{WAKE}: {senders}{unless}{call.harness.how_to_read(is_wake=True)}"
    sys.stderr.write(f"{line}\n")
    if call.shows_text and offer.summary:
        output = offer.output(call, "wait", f"{WAKE}: {offer.text}" if offer.text else line)
        os.write(1, f"{output}\n".encode())


def _take_over(call: HookCall, client: Client, failing_since: float) -> bool:
    """Record this process as the session's only ``wait`` hook, which makes any earlier one exit.

    Join the bus first if the ``start`` hook has not done so yet. Return False if ``/clear`` has just replaced the
    conversation.

    :param failing_since: the time since which this has failed, as all hooks do on a full disk; or 0.

    *Errors*: SotbusError, OSError.
    """
    report_watcher(call, client)
    with OwnRecordEditor(client) as record:
        if is_replaced(client, record):
            return False
        record.hooks.watcher = os.getpid()
        if failing_since and not record.turn.activity:
            from sotbus.agents.hook.failure import note_missed

            note_missed(call, record, failing_since)
    return True


def _register_again(call: HookCall, client: Client) -> None:
    """Register a session in a container with a node that does not know it. Errors are ignored.

    The node finds any other session by its record.
    """
    try:
        with OwnRecordEditor(client) as record:
            record.pending = True
        report_watcher(call, client)
    except (SotbusError, OSError):
        return


def _keep_live(client: Client) -> None:
    """Refresh ``last_seen`` in the registry, so that the handle stays live even if no node runs to refresh it.

    Errors are ignored.
    """
    try:
        touch(client, client.identity().handle)
    except SotbusError:
        return


def _note_once(note: Callable[[str], None], before: str, error: Exception) -> str:
    if str(error) != before:
        note(str(error))
    return str(error)
