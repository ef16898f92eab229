"""``sotbus notify``: have the node send a test notification, and say what failed."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.bridge import own_node
from sotbus.cli.context import this_box
from sotbus.client.connection import NoDaemonError
from sotbus.client.served_folder import OtherFolderError
from sotbus.client.session.autostart import start_hint
from sotbus.config.loader import setup_record
from sotbus.errors import EX_FAILED, ConfigError, NeedsNode, SotbusError, UsageError
from sotbus.wire.operations import NotifyRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser

WAIT_S = 40.0
"""Seconds to wait for the node, which gives each notifier 30."""


def declare_notify(parser: Parser) -> None:
    parser.describe(
        "Have the node send a test notification, and report what failed. The node notifies you of mail in your inbox, "
        "and of work that is stuck. It uses the plugin 'apprise', or else the config's [wake] command. A URL is a "
        "secret, so --add reads it from a prompt or from standard input.",
        "  sotbus notify --add       ask for an Apprise URL, such as ntfys://ntfy.sh/TOPIC, test it and store it\n"
        "  sotbus notify             send a test\n"
        "  sotbus notify --remove    undo --add\n\n"
        "exit status: 0 success, 1 not sent to every destination or not changed, 2 usage error",
    )
    change = parser.add_mutually_exclusive_group()
    parser.flag("--add", "store a URL, enable the plugin and send a test", group=change)
    parser.flag("--remove", "remove a URL; with the last one, disable the plugin", group=change)
    parser.flag("--all-boxes", "do the same on your linked boxes, over ssh, without asking")
    parser.flag("--json", "print one JSON array of {name, sent, problem, warning, hint}; after a change, one object")


def run_notify(given: Namespace) -> int:
    if given.add or given.remove:
        from sotbus.cli.notify_urls import change_urls

        return change_urls(given)
    if given.all_boxes:
        raise UsageError("sotbus notify: --all-boxes needs --add or --remove")
    return _send_test(given)


def _send_test(given: Namespace) -> int:
    """Send the test through the node, whose environment and settings may differ from this command's."""
    box = this_box()
    try:
        notifiers = own_node(box).call(NotifyRequest(test=True), WAIT_S).notifiers
    except OtherFolderError:
        raise
    except NoDaemonError as error:
        raise NeedsNode(str(error), hint=start_hint(setup_record(os.environ, box.declared_host))) from error
    if not notifiers:
        raise ConfigError(
            "the running node is not configured to send notifications",
            hint="run 'sotbus notify --add'; or set [wake] command and [human] inbox, and restart the node",
        )
    if given.json:
        output.out(json.dumps(notifiers))
    for notifier in () if given.json else notifiers:
        if not notifier.problem:
            output.out(f"sent through {output.shown(notifier.name)}")
        if found := "; ".join(filter(None, (notifier.problem, notifier.warning))):
            prefix = "FAILED: " if notifier.problem else "warning: "
            output.report(SotbusError(f"{notifier.name}: {found}", hint=notifier.hint), prefix)
    if not any(notifier.problem for notifier in notifiers):
        return 0
    _compare_variables(setup_record(os.environ, box.declared_host))
    return EX_FAILED


def _compare_variables(record_path: str) -> None:
    from sotbus.admin.setup.node_variables import differing
    from sotbus.admin.setup.record import SetupRecord

    if names := differing(SetupRecord.load(record_path)):
        output.err(f"note: the node lacks this shell's {', '.join(names)}; 'sotbus node restart' passes them on")
