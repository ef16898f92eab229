"""Support for the session files that old releases wrote.

Release 0.1.0 kept a session's ID and service names in the node's state folder, rather than in the session's record
file.

Old releases also saved a single handle for all the conversations in one agent process. ``Session.retired`` is the path
of the file that holds such a handle.
"""

from __future__ import annotations

import os

from sotbus.comm.registry.entry import PROCESS_FIELDS, Entry
from sotbus.comm.session import self_file
from sotbus.errors import FolderError
from sotbus.files import read_whole

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from sotbus.comm.session.session import Session


def read_id(state: str, session: Session) -> str:
    """Return the session's ID from the state folder, or ``""``."""
    return _read_note(state, session, "id")


def read_services(state: str, session: Session) -> list[str]:
    """Return the service names that the session registered under release 0.1.0, which kept them in the state folder.

    A service name is an address whose mail goes to the session that currently holds the name.
    """
    return _read_note(state, session, "services").split()


def _read_note(state: str, session: Session, suffix: str) -> str:
    try:
        return read_whole(f"{state}/mail/self/{session.slot}.{suffix}").decode()
    except (OSError, UnicodeDecodeError):
        return ""


def release_shared_entry(session: Session, agents: Mapping[str, Any]) -> None:
    """Detach the agent's process from the single registry entry that an old release made for all its conversations.

    The entry is kept, but loses the fields that name the process. Otherwise its handle would stay live for as long as
    the process runs.

    :param agents: the registry's entries, which are changed in place.
    """
    if not session.retired:
        return
    for _, entry in Entry.items(agents):
        if entry.slot == os.path.basename(session.retired):
            entry.remove("slot", *PROCESS_FIELDS)


def warn_of_shared_self_file(session: Session, notify: Callable[[str], None]) -> None:
    """Warn if an old release left one handle file for all of this agent's conversations. That file is ignored."""
    if session.retired and os.path.lexists(session.retired):
        notify(
            f"note: {session.retired} was shared by all conversations of this {session.harness}, so it is no "
            "longer used; each conversation must join separately"
        )


def remove_shared_self_file(session: Session, notify: Callable[[str], None]) -> None:
    """Remove the handle file that an old release shared among this agent's conversations, and notify the user.

    Do nothing if there is no such file.
    """
    try:
        shared = self_file.read(session.retired) if session.retired else None
        if shared is None:
            return
        os.unlink(session.retired)
    except FileNotFoundError:
        return  # another conversation removed it
    except (OSError, FolderError) as error:
        notify(f"note: the old self file {session.retired} could not be removed ({error})")
        return
    notify(
        f"note: {session.retired} was shared by all conversations of this {session.harness} (as @{shared.handle}) and "
        "was removed; the other conversations must join separately"
    )
