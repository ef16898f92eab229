"""``sotbus hook``: the command that an agent program runs when a session, a turn or a tool use begins or ends.

A hook never makes the agent's turn fail. After an error the exit status is 0, and nothing is printed that the agent
program would act on. The error is logged on standard error and in ``state/hooks.log`` in the comm folder (by default
``~/.sot-comm``).
"""

from __future__ import annotations

import gc
import os
from typing import TYPE_CHECKING

from sotbus.agents.hook.call import HookCall, HookLog, end_after, read_input
from sotbus.agents.hook.events import handle
from sotbus.cli.context import open_client, this_box
from sotbus.config import loader
from sotbus.errors import PluginError
from sotbus.plugin.base_harness import UnknownHarness
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.defaults import harnesses
from sotbus.plugin.harnesses import harness_named
from sotbus.wire.hook_events import BOUNDS_S

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.machine.box import Box


def declare_hook(parser: Parser) -> None:
    parser.describe(
        "Called by the hooks that 'sotbus hooks install' sets up. Reads the hook's JSON on standard input, and prints "
        "the response for the agent. The event 'wait' waits for mail, and exits with 2 to wake the session.",
        "  echo '{}' | sotbus hook turn-end --harness claude\n\n"
        "SOT_COMM_HOOKS=off disables all hooks; SOT_COMM_HOOKS=quiet disables only the greeting at session start.\n"
        "exit status: 0, except for a wake; errors go to standard error and to state/hooks.log in the comm folder",
    )
    parser.usage_status = 0  # Claude Code treats a hook's exit status 2 as a refusal
    parser.add("event", f"one of {', '.join(BOUNDS_S)}, wait", metavar="EVENT")
    parser.add("--harness", "the calling agent, such as claude", metavar="NAME", required=True)


def run_hook(given: Namespace) -> int:
    """Handle one hook event of a coding agent, and return the exit status.

    The status is always 0, except that the event ``wait`` returns 2 to wake the session.
    """
    if os.environ.get("SOT_COMM_HOOKS") == "off":
        return 0
    event, harness = given.event, given.harness
    log = HookLog(f"{event} --harness {harness}")
    if event != "wait" and event not in BOUNDS_S:
        log(f"unknown event; expected one of {', '.join(BOUNDS_S)}, wait")
        return 0
    try:
        done = end_after(BOUNDS_S.get(event, BOUNDS_S["start"]))
        box = this_box()
        call, config = _read_call(event, harness, box, log)
        if call.is_ignored or event == "wait":
            done()
            return 0 if call.is_ignored else _wait(call, log)
        text = handle(event, call, box, config, log)
        done()
        if text:
            os.write(1, call.harness.adapt_output(call.fields, text).encode() + b"\n")
    except KeyboardInterrupt:
        return 0
    except Exception as error:  # no error may fail the turn
        log(str(error) or type(error).__name__)
    return 0


def _read_call(event: str, name: str, box: Box, log: HookLog) -> tuple[HookCall, loader.Config]:
    """Read the hook's input and the config file, and return both.

    Also change to the session's working directory, if it still exists.
    """
    given, data = read_input(0, log)
    config = loader.load_own(os.environ, box.declared_host, lenient=True)
    plugins = Catalog.of(config, os.environ, box.declared_host, lambda error: log(str(error)))
    harnesses.register(plugins.harnesses())
    try:
        harness = harness_named(name)
    except PluginError as error:  # the session can still join
        log(str(error))
        harness = UnknownHarness(name)
    call = HookCall(harness, event, given, os.environ, data)
    if os.path.isdir(call.folder):
        os.chdir(call.folder)
    return call, config


def _wait(call: HookCall, log: HookLog) -> int:
    """Wait for mail as a background hook, and return the exit status.

    Status 2 wakes the session. An error never results in that status.
    """
    from sotbus.agents.hook.watcher import wait

    if not call.is_interactive or call.is_unprompted:
        return 0
    gc.enable()
    client = open_client(lenient=True, environ=call.environ)
    client.notify, log.folder, log.prints = log, client.folder, not client.session.harness
    return wait(call, client, log)
