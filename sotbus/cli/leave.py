"""``sotbus leave``: release a handle."""

from __future__ import annotations

from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.parser import Parser
from sotbus.client.session import join, register
from sotbus.client.session.client import NO_HANDLE, Client
from sotbus.errors import EX_FAILED, NotJoined, SotbusError


def declare_leave(parser: Parser) -> None:
    parser.describe(
        "Release this session's handle. The inbox and its cursor are kept, so no unread mail is lost.",
        "  sotbus leave\n  sotbus leave --name old-vm     remove another handle from the registry",
    )
    parser.add("--name", "the handle to release; for another session's, only the registry entry is removed")
    parser.flag("--repin", "with --name: remove the entry even if a live row of another daemon holds it")
    parser.usage_status = EX_FAILED


def run_leave(given: Namespace) -> int:
    client = open_client()
    if given.name is not None and _is_own(client, given.name):
        given.name = None
    if given.name is None:
        try:
            client.identity(check=False)
        except NotJoined as error:
            if error.subcode != NO_HANDLE:
                raise
            output.answer("Not joined — nothing to do.")
            return 0
    handle, found = register.leave(client, given.name, repin=given.repin)
    handle = output.shown(handle)
    if given.name is None:
        if found == join.LeaveOutcome.OTHERS_HANDLE:
            output.answer(f"Left sot-comm (@{handle} now belongs to another session; its registry entry was kept).")
        else:
            output.answer(f"Left sot-comm (@{handle} removed).")
    elif found == join.LeaveOutcome.ABSENT:
        output.answer(f"@{handle} not in registry — nothing to do.")
    else:
        output.answer(f"Removed @{handle} from the registry (row only; comm-despawn.sh does full teardown).")
    return 0


def _is_own(client: Client, name: str) -> bool:
    """Return whether ``name`` is this session's own handle.

    If it is, ``sotbus leave`` also removes the files in which the session remembers its handle.
    """
    try:
        return client.identity().handle == name.removeprefix("@")
    except SotbusError:
        return False
