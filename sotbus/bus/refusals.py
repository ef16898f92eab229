"""The node's refusals of mail for an ``@handle``, as the classes that the same send raises without a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.errors import BadHandle, FilingFailed, InboxLockHeld, NoLiveSession, NotHere, Refused

if TYPE_CHECKING:
    from sotbus.wire.sending import SendRequest


class RefusedBadHandle(Refused, BadHandle):
    """The node's :class:`BadHandle`."""


class RefusedNotHere(Refused, NotHere):
    """The node's :class:`NotHere`."""


class RefusedNoLiveSession(Refused, NoLiveSession):
    """The node's :class:`NoLiveSession`."""


class RefusedFiling(Refused, FilingFailed):
    """The node's :class:`FilingFailed`."""


class RefusedInboxLockHeld(Refused, InboxLockHeld):
    """The node's :class:`InboxLockHeld`."""


BY_CODE = {
    (kind.code, kind.subcode): kind
    for kind in (RefusedBadHandle, RefusedNotHere, RefusedNoLiveSession, RefusedFiling, RefusedInboxLockHeld)
}


def classify(error: Refused, request: SendRequest) -> None:
    """Narrow the class of a refusal, so that one ``except`` clause serves with and without a node."""
    if type(error) is Refused and request.to.startswith("@"):
        error.__class__ = BY_CODE.get((error.code, error.subcode), Refused)
