"""``sotbus node``: show the state of this box's node, stop it, or restart it."""

from __future__ import annotations

import json
import os
from argparse import SUPPRESS
from typing import TYPE_CHECKING, Any

from sotbus.cli import caller, output
from sotbus.cli.bridge import own_node
from sotbus.cli.context import open_client, this_box
from sotbus.client.connection import RESTART_HINT, NoDaemonError, version_problem
from sotbus.client.node import SOCKET
from sotbus.client.served_folder import OtherFolderError
from sotbus.client.session.autostart import caller_refusal, start_hint, uses_host_node
from sotbus.client.session.node_presence import why_out_of_reach
from sotbus.config.loader import load_own, setup_record
from sotbus.errors import EX_FAILED, NeedsNode, SotbusError, UsageError
from sotbus.machine import NO_NODE, system
from sotbus.machine.files import error_reason
from sotbus.plugin.entry_points import skipped_among
from sotbus.wire.kinds import Role
from sotbus.wire.operations import StatusRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.machine.box import Box
    from sotbus.wire.results import NodeStatus


def declare_node(parser: Parser) -> None:
    parser.describe(
        "Show the status of this box's node: its links with their state and round-trip time, message rates, filings "
        "by outcome, and queue depths. With an action, stop or restart the node.",
        "  sotbus node             show a summary\n"
        "  sotbus node --json      print the full status\n"
        "  sotbus node stop        stop it until the next restart, setup or reboot\n"
        "  sotbus node restart     stop it if it is running, then start it as 'sotbus setup' did",
    )
    parser.add("action", "the action (default: status)", nargs="?", choices=("status", "stop", "restart"))
    parser.flag("--json", "print one JSON object")
    parser.flag("--revive", SUPPRESS)  # for sotbus.node.keeper


def run_node(given: Namespace) -> int:
    """Print the node's status, or stop or restart the node. Exit with 1 if no node responds."""
    if given.revive:
        return _revive()
    box = this_box()
    if given.action in ("stop", "restart"):
        if given.json:
            raise UsageError(f"sotbus node: --json cannot be combined with {given.action}")
        return _control(given.action, box)
    daemon = own_node(box)
    try:
        response = daemon.call(StatusRequest())
    except OtherFolderError:
        raise
    except NoDaemonError as error:
        for note in skipped_among(
            load_own(os.environ, box.declared_host).plugins
        ):  # it would keep a node from starting
            output.report(note)
        hint = start_hint(setup_record(os.environ, box.declared_host))
        if os.environ.get(SOCKET) and uses_host_node(client := open_client()):
            hint = "; ".join(why_out_of_reach(client))
        raise NeedsNode(str(error), hint=hint) from error
    status = response.status
    if status is None:
        raise NeedsNode("the daemon on this box is not a sotbus node, and reports no status")
    if given.json:
        output.out(json.dumps(status, ensure_ascii=True).replace("\x7f", "\\u007f"))
    else:
        for line in format_status(status):
            output.out(line)
    if problem := version_problem(response.version):
        output.report(SotbusError(problem, hint=RESTART_HINT), "warning: ")
    return 0


def _revive() -> int:
    from sotbus.node.keeper import revive

    return 0 if revive(open_client()) else EX_FAILED


def _control(action: str, box: Box) -> int:
    from sotbus.admin.setup import node_steps
    from sotbus.admin.setup.control import NodeControl
    from sotbus.cli.watchdog import watchdog

    if action == "restart" and not system.may_run_node():
        raise SotbusError(NO_NODE)
    watchdog.stop()  # stopping and starting have their own deadlines
    node = NodeControl(box)
    if action == "restart" and not node.record.node:
        from sotbus.admin.link.pool import ensure_enrolled

        ensure_enrolled(box)
        if (node := NodeControl(box)).is_recorded:
            output.out(f"Joined the login pool, and started the node (pid {node.pid()}).")
            return 0
    if action == "restart" and not node.is_recorded:
        raise SotbusError(
            "no node is set up for this config and comm folder; nothing was stopped",
            hint="run 'sotbus setup'; or 'sotbus node stop', then 'sotbus serve'",
        )
    if action == "restart":  # a running node keeps its last valid files, and could not start again with invalid ones
        from sotbus.state.config import read

        read(node.record.node["environ"], None)
        if not node.record.unit and (refused := caller_refusal(node.client)):
            raise SotbusError(f"{refused[0]}; nothing was stopped", hint=refused[1])
    pid = node.stop(to_restart=action == "restart")
    output.out(f"Stopped the node (pid {pid})." if pid else "No node was running.")
    if action == "restart":
        if node_steps.plugin_variables(node.config):
            try:
                node_steps.record_config(node)
            except OSError as error:
                why = f"cannot save this shell's variables for the node: {error_reason(error)}"
                output.report(SotbusError(why, hint="if they have changed, fix that and restart it again"), "warning: ")
        node.start()
        output.out(f"Started the node (pid {node.pid()}).")
        if caller.called_as and node_steps.stops_at_logout(node):  # the login of 'sotbus on' ends with this command
            why = "linger is off, so the node stops again when this login ends"
            output.report(SotbusError(why, hint=f"run 'loginctl enable-linger' on {box.declared_host}"), "warning: ")
    elif node.is_recorded:
        output.out("Idle agents are not woken, and jobs are not reported, until you run 'sotbus node restart'.")
    return 0


