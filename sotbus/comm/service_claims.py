"""Who may read a service's mailbox.

At each registration the node writes a new claim beside the mailbox: ``PID START NONCE``, or nothing after a release.
The registering session copies the claim into its record, and reads the mailbox for as long as the two agree.
"""

from __future__ import annotations

import os

from sotbus.comm.state_mail import StateMail
from sotbus.files import read_whole
from sotbus.machine.processes import is_alive

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.session.session import Session

SERVICE_VARIABLE = "SOTBUS_SERVICE"
"""Names the service that a command runs as, for whatever it starts (``sotbus service run``)."""

SUFFIX = ".claim"


def path_of(state: str, name: str) -> str:
    return f"{StateMail(state, 'service').root}/{name.lower()}{SUFFIX}"


def read(state: str, name: str) -> str | None:
    """The current claim, which is the file's first line; None if the node is too old to write one."""
    try:
        return read_whole(path_of(state, name)).partition(b"\n")[0].decode("ascii", "replace").strip()
    except FileNotFoundError:
        return None


def holds(session: Session, state: str, name: str, claim: str) -> bool:
    """Whether a session holds a service now. *Errors*: OSError.

    :param claim: the session's copy. Without one, as under ``service run``, the holder must be one of its processes.
    """
    current = read(state, name)
    if current is None or claim:
        return current in (None, claim)
    pid, start, *_ = [*current.split(), "", ""]
    own = (os.getpid(), session.process.pid, *(one.pid for one in session.ancestry.chain))
    return pid in map(str, own) and is_alive(int(pid), start, session.box.proc)
