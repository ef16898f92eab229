"""``sotbus recipients``: list the names that mail can be sent to (docs/addressing.md)."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.cli import layout, output
from sotbus.cli.context import open_client
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.status import EndingKind
from sotbus.config.key import NAME_CHARACTERS
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import PERSON, ListStatus, recipient_kind, recipient_status, with_handles
from sotbus.wire.recipients import Listed

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from sotbus.cli.parser import Parser


def declare_recipients(parser: Parser) -> None:
    parser.describe(
        "List the services, sessions and subagents of this node, and of the linked nodes that allow it. Each row has "
        "the shortest address to send to, the project, the state, the topics and the summary. "
        "A subagent is idle between turns, and its mail then goes to its session. Nodes "
        "that could not be listed are reported on standard error.\n\n"
        "Live recipients come first. Services are always listed. If more than ten others are not live, they are "
        "only counted; '--status all' and --json include them.",
        "  sotbus recipients\n"
        "  sotbus recipients --node gpu\n"
        "  sotbus recipients --status parked --name review\n"
        "  sotbus recipients --json\n\n"
        "exit status: 0 success (even if the list is partial), 1 unknown node or node not running",
    )
    parser.add("--node", "show only this node, given by name, nickname or host", metavar="NODE", default="")
    parser.add("--status", "list only recipients with this status", choices=("live", "busy", "parked", "idle", "all"))
    parser.add(
        "--name", "list only recipients whose name, handle, label or ID contains TEXT", metavar="TEXT", default=""
    )
    parser.add("--topic", "list only recipients with this topic", metavar="TOPIC", default="")
    parser.flag("--json", "print one JSON object per recipient")


def run_recipients(given: Namespace) -> int:
    client, status = (
        make_node_client(open_client()),
        given.status or (ListStatus.ALL if given.json else ListStatus.LIVE),
    )
    listing = client.listing(given.node, status, given.name, down=not given.status, topic=given.topic)
    if not given.status and 0 < listing.omitted <= layout.FEW:
        listing = client.listing(given.node, ListStatus.ALL, given.name, topic=given.topic)
    for line in map(json.dumps, listing.recipients) if given.json else _rows(listing.recipients):
        output.out(output.shown(line))
    if listing.omitted and not given.json:
        output.out(layout.omitted_note(listing.omitted, status))
    elif (given.name or given.topic) and not (listing.recipients or given.json):
        output.out("(none)")
    for node in listing.nodes:
        if node.status != QueryStatus.OK:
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
    return item.state or (Activity.UP if item.kind == RecipientKind.SERVICE else recipient_status(item))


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
    # For these obstacles, the state says as much.
    if item.status is not None and item.status.obstacle not in (item.state, EndingKind.CLOSED, EndingKind.ENDED):
        remarks.append(output.shown(item.status.text))
    if waiting := [box for box in (item, *held) if box.unread]:
        remarks.append(f"{sum(box.unread for box in waiting)} unread since {min(box.unread_since for box in waiting)}")
    return f"({', '.join(remarks)})" if remarks else ""


def _describe_kind(item: Listed) -> str:
    """Name the kind of a recipient, unless it is a session or a plain handle."""
    nouns = {PERSON: "a person", RecipientKind.SERVICE: "service", RecipientKind.SUBAGENT: "subagent"}
    return nouns.get(recipient_kind(item), "")
