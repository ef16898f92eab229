"""``sotbus hook``: what a harness calls when a session, a turn or a tool use begins or ends.

It never fails a turn: whatever goes wrong, the exit status is 0 and nothing is printed that the harness would obey. The
reason is one line on standard error and in ``state/hooks.log`` of the comm folder.
"""

from __future__ import annotations

import os

from sotbus.cli.context import open_client, this_box
from sotbus.hook.call import HookCall
from sotbus.hook.deadline import end_after
from sotbus.hook.events import BOUNDS_S, handle
from sotbus.hook.log import HookLog

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace


def run_hook(given: Namespace) -> int:
    """Handle one event. Always 0."""
    if os.environ.get("SOT_COMM_HOOKS") == "off":
        return 0
    event, harness = given.event, given.harness
    log = HookLog(f"{event} --harness {harness}")
    if event != "wait" and event not in BOUNDS_S:
        log(f"unknown event; expected one of {', '.join(BOUNDS_S)}")
        return 0
    try:
        if event == "wait":
            return _wait(harness, log)
        done = end_after(BOUNDS_S[event])
        call = _read_call(harness, log)
        text = handle(event, call, this_box(), log)
        done()
        if text:
            os.write(1, text.encode() + b"\n")
    except KeyboardInterrupt:
        return 0
    except Exception as error:  # the turn goes on whatever this is
        log(str(error) or type(error).__name__)
    return 0


def _read_call(harness: str, log: HookLog) -> HookCall:
    """Read the hook's input, and change to the session's folder unless that was removed."""
    call = HookCall.read(harness, 0, os.environ, log)
    if os.path.isdir(call.folder):
        os.chdir(call.folder)
    return call


def _wait(harness: str, log: HookLog) -> int:
    """Wait for mail in the background; 2 wakes the session. What goes wrong wakes nobody."""
    from sotbus.hook.watcher import wait

    call = _read_call(harness, log)
    if not call.is_interactive:
        return 0
    client = open_client(environ=call.environ)
    client.notify, log.folder, log.prints = log, client.folder, not client.session.harness
    return wait(call, client, log)
