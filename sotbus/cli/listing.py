"""``sotbus list`` and ``sotbus whoami``."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any

from sotbus.cli import layout, output
from sotbus.cli.context import open_caller, open_client
from sotbus.client.session.mail import own_mailboxes
from sotbus.client.session.record import load_own_record
from sotbus.client.session.selection import select
from sotbus.errors import NotJoined, RegistryUnreadable, SotbusError
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.machine.text import ago
from sotbus.wire.label import HUMAN

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.client.session.client import Client

WIDTHS = (19, 10, 14, 12)
"""Minimum widths of the columns handle, host, project and liveness. A longer value widens its column."""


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


def run_whoami(given: Namespace) -> int:
    client = open_caller()
    problem: NotJoined | None = None
    try:
        # First, since it finds the project of an agent that has changed directory.
        own = _person_facts(client) if client.as_person else _own_facts(client)
    except NotJoined as error:
        own, problem = {}, error
    facts: dict[str, Any] = {
        "handle": None,
        "host": client.box.declared_host,
        "project": client.project.root,
        "comm_home": client.folder.root,
        "self_file": client.session.own_path or None,
        "harness": client.session.harness,
        "row": client.session.row,
        **own,
        **_mail_facts(client),
    }
    if given.json:
        output.out(json.dumps(facts | (output.error_fields(problem) if problem else {})))
    else:
        for name, value in facts.items():
            if value not in (None, ""):
                text = {True: "yes", False: "no"}[value] if isinstance(value, bool) else str(value)
                output.out(f"{name.replace('_', ' ') + ':':<12} {output.shown(text)}")
    return output.report(problem) if problem else 0


def _person_facts(client: Client) -> dict[str, Any]:
    """Return the ``whoami`` field that has the address of the person's inbox, or ``human`` if that is unknown."""
    from sotbus.client.session.person_mail import find_inbox

    try:
        return {"person": find_inbox(client).address}
    except SotbusError:  # the count of unread mail says why
        return {"person": HUMAN}


def _own_facts(client: Client) -> dict[str, Any]:
    """Return the ``whoami`` fields that need a handle. *Errors*: NotJoined."""
    handle = client.identity().handle
    facts: dict[str, Any] = {"handle": handle, "inbox": client.folder.inbox(handle)}
    try:
        entry = Entry.find(client.registry.agents(), handle)
        facts["live"] = entry.is_live(client.clock()) if entry else False
        facts["listed"] = entry is not None
    except RegistryUnreadable as error:
        output.err(f"note: {output.shown(str(error))}")
    return facts


def _mail_facts(client: Client) -> dict[str, Any]:
    """Return the ``whoami`` fields that are available even without a handle: the session's ID and unread count.

    The result is empty if the session has no mailbox, or if its mail cannot be counted.
    """
    client.notify = lambda _: None  # notes about the identity have already been printed
    try:
        unread = own_mailboxes(client).totals(output.err)[1]
    except NotJoined:
        return {}
    except SotbusError as error:
        output.err(f"note: {output.shown(str(error))}")
        return {}
    return {"id": load_own_record(client).instance or None, "unread": unread}
