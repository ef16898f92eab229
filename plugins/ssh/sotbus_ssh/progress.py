"""How far ssh got, according to its debug log. No I/O.

The log is shared with the ssh of each jump host. OpenSSH has kept the lines that are used here since version 7.5,
whereas the wording and the level of its error messages change between releases.
"""

from __future__ import annotations

import re
from enum import Enum, auto

VERBOSE = "-vv"
"""The option that makes ssh log these lines, whatever ``LogLevel`` says. ``proxy/ssh`` gives it to jump hosts."""

_CONNECTED = re.compile(r"debug1: Local version string ")
_KEYS_EXCHANGED = re.compile(r"debug1: SSH2_MSG_NEWKEYS received")
_AUTHENTICATED = re.compile(r"Authenticated to \S+ \(.*\r\n")

_MASTER_FOUND = re.compile(r"debug2: \w+: master version ")
_MASTER_ANSWERED = re.compile(r"debug1: \w+: master session id")
_MASTER_LEFT = re.compile(r"debug1: (Connecting to|Executing proxy)|debug2: resolving ")
_JUMP_HOST = re.compile(r"debug1: jump host: (.*)\r")

_CHATTER = re.compile(
    r"(debug\d: |OpenSSH_\d|Transferred: sent |Bytes per second: |Killed by signal |Warning: Permanently added )"
    r".*?\r\n",
    re.DOTALL,
)
"""The records of the log that report no problem. A record may contain line feeds, and only a CR LF ends it."""

_BEFORE_BANNER = re.compile(r"debug1: \w+: banner line \d+: ")


class Phase(Enum):
    CONNECTING = auto()
    """A key exchange is still to come, and no login has failed."""
    AUTHENTICATING = auto()
    """The destination or a jump host has exchanged keys, and has not accepted the login."""
    LOGGED_IN = auto()


def phase(log: str) -> Phase:
    """Return the phase that a connection reached."""
    connected, keys, logins = (len(line.findall(log)) for line in (_CONNECTED, _KEYS_EXCHANGED, _AUTHENTICATED))
    if keys > logins:
        return Phase.AUTHENTICATING
    if connected == logins and (logins or _MASTER_ANSWERED.search(log)):
        return Phase.LOGGED_IN
    return Phase.CONNECTING


def waits_for_master(log: str) -> bool:
    """Return whether ssh has asked a control master for a session, and has had no answer."""
    *before, since = _MASTER_FOUND.split(log)
    return bool(before) and not (_MASTER_ANSWERED.search(since) or _MASTER_LEFT.search(since))


def last_jump_host(log: str) -> str:
    """Return the ssh arguments that name the jump host that was tried last, or ``""`` if there is none."""
    return str(["", *_JUMP_HOST.findall(log)][-1])


def messages(log: str) -> list[str]:
    """Return the lines since the last successful login that say more than how far ssh got.

    They are ssh's errors, and the words of the server, of a proxy and of the remote command.
    """
    text = _CHATTER.sub("\n", _BEFORE_BANNER.sub("", _AUTHENTICATED.split(log)[-1]))
    return [line.strip() for line in text.splitlines() if line.strip()]
