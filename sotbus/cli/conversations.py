"""The commands for replies, acknowledgements, receipts and threads (docs/conversations.md)."""

from __future__ import annotations

import os

from sotbus.cli import messages, output, poll_page
from sotbus.cli.context import open_client, sending_child
from sotbus.cli.send import Results, read_text, send_request
from sotbus.cli.watchdog import watchdog
from sotbus.client import waiting
from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.foreground import Foreground
from sotbus.config.nicknames import Nicknames
from sotbus.errors import EX_TRY_AGAIN, Refused, SotbusError, TooLarge, UsageError
from sotbus.lean_json import dumps
from sotbus.machine.pinned_code import pin_code
from sotbus.text import bounded
from sotbus.times import MAX_WHOLE_S
from sotbus.wire import message
from sotbus.wire.operations import MUTUAL_ASK, AckRequest, MessageRequest
from sotbus.wire.results import HELD

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.comm.session.client import Client


def run_ask(given: Namespace) -> int:
    try:
        client = open_client()
        given.child = sending_child(client, given.child)
        text, foreground = read_text(client, given), Foreground(client)
        sent = send_request(client, given, given.targets[0], text, wait_s=min(given.wait or MAX_WHOLE_S, MAX_WHOLE_S))
    except (SotbusError, OSError) as error:
        return Results(given).fail(error)
    if sent.outcome == HELD:
        output.err(output.shown(f"note: held as {sent.id}: {sent.waits}"))
    if sent.recipient is not None:
        output.err(output.shown(f"note: {sent.recipient.note}"))
    if note := waiting.no_reply_note(sent):
        return _report_no_reply(given, sent.id, Refused(note, "no_reply"))
    watchdog.stop()  # the watchdog would treat the wait for a reply as a hung file system
    pin_code()
    is_agent = bool(client.session.harness)
    try:
        line = waiting.reply_to(make_node_client(client), sent.id, given.wait or float("inf"), yields=is_agent)
    except SotbusError as error:
        status = _report_no_reply(given, sent.id, error)
        return status if error.code == MUTUAL_ASK else error.exit_status
    if line is None:
        late = Refused(f"no reply yet; run 'sotbus message {sent.id}' to check its status", "timeout")
        return _report_no_reply(given, sent.id, late)
    shown = _formatted([line], given, client)
    may_be_shortened = is_agent and not given.json and not all(map(poll_page.fits, shown))
    if may_be_shortened:  # first, because an agent program keeps the start of long output
        output.err("note: this reply is long, so it also stays unread; 'sotbus poll' shows it in parts")
    for text in shown:
        output.out(text)
    output.flush()
    if not may_be_shortened and foreground.is_watched():  # otherwise the reply stays unread, and wakes the agent
        from sotbus.bus.blocking import pass_over

        try:
            pass_over(client, line, given.child or "")
        except (SotbusError, OSError) as error:  # a failure would make a script repeat an answered request
            output.err(output.shown(f"note: 'sotbus poll' may show this reply again. {error}"))
    return 0


def _report_no_reply(given: Namespace, message_id: str, why: SotbusError) -> int:
    output.report(why)
    if given.json:
        output.json_error(why, id=message_id)
    return EX_TRY_AGAIN


def run_ack(given: Namespace) -> int:
    client = open_client()
    make_node_client(client).call(
        AckRequest([given.id], " ".join(given.note), sending_child(client, given.child) or "")
    )
    return 0


def run_message(given: Namespace) -> int:
    if given.within is not None and given.wait is None:
        raise UsageError("sotbus message: --within needs --wait")
    if given.body and (given.json or given.wait is not None):
        raise UsageError("sotbus message: --body cannot be combined with --json or --wait")
    client = open_client()
    if given.body:
        _print_body(_find_text(client, given.id))
        return 0
    status, found = 0, None
    if given.wait is not None:
        watchdog.stop()
        pin_code()
        found = waiting.wait_for(make_node_client(client), given.id, given.wait, given.within or float("inf"))
        status = 0 if found else EX_TRY_AGAIN
    found = found or make_node_client(client).call(MessageRequest(given.id))
    if given.json:
        output.out(dumps(found))
        return status
    output.out(f"{found.state} -> {found.address}")
    for fact in found.facts:
        output.out(output.shown(f"  {fact.state:<14} {fact.at:<20}  {fact.by}".rstrip()))
    return status


def _find_text(client: Client, message_id: str) -> str:
    """Return the whole text of a message in one of the caller's threads. *Errors*: SotbusError."""
    from sotbus.bus import long_texts
    from sotbus.bus.values import parse_message
    from sotbus.resolve.errors import NotFound

    thread = filter(None, (parse_message(line.encode(), "") for line in make_node_client(client).thread(message_id)))
    matches = [found for found in thread if found.id.lower() == message_id.lower()]
    found = max(matches, key=lambda match: match.id == message_id, default=None)
    if found is None:
        raise NotFound(f"the text of {bounded(message_id)} is no longer stored; its mailbox was pruned")
    if found.raw.get("cut") and (found := long_texts.find(client, long_texts.fingerprint(found))) is None:
        raise TooLarge("the text is too long for the node to return", hint="only its recipient can print it")
    return found.text


def _print_body(text: str) -> None:
    """Print a text exactly. On a terminal, escape its control characters and end its last line."""
    if os.isatty(1):
        output.out(output.shown(text, newlines=True).removesuffix("\n"))
    else:
        output.out_lines(text.encode("utf-8", "backslashreplace"))


def run_thread(given: Namespace) -> int:
    client = open_client()
    for text in _formatted(make_node_client(client).thread(given.id), given, client):
        output.out(text)
    return 0


def _formatted(lines: list[str], given: Namespace, client: Client) -> list[str]:
    """Return stored messages, whole, in the format of ``poll``.

    A message that has been pruned (deleted from its mailbox) is shown as a placeholder, or omitted with ``--json``.
    """
    ages, nickname = messages.Ages(client.clock()), Nicknames(client).of
    texts = []
    for line in lines:
        value = message.parse(line.encode())
        if value is None:
            if not given.json:
                texts.append("(pruned message)")
        elif given.json:
            texts.append(messages.as_json(line.encode()))
        else:
            texts.append(messages.as_text(value, getattr(given, "raw", False), ages, nickname))
    return texts
