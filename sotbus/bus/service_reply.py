"""A handler's result, from its return until its reply is filed or refused for good."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest, PublicError, SotbusError, TooLarge
from sotbus.folder.mailbox.results import StoredResult
from sotbus.machine.text import bounded
from sotbus.wire.message import check_text, to_valid_unicode
from sotbus.wire.quotations import quote

if TYPE_CHECKING:
    from sotbus.bus.values import Message
    from sotbus.folder.mailbox.results import ResultFolder

MAX_ERROR_CHARACTERS = 500

MAX_REPORTED_CHARACTERS = 2000
"""Length of the part of a request's text that the report of its interruption quotes."""

MAX_CACHED_CHARACTERS = 1000
"""Length above which a reply that waits is only on disk, so that a backlog of large ones needs little memory."""


def describe(message: Message) -> str:
    """Name a message for the log."""
    return describe_request(message.id, message.sender)


def describe_request(message_id: str, sender: str) -> str:
    if message_id:
        return f"message {bounded(message_id)} from {bounded(sender)}"
    return f"a message from {bounded(sender)}"


class PendingReply:
    """A result and its file. The methods block, and any thread may call them. *Errors*: OSError.

    ``is_settled`` is true once nothing is left to send.

    :param name: the file's name in ``folder``.
    """

    def __init__(self, folder: ResultFolder, name: str, result: StoredResult, *, is_written: bool = False) -> None:
        self.name = name
        self.node = result.node
        self.about = describe_request(result.re, result.asker)
        self.cached: StoredResult | None = result
        self.is_settled = False
        self._folder = folder
        self._is_written = is_written
        self._lock = threading.Lock()  # a write that hangs must not land after the removal

    def load(self) -> StoredResult | None:
        """Return the result, or None if its file was removed."""
        return self.cached or self._folder.read(self.name)

    def write(self) -> None:
        """Store the result so that it outlasts this process."""
        with self._lock:
            self._write()

    def sync(self) -> None:
        """Store the result so that it outlasts a power loss."""
        with self._lock:
            if self.is_settled:
                return
            self._write()
            try:
                self._folder.sync(self.name)
            except OSError:
                self._is_written = self.cached is None  # write it again, since the kernel may have dropped the data
                raise
            self.uncache()

    def uncache(self) -> None:
        """Free the memory of a large result that is stored. No I/O."""
        if self.cached is not None and len(self.cached.text or "") > MAX_CACHED_CHARACTERS:
            self.cached = None

    def remove(self) -> None:
        with self._lock:
            self._folder.remove(self.name)

    def _write(self) -> None:
        if not (self._is_written or self.is_settled):
            assert self.cached is not None
            self._folder.write(self.name, self.cached)
            self._is_written = True


def make_result(request: Message, text: str | None, *, error: bool = False) -> StoredResult:
    """Build a request's result. A question gets an empty reply if there is nothing to say."""
    if not request.id:  # its reply would look like a request, so two services could answer each other for ever
        text = None
    elif text is None and request.stored.is_question:
        text = ""
    return StoredResult(request.id, request.sender, request.node, time.time(), text, error)


def format_report(request: Message, error: str) -> str:
    """Tell a service's owner of a request that has begun and will not be finished, given its error reply."""
    text = request.text[:MAX_REPORTED_CHARACTERS]
    if text != request.text:
        text += "..."
    where = f" on {bounded(request.node)}" if request.node else ""  # a colleague may use one of the owner's names
    heading = f"I did not finish {describe(request)}{where}: {error.removeprefix('error: ')}"
    return to_valid_unicode(quote(heading, text))


def check_reply(text: object, max_bytes: int) -> None:
    """Check what a handler has returned. *Errors*: TypeError; BadRequest, TooLarge."""
    if not isinstance(text, str | None):
        raise TypeError(f"the handler returned {type(text).__name__}; expected str or None")
    if text:
        check_text(text, max_bytes)


def is_invalid(error: SotbusError) -> bool:
    """Check whether an error refuses a reply's text, so that another text may still pass."""
    return error.code in (BadRequest.code, TooLarge.code)


def format_invalid(error: SotbusError) -> str:
    """Build the error reply that stands in for a text that cannot be sent."""
    why = str(error).partition("; nothing was ")[0]
    return f"error: the request was handled, but its reply cannot be sent: {why}"


def format_failure(request: Message, failure: Exception) -> str:
    """Format an exception's class and the first line of its text. Further lines may hold a traceback.

    The text may quote a password or a path, so another user gets it only from a :class:`PublicError`.
    """
    while isinstance(failure, ExceptionGroup):
        failure = failure.exceptions[0]
    if request.stored.other_users_node and not isinstance(failure, PublicError):
        return f"error: {type(failure).__name__}"
    try:
        first_line = str(failure).strip().partition("\n")[0]
    except Exception:  # the exception's own __str__ has failed
        first_line = ""
    text = f"error: {type(failure).__name__}: {first_line}".removesuffix(": ")
    return to_valid_unicode(text[:MAX_ERROR_CHARACTERS])
