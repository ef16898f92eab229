"""An agent's last words in the output of the person's commands. They are untrusted text, and no reply."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.client.own_boxes import ask_about
from sotbus.client.questions import FINISHED
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import SotbusError
from sotbus.wire.message import shown, shown_text
from sotbus.wire.show import ShowRequest

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


def fetch(client: Client, address: str) -> str:
    """Return a session's last words, or ``""`` if the caller is not the person or may not see them."""
    if not client.as_person:
        return ""
    try:
        _, session = ask_about(make_node_client(client), address, ShowRequest)
    except SotbusError:
        return ""
    return session.last_words


def quote(words: str) -> list[str]:
    """Return the words as lines with a margin, so that none can pose as a line of sotbus's own."""
    return [f"│ {line}".rstrip() for line in shown_text(words).strip().expandtabs(4).split("\n")]


def report_finished(name: str, words: str) -> None:
    """Say on standard error that a recipient has ended its turn without replying, and what it last said."""
    text = f"{shown(name)} {FINISHED}."
    if "\n" in words:
        output.err("\n".join([f"{text} It last said:", *quote(words)]), wrap=False)
    else:
        output.err(f"{text} It last said: {shown(words)}" if words else text, wrap=False)
