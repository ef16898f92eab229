"""The check that mail which has waited for a handle does not reach a project that has since taken the name.

That is held mail, and the notice of a terminal's job, which may be days younger than the command that asked for it.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.errors import FilingFailed
from sotbus.folder.mailbox.owner import read_owner
from sotbus.machine.threads import run_in_thread
from sotbus.wire.message import HELD_FOR
from sotbus.wire.resolve.errors import Gone

if TYPE_CHECKING:
    from sotbus.state.sessions.registry_view import FolderView
    from sotbus.state.values import Outgoing


def is_late(new: Outgoing) -> bool:
    """Check whether a message's recipient may have been chosen long ago."""
    return HELD_FOR in new.fields or "notice" in new.fields


async def check_project(view: FolderView, new: Outgoing, handle: str) -> None:
    """Check that a handle has not passed to another project since a message was addressed.

    *Errors*: Gone if it has; FilingFailed if the comm folder does not respond; NoThread.
    """
    folder = view.client.folder
    with trio.move_on_at(new.deadline) as waiting:
        owner = await run_in_thread(partial(read_owner, folder, handle), view.limiter)
    if waiting.cancelled_caught:
        raise FilingFailed(f"the comm folder {folder.root} did not respond in time; nothing was filed")
    if owner is None or not owner.taken_at:
        return
    owned_s = time.time() - owner.taken_at
    if _find_age_s(new) > owned_s:
        raise Gone(f"@{handle} has since passed to another project; nothing was filed")


def _find_age_s(new: Outgoing) -> float:
    """Return the seconds since a message was written, or since its job began."""
    fields: Any = new.fields
    age_s: float = fields.get(HELD_FOR, 0)
    if new.written_at:
        age_s = time.time() - new.written_at
    tracked_s = fields.get("notice", {}).get("tracked_s")
    if isinstance(tracked_s, int):
        age_s += tracked_s
    return age_s
