"""The hints that name the ``sotbus human feed`` command which shows what another command cannot."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from sotbus.cli import context
from sotbus.machine.times import local_stamp
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.client.session.client import Client
    from sotbus.errors import SotbusError


def is_for_person(client: Client) -> bool:
    """Check whether the caller may be told of the feed. An agent has no permission to run it."""
    return not (client.session.harness or context.is_script)


def format_advice(*words: str) -> str:
    """Return the end of a sentence that says to run the feed with these words."""
    command = shlex.join(["sotbus", "human", "feed", *words])
    return f"run: {command}" if "'" in command else f"run '{command}'"


def list_log_options(given: Namespace) -> list[str]:
    """Return the filters of a ``log`` command as options of the feed."""
    words = ["--all"] if given.all else []
    if given.grep is not None:
        words.append(f"--grep={given.grep.pattern}")
    if given.sender is not None:
        words.append(f"--from={given.sender}")
    if given.since:
        words += ["--since", getattr(given.since, "typed", "") or local_stamp(stamp(given.since))]
    if given.thread is not None:
        words += ["--thread", given.thread]
    return words


def add_feed_hint(client: Client, error: SotbusError, *words: str) -> None:
    """Add the feed's command, with these words, to an error's hint."""
    if is_for_person(client):
        hint = f"to see all mail, {format_advice(*words)}"
        error.hint = f"{error.hint}; or, {hint}" if error.hint else hint


def add_thread_hint(client: Client, error: SotbusError, typed: str) -> None:
    """Name the feed in the error of a request about a message that the caller may not see."""
    is_hidden = error.code in ("not_found", "not_recipient") or getattr(error, "no_session", False)
    if is_hidden and is_for_person(client):
        error.hint = f"to see a message that is not this session's, {format_advice('--thread', typed)}"
