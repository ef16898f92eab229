"""The commands for replies, acknowledgements, receipts and threads (docs/conversations.md)."""

from __future__ import annotations

from sotbus.cli import messages, output, poll_page
from sotbus.cli.context import open_client, sending_child
from sotbus.cli.send import Results, read_text, send_request
from sotbus.cli.watchdog import watchdog
from sotbus.client import waiting
from sotbus.comm.session.autostart import make_node_client
from sotbus.config.nicknames import Nicknames
from sotbus.errors import EX_TRY_AGAIN, Refused, SotbusError, UsageError
from sotbus.lean_json import dumps
from sotbus.wire import message
from sotbus.wire.operations import AckRequest, MessageRequest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from typing import Any

    from sotbus.comm.session.client import Client


def run_ask(given: Namespace) -> int:
    try:
        client = open_client()
        given.child = sending_child(client, given.child)
        sent = send_request(client, given, given.targets[0], read_text(client, given))
    except (SotbusError, OSError) as error:
        return Results(given).fail(error)
    watchdog.stop()  # the watchdog would treat the wait for a reply as a hung file system
    line = waiting.reply_to(make_node_client(client), sent.id, given.wait or float("inf"))
    if line is None:
        late = Refused(f"no reply yet; run 'sotbus message {sent.id}' to check its status", "timeout")
        output.report(late)
        if given.json:
            output.json_error(late, id=sent.id)
        return EX_TRY_AGAIN
    _print([line], given, client, bounded=bool(client.session.harness))
    output.flush()
    from sotbus.bus.workers import pass_over

    pass_over(client, line, given.child or "")
    return 0


def run_ack(given: Namespace) -> int:
    client = open_client()
    make_node_client(client).call(
        AckRequest([given.id], " ".join(given.note), sending_child(client, given.child) or "")
    )
    return 0


def run_message(given: Namespace) -> int:
    if given.within is not None and given.wait is None:
        raise UsageError("sotbus message: --within needs --wait")
    client = open_client()
    status = 0
    if given.wait is not None:
        watchdog.stop()
        if waiting.wait_for(make_node_client(client), given.id, given.wait, given.within or float("inf")) is None:
            status = EX_TRY_AGAIN
    found = make_node_client(client).call(MessageRequest(given.id))
    if given.json:
        output.out(dumps(found))
        return status
    output.out(f"{found.state} -> {found.address}")
    for fact in found.facts:
        output.out(output.shown(f"  {fact.state:<14} {fact.at:<20}  {fact.by}".rstrip()))
    return status


def run_thread(given: Namespace) -> int:
    client = open_client()
    _print(make_node_client(client).thread(given.id), given, client)
    return 0


def _print(lines: list[str], given: Namespace, client: Client, *, bounded: bool = False) -> None:
    """Print stored messages in the format of ``poll``.

    A message that has been pruned (deleted from its mailbox) is shown as a placeholder, or omitted with ``--json``.

    :param bounded: print only the first part of a long text, as an agent's poll does.
    """
    ages, nickname = messages.Ages(client.clock()), Nicknames(client).of

    def render(value: dict[str, Any]) -> str:
        return messages.as_text(value, getattr(given, "raw", False), ages, nickname)

    for line in lines:
        value = message.parse(line.encode())
        if value is None:
            if not given.json:
                output.out("(pruned message)")
        elif given.json:
            output.out(messages.as_json(line.encode()))
        else:
            output.out(poll_page.fit(line.encode(), value, render) if bounded else render(value))
