"""``sotbus whoami``: show this session's handle, address and files."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from sotbus.cli import output
from sotbus.cli.context import open_caller
from sotbus.client.session.mail import own_mailboxes
from sotbus.client.session.record import load_own_record
from sotbus.errors import NotJoined, RegistryUnreadable, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.wire.label import HUMAN

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client


def declare_whoami(parser: Parser) -> None:
    parser.describe(
        "Show this session's handle, ID and unread count, its comm folder, and what identifies it among other "
        "sessions. At a terminal that has not joined, 'person' is the address of your inbox.",
        "  sotbus whoami\n  sotbus whoami --json\n\nexit status: 0 joined or the person, 1 not joined",
    )
    parser.flag("--json", "print one JSON object")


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
