"""The filters of ``sotbus log``, which ``sotbus human feed`` shares."""

from __future__ import annotations

from sotbus.label import is_from
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    import re
    from typing import Any


class MessageFilter:
    """A filter for the messages to show. A criterion that is None or ``""`` matches every message."""

    def __init__(self, text: re.Pattern[str] | None, sender: str | None, since: str, thread: str | None) -> None:
        self._text = text
        self._sender = sender
        self._since = since
        self._thread = thread

    def __call__(self, value: dict[str, Any]) -> bool:
        more = value.get("sotbus")
        more = more if isinstance(more, dict) else {}
        return (
            (self._text is None or self._text.search(message.as_written(str(message.message_text(value)))) is not None)
            and (self._sender is None or is_from(value, self._sender))
            and str(value.get("ts", "")) >= self._since
            and (self._thread is None or self._thread in (more.get("thread"), more.get("id")))
        )
