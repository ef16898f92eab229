"""Detection of a coding agent's sandbox, and correction of the misleading errors that the sandbox causes.

In a sandbox the comm folder is read-only, sockets are blocked or the agent's process is hidden. To a command, that
looks as if the session had not joined or the node were down. The MCP server runs outside the sandbox, so its tools
still work. Some commands do succeed in some sandboxes, so detection runs only after a command has failed.
"""

from __future__ import annotations

import errno
import os
import socket
from typing import TYPE_CHECKING

from sotbus.cli import context
from sotbus.client.session import record
from sotbus.errors import NeedsNode, NotJoined, SotbusError
from sotbus.plugin.defaults import harnesses
from sotbus.plugin.installed import is_shell_only
from sotbus.wire.wording import TOOLS

if TYPE_CHECKING:
    from sotbus.client.session.client import Client

DENIED = (errno.EROFS, errno.EPERM, errno.EACCES)

USE_TOOLS = f"use the sotbus tools instead: {TOOLS}; if you have none, ask your user to run 'sotbus doctor'"

ASK_USER = "ask your user to approve this command outside the sandbox, or to run 'sotbus setup --mcp' and restart you"


def explained(error: SotbusError, cause: BaseException, *, is_script: bool) -> SotbusError:
    """Correct an error's message and hint if an agent's sandbox caused it, and return the error.

    The error code and the exit status are not changed.

    :param cause: the exception that was caught: the error itself, or the OSError that it describes.
    :param is_script: true if the command is ``sotbus comm``. The sot-comm specification prescribes that command's error
        messages, so only the hint is changed.
    """
    is_misleading = isinstance(error, NotJoined | NeedsNode) or getattr(error, "unattested", False)
    if error.outcome_unknown or not (is_misleading or _was_denied(cause)) or not is_sandboxed():
        return error
    remedy = ASK_USER if _lacks_tools() else USE_TOOLS
    if is_misleading and not is_script:
        error.args = ("this command cannot reach sotbus from inside the agent's sandbox; nothing was sent or read",)
        error.hint = remedy
    else:
        error.hint = f"this command runs in the agent's sandbox; {remedy}"
    return error


def refuse_diagnosis() -> None:
    """Raise SotbusError if ``sotbus doctor`` runs in an agent's sandbox.

    The checks would report the sandbox's restrictions as faults.
    """
    if is_sandboxed():
        for_mail = "" if _lacks_tools() else f"; for mail, use the sotbus tools: {TOOLS}"
        raise SotbusError(
            "this command runs in the agent's sandbox, which hides the node and the agents; nothing was checked",
            hint=f"ask your user to run 'sotbus doctor' in a terminal{for_mail}",
        )


def is_sandboxed() -> bool:
    """Return whether this process runs under an agent that blocks its sockets or hides the agent's process."""
    try:
        client = context.load_client(notify=lambda _: None)
        named = {kind.conversation(client.environ).lower() for kind in harnesses.known() if kind.variables} - {""}
        return bool(named) and (_blocks_sockets() or _hides_agent(client, named))
    except (SotbusError, OSError):
        return False


def _lacks_tools() -> bool:
    """Return whether setup has left out the MCP server for every agent that this command may belong to."""
    callers = (kind for kind in harnesses.known() if kind.variables and kind.conversation(os.environ))
    return all(is_shell_only(kind.name, os.environ) for kind in callers)


def _was_denied(error: BaseException | None) -> bool:
    while error is not None and not (isinstance(error, OSError) and error.errno in DENIED):
        error = error.__cause__ or error.__context__
    return error is not None


def _blocks_sockets() -> bool:
    """Return whether a system call filter forbids Unix sockets: a dummy connect then fails with EPERM."""
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.connect("")
    except OSError as error:
        return error.errno == errno.EPERM
    return False


def _hides_agent(client: Client, conversations: set[str]) -> bool:
    """Return whether a sandbox hides the coding agent's process from this command.

    That is assumed if no ancestor of this process is an agent, but a session's record file shows that the agent is
    running in another pid namespace.

    :param conversations: the IDs of the agent conversations that this command may belong to.
    """
    session = client.session
    if session.ancestry.layers():
        return False
    records = record.Records(client.folder, client.box).read_current()
    return any(
        found.conversation in conversations and found.turn.activity and found.process.pidns not in ("", session.pidns)
        for found in records
        if found is not None and not found.ended
    )
