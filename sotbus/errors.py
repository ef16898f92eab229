"""All errors, each with a ``code``, an ``exit_status`` and a text.

Scripts match the texts that the sot-comm specification prescribes, so a remedy goes into ``hint``, for its own line.
"""

from __future__ import annotations

EX_FAILED = 1
EX_USAGE = 2
EX_SLOT = 3
EX_TRY_AGAIN = 75  # sysexits.h EX_TEMPFAIL


class SotbusError(Exception):
    """Base of every error that sotbus raises on purpose.

    ``code`` is for programs and does not change; ``hint`` is a remedy or ``""``. With ``outcome_unknown`` the request
    may have been carried out all the same.
    """

    code = "internal"
    exit_status = EX_FAILED
    hint = ""
    outcome_unknown = False

    def __init__(self, text: str, *, hint: str = "", outcome_unknown: bool = False) -> None:
        super().__init__(text)
        self.hint = hint
        self.outcome_unknown = outcome_unknown


class UsageError(SotbusError):
    """The command line is invalid."""

    code = "usage"
    exit_status = EX_USAGE


class BadRequest(SotbusError):
    """An input is invalid: text that is not Unicode, an empty text, a setting of the wrong type."""

    code = "bad_request"


class BadHandle(SotbusError):
    """A name breaks the handle rule (sot-comm v1, Handles)."""

    code = "bad_handle"


class TooLarge(SotbusError):
    """A text is over the configured bound; both numbers are in the text."""

    code = "too_large"


class ConfigError(BadRequest):
    """The configuration file cannot be used; the text names file, table, key and what was expected."""


class FolderError(SotbusError):
    """The comm folder cannot be made or used."""

    code = "file_failed"


class RegistryUnreadable(SotbusError):
    """No good read of registry.json within its tries. Never the same as "absent" (sot-comm v1, registry.json)."""

    code = "file_failed"


class RegistryWriteFailed(SotbusError):
    """A registry write failed at some step; nothing was written."""

    code = "file_failed"


class RegistryLockFailed(RegistryWriteFailed):
    """The registry lock was not taken within its bound; the text names the holder and the recovery."""


class NotJoined(SotbusError):
    """This session has no handle, or one that it may not use."""

    code = "not_joined"


class GateRefused(NotJoined):
    """Another agent runs between this process and the session whose identity it was handed (agent gate)."""

    code = "op_denied"


class SlotTaken(SotbusError):
    """A join would take a slot or a handle that belongs to another session; nothing was written."""

    code = "held_by_row"
    exit_status = EX_SLOT


class NotHere(SotbusError):
    """No box knows the handle."""

    code = "not_here"


class NoLiveSession(SotbusError):
    """The handle is listed and nobody runs it."""

    code = "no_live_session"


class FilingFailed(SotbusError):
    """The line was not filed, or with ``outcome_unknown`` may be: a failed write was not cut back, or a node did not
    answer."""

    code = "file_failed"


class CannotAppend(FilingFailed):
    """This process may not append to the folder's mailboxes itself: the folder's lock record names another manager."""


class Conflict(SotbusError):
    """A message ID came again with another text or for another mailbox; nothing was filed."""

    code = "conflict"

    @classmethod
    def of(cls, message_id: str) -> Conflict:
        """The refusal of this ID."""
        return cls(
            f"the message ID {message_id} is that of another message (another sender, text or mailbox); "
            "nothing was filed"
        )


class MountHung(SotbusError):
    """A file system did not answer within its bound, as a hard NFS mount whose server is away."""

    code = "timeout"


class InboxLockHeld(FilingFailed):
    """The inbox lock was held past the bound; nothing was appended."""


class InboxBusy(SotbusError):
    """A writer held the inbox lock past a reader's bound; nothing was read."""

    code = "busy"
    exit_status = EX_TRY_AGAIN


class Busy(SotbusError):
    """Too many requests are under way; nothing was done, and it may be tried again."""

    code = "busy"
    exit_status = EX_TRY_AGAIN


class NoThread(Busy):
    """The system has no further thread for this process; nothing was done, and it may be tried again."""


class Refused(SotbusError):
    """Another node's or daemon's refusal, with its text and code.

    ``candidates`` are addresses, where several recipients fit; each of them can be sent to. ``nodes`` could not be
    asked. ``unattested``: the node cannot tell which session has asked.
    """

    candidates: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    retry_after_s = 0
    unattested = False

    def __init__(self, text: str, code: str, *, hint: str = "", outcome_unknown: bool = False) -> None:
        super().__init__(text, hint=hint, outcome_unknown=outcome_unknown)
        self.code = code


class NeedsNode(SotbusError):
    """The request needs this box's node, and none can be reached."""

    code = "unavailable"


class PluginError(SotbusError):
    """A plugin cannot be loaded, or raised what its contract does not allow; the text names it and its distribution."""

    code = "internal"
