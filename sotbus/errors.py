"""The exceptions of sotbus, each with a ``code``, an ``exit_status`` and a message.

Scripts match the messages that the sot-comm specification prescribes, so remedies go in a separate ``hint``.
"""

from __future__ import annotations

EX_FAILED = 1
EX_USAGE = 2
EX_SLOT = 3
EX_TRY_AGAIN = 75  # sysexits.h EX_TEMPFAIL

FILE_HINT = "for a file, send its location as HOST:PATH, and let the recipient fetch it with scp or rsync"
"""The hint for a message that is binary or too large."""


class SotbusError(Exception):
    """The base class of every error that sotbus raises deliberately.

    ``code`` is for programs and does not change; ``hint`` is a remedy or ``""``. With ``outcome_unknown`` the request
    may have been carried out despite the error. ``subcode`` tells apart some errors that have the same code, and
    ``raised_by`` names the node that raised the error, if that is another one.
    """

    code = "internal"
    exit_status = EX_FAILED
    hint = ""
    outcome_unknown = False
    subcode = ""
    raised_by = ""
    retry_after_s = 0  # with the code rate_limited: the whole seconds after which the limit allows a message
    unknown_field = ""  # the field of a request that the node does not know

    def __init__(self, text: str, *, hint: str = "", outcome_unknown: bool = False) -> None:
        super().__init__(text)
        self.hint = hint
        self.outcome_unknown = outcome_unknown

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle without calling the constructor, whose arguments differ by subclass. Process pools need this."""
        return type(self).__new__, (type(self), *self.args), vars(self)


class UsageError(SotbusError):
    """The command line is invalid."""

    code = "usage"
    exit_status = EX_USAGE


class BadRequest(SotbusError):
    """An input is invalid: text that is not Unicode, an empty text, a setting of the wrong type."""

    code = "bad_request"


class BadHandle(SotbusError):
    """A name is not a valid handle (sot-comm v1, Handles)."""

    code = "bad_handle"


class BadSender(SotbusError):
    """An anonymous sender's name is unusable: it looks like a verified address, or is empty once cleaned."""

    code = "bad_sender"


class TooLarge(SotbusError):
    """A text exceeds the configured size limit; the message gives both sizes."""

    code = "too_large"


class ConfigError(BadRequest):
    """The configuration file cannot be used; the message names the file, table, key and expected value."""


class FolderError(SotbusError):
    """The comm folder cannot be created or used."""

    code = "file_failed"


class RegistryUnreadable(SotbusError):
    """The list of handles, registry.json, could not be read, even after retries.

    Callers must not conclude from this error that a handle does not exist.
    """

    code = "file_failed"


class RegistryWriteFailed(SotbusError):
    """A registry write failed at some step; nothing was written."""

    code = "file_failed"


class RegistryLockFailed(RegistryWriteFailed):
    """The registry lock could not be acquired in time; the message names the holder and how to recover."""


class NotJoined(SotbusError):
    """The calling session has not taken a handle, or is not allowed to use the handle that it has."""

    code = "not_joined"


class GateRefused(NotJoined):
    """The calling process belongs to one agent, but tried to act as the session of another.

    This happens when one agent starts a second, which inherits the variables that identify the first agent's session.
    The second agent and its commands are not allowed to use that session.
    """

    code = "op_denied"


class SlotTaken(SotbusError):
    """A join was refused, and nothing was written.

    It would have taken another session's handle, or overwritten the file in which another session stores its handle.
    """

    code = "held_by_row"
    exit_status = EX_SLOT


class NotHere(SotbusError):
    """The recipient's handle is not registered on any machine that was asked."""

    code = "not_here"


class NoLiveSession(SotbusError):
    """The handle is in the registry, but no live session holds it."""

    code = "no_live_session"


class FilingFailed(SotbusError):
    """The message was not written to the recipient's mailbox.

    If ``outcome_unknown`` is true, it may have been written after all: a failed write could not be rolled back, or a
    node did not answer.
    """

    code = "file_failed"


class CannotAppend(FilingFailed):
    """This process must not write to mailboxes directly, because its locks might not exclude the other writers.

    The comm folder records which locking mechanism (lock manager) its writers use, and this process has a different
    one.
    """


class Conflict(SotbusError):
    """A message ID was reused with a different text or mailbox; the new message was not stored."""

    code = "conflict"

    @classmethod
    def of(cls, message_id: str) -> Conflict:
        """Build the error for a reused message ID."""
        return cls(
            f"the message ID {message_id} is already used by a message with a different sender, text or mailbox; "
            "nothing was filed"
        )


class MountHung(SotbusError):
    """A file system did not respond in time, for example a hard NFS mount whose server is down."""

    code = "timeout"


class InboxLockHeld(FilingFailed):
    """Timed out waiting for the inbox lock; nothing was appended."""

    subcode = "inbox_locked"


class InboxBusy(SotbusError):
    """Timed out waiting for a writer to release the inbox lock; nothing was read."""

    code = "busy"
    exit_status = EX_TRY_AGAIN

    def for_scripts(self) -> InboxBusy:
        """Return a copy of this error with the wording that the sot-comm specification prescribes for its scripts.

        ``sotbus comm``, which stands in for those scripts, prints this wording.
        """
        return InboxBusy(f"{self}; run comm-poll.sh again")


class Busy(SotbusError):
    """Too many requests are in progress; nothing was done, and it is safe to retry."""

    code = "busy"
    exit_status = EX_TRY_AGAIN


class NoThread(Busy):
    """The process cannot start another thread; nothing was done, and it is safe to retry."""


class Refused(SotbusError):
    """A node, or another sot-comm daemon, refused the request. The error's message and code come from that daemon.

    If a recipient's name was ambiguous, ``candidates`` lists the matching addresses. ``nodes`` lists the linked nodes
    that could not be asked about the name. ``unattested`` is true if the node could not identify the calling session.
    ``no_session`` is also true if the node knows that there is none, so that the caller may send anonymously.
    """

    candidates: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    unattested = False
    no_session = False

    def __init__(self, text: str, code: str, *, hint: str = "", outcome_unknown: bool = False) -> None:
        super().__init__(text, hint=hint, outcome_unknown=outcome_unknown)
        self.code = code


class NeedsNode(SotbusError):
    """The request needs this box's node, which cannot be reached."""

    code = "unavailable"


class PublicError(SotbusError):
    """An error that a service's handler raises to tell the asker why, even if that is another user.

    Of any other exception, such an asker gets only the class.
    """

    code = "refused"


class PluginError(SotbusError):
    """A plugin cannot be loaded, or raised an unexpected exception.

    The message names the plugin and the package that installed it. Its lines are joined, because it quotes the
    exceptions of other programs.
    """

    code = "internal"

    def __init__(self, text: str, *, hint: str = "", outcome_unknown: bool = False) -> None:
        joined = " ".join(filter(None, map(str.strip, text.splitlines())))
        super().__init__(joined, hint=hint, outcome_unknown=outcome_unknown)
