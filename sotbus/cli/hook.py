"""``sotbus hook``: what a harness calls when a session, a turn or a tool use begins or ends.

It never fails a turn: whatever goes wrong, the exit status is 0 and nothing is printed that the harness would obey. The
reason is one line on standard error and in ``state/hooks.log`` of the comm folder.
"""

from __future__ import annotations

import os

from sotbus.hook.call import HookCall
from sotbus.hook.deadline import end_after
from sotbus.hook.events import BOUNDS_S, handle
from sotbus.hook.log import HookLog
from sotbus.machine.box import Box

HELP = f"""usage: sotbus hook EVENT --harness NAME

What the hooks of a coding agent call; 'sotbus hooks install' sets them up. It reads the hook's JSON on standard input,
and prints what the agent's program is to read.

options:
  --harness NAME   the program that calls: claude, codex, or a plugin's
  --help           print this

events: {", ".join(BOUNDS_S)}; 'wait' waits for mail, and ends with 2 to wake the session

examples:
  echo '{{}}' | sotbus hook turn-end --harness claude

SOT_COMM_HOOKS=off turns all hooks off, and SOT_COMM_HOOKS=quiet the line that a session begins with.
exit status: always 0; what went wrong is on standard error, and in state/hooks.log of the comm folder"""


def run_hook(words: list[str], box: Box | None) -> int:
    """Handle one event. Always 0."""
    if "--help" in words or "-h" in words:
        from sotbus.cli import output

        output.out(HELP)
        return 0
    if os.environ.get("SOT_COMM_HOOKS") == "off":
        return 0
    log = HookLog(" ".join(words))
    event, option, harness = words if len(words) == 3 else ("", "", "")
    if event == "wait" and option == "--harness":
        return _wait(harness, box, log)
    if event not in BOUNDS_S or option != "--harness":
        log(f"it takes EVENT --harness NAME, and the event is one of {', '.join(BOUNDS_S)}")
        return 0
    done = end_after(BOUNDS_S[event])
    try:
        call = _read_call(harness, log)
        text = handle(event, call, box or Box.here(os.environ), log)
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


def _wait(harness: str, box: Box | None, log: HookLog) -> int:
    """Wait for mail in the background; 2 wakes the session. What goes wrong wakes nobody."""
    from sotbus.cli.main import open_client
    from sotbus.hook.watcher import wait

    try:
        call = _read_call(harness, log)
        if not call.is_interactive:
            return 0
        client = open_client(box, environ=call.environ)
        client.notify, log.folder, log.prints = log, client.folder, not client.session.harness
        return wait(call, client, log)
    except KeyboardInterrupt:
        return 0
    except Exception as error:
        log(str(error) or type(error).__name__)
    return 0
