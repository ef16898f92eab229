"""The commands that register, list, resolve and mute addresses (docs/addressing.md)."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from sotbus.cli import layout, output
from sotbus.cli.context import open_client
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.mail import SERVICE_VARIABLE, read_claim
from sotbus.client.session.record import OwnRecordEditor
from sotbus.client.session.status import CLOSED, ENDED
from sotbus.client.state_folder import find_state_folder
from sotbus.config.key import NAME_CHARACTERS
from sotbus.errors import EX_FAILED, SotbusError, UsageError
from sotbus.machine.processes import start_ticks
from sotbus.machine.times import local_stamp
from sotbus.wire import message
from sotbus.wire.listing import ALL, LIVE, PERSON, UP, recipient_kind, recipient_status, service_state, with_handles
from sotbus.wire.operations import MuteRequest, ReleaseRequest, ResolveRequest, ServiceRequest
from sotbus.wire.results import Listed

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator, Mapping


def run_register(given: Namespace) -> int:
    named = {"label": given.label, "harness": given.harness, "conversation": given.conversation}
    said = {name: value for name, value in named.items() if value is not None}
    from sotbus.client.session.register import register_session  # slow, and the other commands do not need it

    output.out(register_session(open_client(), **said))
    return 0


def run_release(given: Namespace) -> int:
    make_node_client(open_client()).call(ReleaseRequest("closed" if given.closed else "released"))
    return 0


def run_service(given: Namespace) -> int:
    import shlex

    if given.action is not None and given.name is None:
        raise UsageError(
            f"sotbus service {given.action}: missing service name", hint=f"run 'sotbus service {given.action} NAME'"
        )
    if (given.action == "run") != bool(given.command):
        raise UsageError(
            "sotbus service: a command is required with 'run', and not allowed otherwise",
            hint="run 'sotbus service --help' for usage",
        )
    if given.token and given.action != "register":
        raise UsageError(
            "sotbus service: --token is only valid with 'register'", hint="run 'sotbus service register NAME --token'"
        )
    client = open_client()
    node = make_node_client(client)
    if given.token:
        answer = node.call(ServiceRequest("register", given.name, token=True))
        output.out(f"{answer.address}\n{answer.token}")
        return 0
    if given.action is None:
        for service in node.call(ServiceRequest("list")).services:
            pause = ", paused" if service.paused else ""
            output.out(f"{service.name:<32}  {service_state(is_up=service.up)}{pause}")
        return 0
    if given.action == "release":
        node.call(ServiceRequest("release", given.name))
        with OwnRecordEditor(client) as record:
            record.services.pop(given.name.lower(), None)
        output.out(f"released {given.name}")
        return 0
    client.session.check_named()
    pid, start = client.session.running_in.pid, client.session.running_in.start
    if given.action == "run":  # the command has the pid of this process
        pid, start = os.getpid(), int(start_ticks(os.getpid(), client.box.proc) or 0)
    elif not pid:
        raise SotbusError(
            "cannot tie the service to a process: the parent of this command has exited or is not visible",
            hint=f"start the service with 'sotbus service run {shlex.quote(given.name)} -- COMMAND'",
        )
    answer = node.call(ServiceRequest("register", given.name, pid, start))
    if given.action == "run":
        from sotbus.machine.installation import without_launcher

        return _exec(given.command, {**without_launcher(os.environ), SERVICE_VARIABLE: given.name})
    with OwnRecordEditor(client) as record:
        record.services[given.name.lower()] = read_claim(find_state_folder(client)[0], given.name) or ""
    output.out(answer.address)
    return 0


def _exec(command: list[str], environ: Mapping[str, str]) -> int:
    """Replace this process with a command.

    This returns only if the command cannot be run. The result is then the exit status.
    """
    import shlex

    watchdog.stop()
    output.flush()
    try:
        os.execvpe(command[0], command, environ)
    except OSError as error:
        output.err(f"sotbus service: cannot run {shlex.join(command)}: {error.strerror}")
        return EX_FAILED


def run_recipients(given: Namespace) -> int:
    client, status = make_node_client(open_client()), given.status or (ALL if given.json else LIVE)
    listing = client.listing(given.node, status, given.name, down=not given.status, topic=given.topic)
    if not given.status and 0 < listing.omitted <= layout.FEW:
        listing = client.listing(given.node, ALL, given.name, topic=given.topic)
    for line in map(json.dumps, listing.recipients) if given.json else _rows(listing.recipients):
        output.out(output.shown(line))
    if listing.omitted and not given.json:
        output.out(layout.omitted_note(listing.omitted, status))
    elif (given.name or given.topic) and not (listing.recipients or given.json):
        output.out("(none)")
    for node in listing.nodes:
        if node.status != "ok":
            output.err(output.shown(f"{node.node} is not listed: {node.detail or node.status}"))
        elif node.detail:
            output.err(output.shown(f"{node.node}: {node.detail}"))
        elif given.node and not given.json:
            output.flush()
            output.err(f"{node.node}: ok")
    return 0


def _rows(found: list[Listed]) -> Iterator[str]:
    """Yield one row for each recipient: the address to type, its project, its state, and its summary and other names.

    A listed session's handles are shown in its row, not in their own.
    """
    recipients = with_handles(found)
    cells = [(_typed(item.to or item.address), item.project or "-", _state(item)) for item, _ in recipients]
    for (item, held), row in zip(recipients, layout.columns(cells, (0, 0, 0)), strict=True):
        yield "  ".join((*row, *filter(None, (_remarks(item, held), item.summary)))).rstrip()


def _name(item: Listed) -> str:
    return item.address.partition("@")[0]


def _state(item: Listed) -> str:
    return item.state or (UP if item.kind == "service" else recipient_status(item))


def _typed(address: str) -> str:
    """Quote an address for a shell if it is a label that needs that. No label contains a quote."""
    is_plain = not address.strip(f"{NAME_CHARACTERS}:@/~") and not address.startswith("~")
    return address if is_plain else f"'{address}'"


def _remarks(item: Listed, held: list[Listed]) -> str:
    """Return, in parentheses, what a row's columns leave out: the kind of recipient, other names, topics and mail."""
    typed, handles = item.to.partition("@")[0].rpartition("/")[2], [_name(handle) for handle in held]
    remarks = [kind] if (kind := _describe_kind(item)) else []
    remarks += [item.label] if item.label not in ("", typed, *handles) else []
    remarks += [f"was {item.was}"] if item.was not in ("", typed, item.label, *handles) else []
    remarks += (f"@{handle}" for handle in handles if handle != typed)
    if item.topics:
        remarks.append(f"topics: {' / '.join(item.topics)}")
    if item.status is not None and item.status.obstacle not in (item.state, CLOSED, ENDED):  # the state says as much
        remarks.append(output.shown(item.status.text))
    if waiting := [box for box in (item, *held) if box.unread]:
        remarks.append(f"{sum(box.unread for box in waiting)} unread since {min(box.unread_since for box in waiting)}")
    return f"({', '.join(remarks)})" if remarks else ""


