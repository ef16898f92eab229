"""``sotbus human``: the person's inbox and feed, and the dismissal of ended agents (docs/unattended.md)."""

from __future__ import annotations

import json
from argparse import Namespace
from typing import TYPE_CHECKING

from sotbus.cli import caller, other_boxes, output
from sotbus.cli.context import open_client
from sotbus.cli.messages import CONTINUATION, Ages, as_json
from sotbus.cli.screen.needs import dismissal_line, pasteable_text
from sotbus.cli.send import choose_sender, format_result, read_text, send_request
from sotbus.cli.watchdog import watchdog
from sotbus.client.inbox import InboxClient
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.times import local_stamp
from sotbus.wire.boxes import command_on
from sotbus.wire.label import ANONYMOUS
from sotbus.wire.message import shown_text
from sotbus.wire.operations import DismissRequest

if TYPE_CHECKING:
    from sotbus.client.node import NodeClient
    from sotbus.client.session.client import Client
    from sotbus.wire.results import InboxMessage


def run_human(given: Namespace) -> int:
    client = open_client()
    if given.action == "feed":
        from sotbus.cli.feed import run_feed  # slow to import

        return run_feed(client, given)
    if given.action == "dismiss":
        watchdog.stop()  # each request has its own timeout
        node = make_node_client(client)
        return max(_dismiss(node, name, given) for name in (given.target, *given.text))
    inbox, ages = InboxClient(make_node_client(client)), Ages(client.clock())
    if given.action in ("send", "reply"):
        _send(client, inbox, given)
    elif given.action == "log":
        _show_past(client, inbox, ages, given)
    else:
        _read_new(inbox, ages, given)
        if not given.json:
            other_boxes.note_needs(client)
    return 0


def _send(client: Client, inbox: InboxClient, given: Namespace) -> None:
    """Send one message or reply as ``sotbus send`` does for the person, and print the result."""
    choose_sender(client, given)
    text = read_text(client, given)
    watchdog.stop()  # another node may take longer than a file system; the request has its own deadline
    to = _find_id(inbox, given.target) if isinstance(given.target, int) else given.target
    sent = send_request(client, given, to, text)
    output.answer(json.dumps(sent) if given.json else format_result(client, sent))
    if sent.recipient is not None and not given.json:
        output.err(output.shown(f"note: {sent.recipient.note}"))


def _find_id(inbox: InboxClient, number: int) -> str:
    message_id = inbox.find(number).id
    if not message_id:
        raise BadRequest(f"message {number} has no verified sender", hint="use 'sotbus human send NAME TEXT'")
    return message_id


def _dismiss(node: NodeClient, name: str, given: Namespace) -> int:
    """Dismiss one entry, and return the exit status. A failure does not keep the other names from being tried."""
    try:
        done = node.call(DismissRequest(name))
    except SotbusError as error:
        if given.json:
            output.json_error(error, name=name)
        return output.report(error)
    output.answer(json.dumps(done) if given.json else dismissal_line(done))
    return 0


def _read_new(inbox: InboxClient, ages: Ages, given: Namespace) -> None:
    """Show the unread messages, and mark each page as read only after it has been written."""
    shown: list[InboxMessage] = []
    while (page := inbox.unread()).messages:
        for message in page.messages:
            _show(message, page.address, ages, given)
        output.flush()
        inbox.mark_read(page.messages[-1].number)
        shown += page.messages
    answerable = [message.number for message in shown if not message.notice and not _is_anonymous(message)]
    if not (shown or given.json):
        output.out(output.shown(f"No new messages for {page.address}."))
    elif answerable and not given.json:
        command = command_on(caller.called_as, f"human reply {answerable[-1]} TEXT")
        output.err(f"hint: to answer #{answerable[-1]}, run '{command}'")
    if not given.json and any(message.notice and message.notice.get("kind") == "stalled" for message in shown):
        output.err("note: a stall may be over by now; 'sotbus top' shows what still needs you")


def _show_past(client: Client, inbox: InboxClient, ages: Ages, given: Namespace) -> None:
    """Show the messages that ``log`` shows the person, with their numbers."""
    from sotbus.bus.feed.reader import SessionReader
    from sotbus.cli.reading import DEFAULT_COUNT, MailView  # slow to import

    address = inbox.latest(1).address  # unlike a request for the status, this fails if the inbox is on another box
    client.as_person = True
    view = MailView(client)
    found = SessionReader(view.find_scope(None), output.err).read_numbered(given.n or DEFAULT_COUNT)
    for number, entry in found:
        if message := view.naming.describe_for_inbox(entry.line, number, is_unread=entry.is_new):
            _show(message, address, ages, given, "* " if message.unread else "  ")
    if not (found or given.json):
        output.out("No messages.")


def _is_anonymous(message: InboxMessage) -> bool:
    return message.from_.rpartition("@")[0].endswith(f" · {ANONYMOUS}")


def _show(message: InboxMessage, inbox: str, ages: Ages, given: Namespace, mark: str = "") -> None:
    """Print a message. Every line of its text is indented, so that none can pose as another message's heading."""
    if given.json:
        output.out(as_json(json.dumps(message).encode()))
        return
    remarks = f"{ages.of(message.at)}{', expired' * message.expired}{', a reply' * bool(message.re)}"
    remarks += f", written {local_stamp(message.written)}{ages.of(message.written)}" if message.written else ""
    heading = output.shown(f"#{message.number} from {message.from_name} ({local_stamp(message.at)}{remarks})")
    output.out(mark + output.colour(heading, output.BOLD))
    text = shown_text(pasteable_text(message, inbox)).removesuffix("\n")
    if message.cut:
        text += f"\n(cut: {message.cut})"
    output.out(CONTINUATION + text.replace("\n", f"\n{CONTINUATION}"))
