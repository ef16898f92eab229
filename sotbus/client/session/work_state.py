"""The work state that a session declares in its registry entry, with ``sotbus status`` (sot-comm v1, registry.json)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.errors import BadRequest, NotJoined, TooLarge
from sotbus.folder.registry.entry import Entry
from sotbus.wire import message
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.session.client import Client

STATES = tuple(state.value for state in (Activity.WORKING, Activity.BLOCKED, Activity.IDLE, Activity.DONE))
"""The states that a session may declare; ``done`` becomes ``idle`` once a person has seen it."""

MAX_SUMMARY_CHARACTERS = 500
"""Maximum length of a summary, which must fit on one line of ``sotbus list``."""


def check_summary(text: str) -> str:
    """Validate a summary, and return it without surrounding whitespace.

    *Errors*: :class:`BadRequest` for a control character, a line or paragraph separator, and text that is not Unicode;
    :class:`TooLarge` over :data:`MAX_SUMMARY_CHARACTERS`. Nothing is replaced or cut.
    """
    for at, c in enumerate(text, 1):
        if c < " " or "\x7f" <= c <= "\x9f" or c in "\u2028\u2029" or "\ud800" <= c <= "\udfff":
            what = "a line break" if c in "\n\r\x0b\x0c\x85\u2028\u2029" else "a control character"
            what = "invalid Unicode" if "\ud800" <= c <= "\udfff" else what
            raise BadRequest(
                f"the summary has {what} at character {at}; nothing was written",
                hint="use one line of plain text",
            )
    text = text.strip()
    if len(text) > MAX_SUMMARY_CHARACTERS:
        raise TooLarge(
            f"the summary has {len(text)} characters and the limit is {MAX_SUMMARY_CHARACTERS}; nothing was written",
            hint="shorten the summary, or send the details with 'sotbus send'",
        )
    return text


def declare(client: Client, state: str, summary: str = "") -> dict[str, str]:
    """Write this session's work state, and return its handle and the new fields.

    One registry write sets ``state``, ``summary``, ``status_at`` and ``last_seen`` in the session's entry. All other
    fields, including the daemon's ``done`` mark, are unchanged.

    :param state: one of :data:`STATES`.
    :param summary: shown after the state in ``list``; an empty one clears the old one.

    Waits at most ``settings.lock_wait_s`` seconds for the registry lock.

    *Durability*: on disk when this returns.
    *Errors*: :class:`BadRequest`; :class:`TooLarge`; GateRefused; :class:`NotJoined`, also if the entry has been
    removed or taken over; :class:`sotbus.errors.RegistryWriteFailed`. Nothing was written in any of these cases.
    """
    if state not in STATES:
        raise BadRequest(
            f"{state!r} is not a valid work state; expected one of {', '.join(STATES)}; nothing was written"
        )
    text = check_summary(summary)
    now = message.stamp(client.clock())

    def change(entry: Entry) -> None:
        entry.set_state(state, now)
        entry.summary = text

    return {"handle": edit_own_entry(client, change), "state": state, "summary": text, "status_at": now}


def edit_own_entry(client: Client, change: Callable[[Entry], None]) -> str:
    """Change this session's registry entry, and return its handle. *Errors*: see :func:`declare`."""
    me = client.identity(adopt=True)

    def change_if_own(entry: Entry) -> bool:
        if entry.root not in ("", me.root) or client.session.taken_by_another(entry):
            raise NotJoined(
                f"@{me.handle} has been taken by another session; nothing was written",
                hint="run 'sotbus join' to take another handle",
            )
        change(entry)
        return True

    if not client.registry.edit(me.handle, change_if_own, client.settings.lock_wait_s):
        raise NotJoined(
            f"your identity @{me.handle} has no registry row; nothing was written",
            hint=f"run 'sotbus join --name {me.handle}'",
        )
    return me.handle