def _describe_kind(item: Listed) -> str:
    """Name the kind of a recipient, unless it is a session or a plain handle."""
    return {PERSON: "a person", "service": "service", "subagent": "subagent"}.get(recipient_kind(item), "")


def run_resolve(given: Namespace) -> int:
    found = make_node_client(open_client()).call(ResolveRequest(given.address)).resolution
    status = EX_FAILED if found.error else 0
    if given.json:
        output.out(json.dumps(found))
        return status
    for step in found.steps:
        output.out(output.shown(f"{step.step}: {step.found}"))
    destination = found.destination
    if destination is None:
        output.err(output.shown(f"{found.detail} ({found.error})"))
        if found.hint:
            output.err(output.shown(f"hint: {found.hint}"))
        return status
    output.out(f"-> {destination.address}" + (f": {destination.waits}" if destination.waits else ""))
    return 0


def run_mute(given: Namespace) -> int:
    asked = MuteRequest("add", given.address, given.for_s or 0)
    output.out(f"muted {make_node_client(open_client()).call(asked).address}")
    return 0


def run_unmute(given: Namespace) -> int:
    asked = MuteRequest("remove", given.address)
    output.out(f"unmuted {make_node_client(open_client()).call(asked).address}")
    return 0


def run_mutes(given: Namespace) -> int:
    for mute in make_node_client(open_client()).call(MuteRequest("list")).muted:
        until = local_stamp(message.stamp(mute.until)) if mute.until else "unmuted"
        name = f"  ({mute.name})" if mute.name and os.isatty(1) else ""  # scripts read these lines
        output.out(f"{mute.address}  until {until}{name}")
    return 0