def format_status(status: NodeStatus) -> list[str]:
    """Format the node's status as lines for the terminal."""
    shown = output.shown
    mail = status.mailboxes
    lines = [
        f"node      {shown(status.node)}, pid {status.pid}, up {_span(status.up_s)}",
        f"folder    {shown(status.comm_folder)} (lock record: {shown(status.record)}){_trouble(status)}",
        f"socket    {shown(status.socket)}, {status.clients} clients{_malformed(status)}",
        f"rows      {', '.join('@' + shown(row) for row in status.rows) or 'none'}",
        f"filings   {_counts(status.filings)}; {_rate(status.filings_per_s)} over the last minute",
        f"mailboxes {mail.depth} waiting, {mail.lines} lines in {mail.batches} batches, "
        f"{mail.syncs} syncs, longest wait {mail.longest_wait_s * 1000:.0f} ms",
    ]
    for handle, box in sorted(status.mailbox.items()):
        lines.append(f"mailbox   @{shown(handle)}: {box.depth} waiting, {box.queued_bytes} bytes")
    if status.woken:
        lines.append(f"woken     {_counts(status.woken)}")
    lines += [f"not woken {shown(session)}: {shown(why)}" for session, why in sorted(status.not_woken.items())]
    lines += _delivery_lines(status)
    lines += [
        f"fault     {output.colour(shown(fault.text), output.RED)}; count {fault.count}, last {_span(fault.last_s)} ago"
        for fault in status.plugin_faults
        if fault.current
    ]
    turned_away = {what: status.inbound.get(what, 0) for what in ("malformed", "refused")}
    if any(turned_away.values()):
        lines.append(f"inbound   {_counts(turned_away)} of {status.inbound.get('requests', 0)} requests from peers")
    if not status.links:
        lines.append("links     none")
    for link in status.links:
        if link.up:
            trip = f", round trip {link.round_trip_s * 1000:.1f} ms" if link.round_trip_s is not None else ""
            rates = f"{_rate(link.asked_per_s)} sent, {_rate(link.taken_per_s)} received"
            state = output.colour("up", output.GREEN) + f" for {_span(link.up_s or 0)}{trip}, {rates}"
        else:
            state = output.colour("down", output.RED) + (f", {shown(link.why)}" if link.why else "")
        if link.role == Role.LINK:
            state += "; sot-comm, only mail for @handles"
        for wrong in (link.clash, link.fault):
            if wrong:
                state += "; " + output.colour(shown(wrong), output.RED)
        where = f" at {shown(link.address)}" if link.address else ", incoming"
        lines.append(f"link      {shown(link.node)} ({link.role}{where}): {state}")
    return lines


def _delivery_lines(status: NodeStatus) -> list[str]:
    """Format a status line for each delivery plugin, which carries mail between nodes.

    A line shows the plugin's address or server, its fault, its restarts and the connections that it refused. The
    statistics come from plugins, so their types are checked before use.
    """
    lines = []
    restarts, statistics = status.restarts, status.deliveries
    for name in sorted(restarts | statistics):
        own = statistics.get(name, {})
        transport = own.get("transport")
        transport = transport if isinstance(transport, dict) else {}
        listening, refused, peers = (transport.get(key) for key in ("listening", "refused", "peers"))
        parts = [f"listening on {output.shown(listening)}"] if listening and isinstance(listening, str) else []
        if server := transport.get("server"):
            parts.append(f"connected to {output.shown(str(server))}")
        if fault := transport.get("fault"):
            parts.append(output.colour(output.shown(str(fault)), output.RED))
        if restarts.get(name):
            again = f"restarts: {restarts[name]}"
            if listening:
                parts.append(again)
            else:
                parts.append(output.colour(f"not listening, {again}", output.RED))
                parts.append("look for 'delivery ended' in the node's log")
        if isinstance(refused, dict) and any(refused.values()):
            parts.append(f"refused handshakes: {_counts(refused)}")
        keys = transport.get("refused_keys")
        if isinstance(keys, dict):
            parts += [f"refused key {output.shown(str(key))} from {output.shown(str(keys[key]))}" for key in keys]
        parts += [
            f"{peer['malformed']} malformed from {output.shown(str(peer.get('name')))}"
            for peer in (peers if isinstance(peers, (list, tuple)) else ())
            if isinstance(peer, dict) and peer.get("malformed")
        ]
        if parts or own.get("malformed"):
            lines.append(f"delivery  {output.shown(name)}: {'; '.join(parts) or 'running'}{_malformed(own)}")
    return lines


def _trouble(status: NodeStatus) -> str:
    """Format the node's problem in accessing the comm folder (the folder of inboxes), as a status line's suffix.

    The suffix also gives the number of requests in progress. Return ``""`` if there is no problem.
    """
    trouble = output.shown(status.folder_trouble)
    return trouble and f": {output.colour(trouble, output.RED)}; {status.under_way} requests in progress"


def _malformed(counts: dict[str, Any]) -> str:
    """Format the number of malformed requests or frames, or return ``""`` if it is zero."""
    return f", {counts['malformed']} malformed" if counts.get("malformed") else ""


def _counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} {output.shown(outcome)}" for outcome, count in sorted(counts.items())) or "none"


def _rate(per_s: float) -> str:
    """Format a rate per second, or per minute if it is below one per second."""
    return f"{per_s:.1f}/s" if per_s >= 1 or per_s == 0 else f"{per_s * 60:.1f}/min"


def _span(seconds: float) -> str:
    whole = int(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m {whole % 60}s"
    return f"{whole // 3600}h {whole % 3600 // 60}m"
