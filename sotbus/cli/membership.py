"""``sotbus join`` and ``sotbus leave``."""

from __future__ import annotations

from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.client.session import join, register
from sotbus.client.session.client import NO_HANDLE, Client
from sotbus.errors import NotJoined, SotbusError


def run_join(given: Namespace) -> int:
    client = open_client()
    listed = given.expertise if given.expertise is not None else client.environ.get("SOT_COMM_EXPERTISE", "")
    joined = register.join(
        client,
        name=given.name if given.handle is None else given.handle.removeprefix("@"),
        expertise=register.parse_expertise(listed),
        repin=given.repin,
        fresh=given.fresh,
        pid=given.pid,
        as_sot_comm=bool(given.script),
    )
    if joined.beside:
        output.err(f"note: @{joined.beside} is held by another session in this folder; this one is @{joined.handle}")
    for left, unread in joined.left.items():
        output.err(
            f"note: released this session's previous handle @{output.shown(left)}; {_describe_left_mail(unread)}"
        )
    if joined.waiting:
        output.err(output.shown(_describe_inherited_mail(joined, fresh=given.fresh)))
        if not given.fresh:
            output.err("hint: run 'sotbus poll' to read them, or 'sotbus join --fresh' to skip them")
    repo = output.shown(client.project.repo)
    output.answer(f"Joined sot-comm as @{joined.handle}  ({repo} on {client.box.declared_host}).")
    output.answer(f"  inbox: {client.folder.inbox(joined.handle)}")
    output.answer(f"Others registered: {output.shown(', '.join(joined.others)) or 'none'}")
    return 0


def _describe_left_mail(unread: int | None) -> str:
    """Describe the unread mail in the mailbox of a handle that was released."""
    if unread is None:
        return "its unread messages could not be counted"
    if unread == 0:
        return "its mailbox has no unread messages"
    return f"its mailbox still has {unread} unread message{'s' if unread > 1 else ''}"


def _describe_inherited_mail(joined: join.Joined, *, fresh: bool) -> str:
    """Return the note about unread mail that a session finds when it takes over a mailbox.

    :param fresh: true if ``join --fresh`` has marked that mail as read; the note then says that it was skipped.
    """
    names = list(dict.fromkeys(f"@{name}" for name in joined.waiting))
    of = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
    lines = f"{len(joined.waiting)} unread message{'s' if len(joined.waiting) > 1 else ''} from {of}"
    if fresh:
        return f"note: skipped {lines}; run 'sotbus log' to see them"
    owner = f"the project {joined.before}" if joined.before else "an earlier session"
    return f"note: @{joined.handle} belonged to {owner}, and its mailbox still has {lines}"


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
        if found == join.OTHERS_HANDLE:
            output.answer(f"Left sot-comm (@{handle} now belongs to another session; its registry entry was kept).")
        else:
            output.answer(f"Left sot-comm (@{handle} removed).")
    elif found == join.ABSENT:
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
