"""The files in which release 0.1.0 kept a session's ID and service names, before sessions had records."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.machine.files import read_whole

if TYPE_CHECKING:
    from sotbus.client.session.session import Session


def read_id(state: str, session: Session) -> str:
    """Return the session's ID from the node's state folder, or ``""``."""
    return _read_note(state, session, "id")


def read_services(state: str, session: Session) -> list[str]:
    """Return the names of the session's services from the node's state folder."""
    return _read_note(state, session, "services").split()


def _read_note(state: str, session: Session, suffix: str) -> str:
    try:
        return read_whole(f"{state}/mail/self/{session.slot}.{suffix}").decode()
    except (OSError, UnicodeDecodeError):
        return ""
