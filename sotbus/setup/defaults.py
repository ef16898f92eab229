"""The settings that setup turns on for unattended agents: text in wakes, the wake budget, retries and the inbox.

They change results that a program may rely on, so each is off in a config that does not name it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import count

from sotbus.comm.mailbox.state_folder import StateMail, find_state_folder
from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.mail import PERSON_CLAIM, read_claim
from sotbus.config.editing import ConfigEdit
from sotbus.errors import SotbusError
from sotbus.label import HUMAN
from sotbus.plugin.own_node import OwnNode
from sotbus.setup.control import NodeControl
from sotbus.setup.record import SetupRecord

WAKE = {"wake.text": True, "wake.budget": 30, "wake.retry": True}
INBOX = "human.inbox"


def find_missing(node: NodeControl) -> dict[str, object]:
    """Return the value to write for each of the settings that the config does not name, by dotted key."""
    given = {name.replace("_", ".") for name in node.config.given}
    missing: dict[str, object] = {key: value for key, value in WAKE.items() if key not in given}
    if INBOX not in given:
        missing[INBOX] = choose_inbox_name(node)
    return missing


def choose_inbox_name(node: NodeControl) -> str:
    """Return a name for a new inbox that no session or service has."""
    in_use = _session_names(node)
    return next(name for name in _inbox_names() if name not in in_use and not _is_service(node, name))


def describe(settings: Mapping[str, object]) -> list[str]:
    """Describe these settings as lines of a plan."""
    purposes = {
        "wake.text": "a wake shows short mail from your sessions at once",
        "wake.budget": "pause an agent after this many wakes in a row without you",
        "wake.retry": "wake an agent again after a usage limit or an outage; this spends your quota",
        INBOX: "your own address" + ("" if settings.get(INBOX) == HUMAN else f"; {HUMAN} is taken"),
    }
    return [f"{key} = {json.dumps(value)}  # {purposes[key]}" for key, value in settings.items()]


def undo(config: ConfigEdit, record: SetupRecord) -> None:
    """Remove the settings that setup added, except those that the user has changed since."""
    for key, value in record.defaults.items():
        config.withdraw(tuple(key.split(".")), value, keep_table=True)


def _inbox_names() -> Iterator[str]:
    yield from (HUMAN, "person")
    yield from (f"{HUMAN}-{number}" for number in count(2))


def _session_names(node: NodeControl) -> set[str]:
    """Return the handles in the registry and the labels of a running node's sessions, in lower case."""
    names: set[str] = set()
    with suppress(SotbusError, OSError):  # a later step reports a broken folder or node
        names.update(node.client.registry.agents())
    with suppress(SotbusError, OSError):
        if node.pid():
            daemon = make_node_client(node.client)
            own = OwnNode.of(node.config, node.box.declared_host)  # the host alone selects colleagues' nodes too
            names.update(row.label for row in daemon.recipients(own.name))
    return {name.lower() for name in names}


def _is_service(node: NodeControl, name: str) -> bool:
    """Check whether a service has this name, or has left a mailbox under it. An earlier inbox does not count."""
    state, _ = find_state_folder(node.client)
    with suppress(OSError):
        claim = read_claim(state, name)
        return claim != PERSON_CLAIM and (bool(claim) or os.path.exists(StateMail(state, "service").inbox(name)))
    return False
