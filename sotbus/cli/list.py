"""``sotbus list``: list the handles in the comm folder."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any

from sotbus.cli import layout, output
from sotbus.cli.context import open_client
from sotbus.client.session.selection import select
from sotbus.errors import RegistryUnreadable, SotbusError
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.machine.text import ago

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client

WIDTHS = (19, 10, 14, 12)
"""Minimum widths of the columns handle, host, project and liveness. A longer value widens its column."""


def declare_list(parser: Parser) -> None:
    parser.describe(
        "List the handles in this box's comm folder, with their host, project, liveness, expertise and work state. "
        "This needs no node. 'sotbus recipients' also lists services and linked boxes.\n\n"
        "Live handles come first. If more than ten are stale, they are only counted; '--status all' and --json "
        "include them.",
        "  sotbus list\n  sotbus list --status all\n  sotbus list --name api\n  sotbus list --status live --json",
    )
    parser.add("--status", "list only handles with this status", choices=("live", "stale", "all"))
    parser.add("--name", "list only entries whose handle or project contains TEXT", metavar="TEXT", default="")
    parser.flag("--json", "print one JSON array")


def run_list(given: Namespace) -> int:
    client = open_client()
    try:
        agents = client.entries()
    except RegistryUnreadable as error:
        raise RegistryUnreadable(
            "FAILED: the registry could not be read; nothing was listed", hint=error.hint or str(error)
        ) from error
    me = _me(client, agents)
    status = given.status or ("all" if given.json else "live")
    names, omitted = select(agents, client.clock(), status, given.name)
    if not given.status and 0 < omitted <= layout.FEW:
        names, omitted = select(agents, client.clock(), "all", given.name)
    rows = [_row(client, name, agents, me) for name in names]
    if given.json:
        output.out(json.dumps(rows))
        return 0
    output.out(f"sot-comm agents  ({client.folder.registry}):")
    if not rows:
        output.out("  (none)")
    _table(rows)
    if omitted:
        output.out(layout.omitted_note(omitted, status))
    if not given.script:
        _note_linked_boxes(client)
    return 0


def _note_linked_boxes(client: Client) -> None:
    """Tell a person at a terminal, if this box has links, that the list leaves the linked boxes out."""
    try:
        is_needed = os.isatty(1) and bool(client.settings.peer_roles())
    except SotbusError:  # a faulty peers file must not fail a command that needs no node
        return
    if is_needed:
        output.err(
            "note: this lists only one comm folder; run 'sotbus recipients' to see the sessions of your linked boxes"
        )


def _me(client: Client, agents: dict[str, Any]) -> str:
    try:
        return client.identity(agents).handle
    except SotbusError:
        return ""


def _row(client: Client, name: str, agents: dict[str, Any], me: str) -> dict[str, Any]:
    """Return the JSON object that ``sotbus list --json`` prints for one handle.

    Ages are in whole seconds, or null if there is no timestamp.
    """
    entry = Entry.find_or_empty(agents, name)
    now = client.clock()
    age = age_s(entry.last_seen, now)
    return {
        "handle": name,
        "host": entry.host,
        "repo": entry.repo,
        "root": entry.root,
        "live": entry.is_live(now),
        "last_seen": entry.last_seen,
        "age_s": age,
        "ahead_s": -age if age is not None and age < 0 else 0,
        "status": entry.status,
        "state": entry.state,
        "summary": entry.summary,
        "state_age_s": age_s(entry.status_at, now),
        "expertise": entry.expertise,
        "me": name == me,
    }


def _liveness(row: dict[str, Any]) -> str:
    if row["live"]:
        return f"live ahead {row['ahead_s']}s" if row["ahead_s"] else "live"
    return f"stale {row['age_s']}s" if row["age_s"] is not None else "stale"


def _table(rows: list[dict[str, Any]]) -> None:
    """Print the handles in aligned columns, each with a second line for its work state."""
    texts = [("@" + row["handle"], row["host"], row["repo"], _liveness(row)) for row in rows]
    cells = layout.columns([[output.shown(text) for text in line] for line in texts], WIDTHS)
    for row, padded in zip(rows, cells, strict=True):
        padded[0] = output.colour(padded[0], output.BOLD)
        padded[3] = output.colour(padded[3], output.GREEN if row["live"] else output.DIM)
        expertise = output.shown("/".join(row["expertise"]))
        output.out(f"  {' '.join(padded)} [{expertise}]{'  <- me' if row['me'] else ''}")
        state = output.shown(row["state"] or "idle")
        summary = f" {output.shown(row['summary'])}" if row["summary"] else ""
        age = f" · {ago(row['state_age_s'])}" if row["state_age_s"] is not None else ""
        output.out(f"    [{state}]{summary}{age}")
