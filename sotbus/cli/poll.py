"""``sotbus poll`` and ``sotbus unread`` (sot-comm v1, The inbox; facts 8.1 and 8.3)."""

from __future__ import annotations

import json
import math

from sotbus.cli import messages, options, output
from sotbus.cli.main import is_script, open_client
from sotbus.cli.watchdog import watchdog
from sotbus.comm.own_mail import in_order, own_mailboxes
from sotbus.comm.sending import touch
from sotbus.errors import EX_TRY_AGAIN, InboxBusy, Refused, SotbusError
from sotbus.wire import message, plain_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import ArgumentParser, Namespace

    from sotbus.comm.client import Client
    from sotbus.comm.own_mail import Mailboxes
    from sotbus.machine.box import Box


def run_poll(words: list[str], box: Box | None) -> int:
    """Show what is new, then move the cursor: never the other way round."""
    made = options.parser(
        "poll",
        "Show new messages, oldest first, and move the cursor past them once they are shown.",
        "  sotbus poll                show new mail\n"
        "  sotbus poll --wait 1m      the same, and where there is none, wait a minute for it\n"
        "  sotbus poll --json | jq    one JSON object a message\n\n"
        "exit status: 0 done (also with no mail), 1 not joined, 75 run it again: the inbox is being written,\n"
        "or no message came within the DURATION of --wait",
    )
    add_wait(made)
    made.add_argument("--ack", action="store_true", help="tell the senders that you have seen to these messages")
    options.add_form(made)
    given = options.parse(made, words)
    client = open_client(box)
    boxes = own_mailboxes(client, adopt=True, waits=given.wait is not None)
    client.folder.ensure()
    return show(client, boxes, given)


def add_wait(parser: ArgumentParser) -> None:
    """The option ``--wait`` of a command that shows new messages."""
    parser.add_argument(
        "--wait",
        nargs="?",
        type=options.seconds,
        const=math.inf,
        metavar="DURATION",
        help="wait for the first new message, at most for DURATION (90s, 10m, 1h30m)",
    )


def show(client: Client, boxes: Mailboxes, given: Namespace, command: str = "poll") -> int:
    """Show what is new in these mailboxes, then move their cursors; returns the exit status.

    :param given: the options of :func:`add_wait` and :func:`options.add_form`.
    """
    handle = boxes[0].owner
    if given.wait is not None:
        from sotbus.cli.waiting import first_mail

        if boxes.missing:
            boxes.read(output.err)
        several = first_mail(boxes, given.wait)
        if several is None:  # an empty result, not an error: --json prints nothing
            output.err(f"No new messages within {given.wait:g}s.")
            return EX_TRY_AGAIN
    elif not boxes.missing and not any(messages.is_there(box.path) for box in boxes):
        if not given.json:
            output.out("No messages.")
        output.flush()
        _touch(client, handle)
        return 0
    else:
        try:
            several = boxes.read(output.err if given.json else output.out)
        except InboxBusy as busy:
            if given.json:
                raise
            output.out(str(busy))  # on standard output, as sot-comm specifies
            output.err(f"hint: run 'sotbus {command}' again")
            return busy.exit_status
    if several[0].shrank:
        output.err(
            f"note: the mailbox of @{boxes[0].key} has fewer lines than were read from it, so it was cut or replaced; "
            "all that it has is shown. Make room with 'sotbus prune' only"
        )
    number = passed_over = 0
    ages, expired = messages.Ages(client.clock()), []
    seen_to: list[str] = []
    mark = (lambda _ts: b"") if is_script() or given.raw else ages.mark
    for block in in_order(several):
        for run, is_plain in plain_lines.runs(block):
            if is_plain:
                output.out_lines(run if given.json else plain_lines.as_text(run, mark))
                number += run.count(b"\n")
                continue
            for line in run[:-1].split(b"\n"):
                value = message.parse(line)
                if value is None:
                    passed_over += message.is_strange(line)
                else:
                    number += 1
                    shown = messages.as_json(line) if given.json else messages.as_text(value, given.raw, ages)
                    seen_to += messages.ids_of(value)
                    if message.is_expired(value, ages.now):
                        expired.append(shown)  # nobody is to take it for news
                    else:
                        output.out(shown)
    for shown in expired:
        output.out(shown)
    if number == 0 and not given.json:
        output.out("No new messages.")
    if passed_over:
        output.err(
            f"note: {passed_over} line{'s' if passed_over > 1 else ''} passed over, no JSON object: see "
            f"{' and '.join(output.shown(box.path) for box in boxes)}"
        )
    output.flush()
    boxes.advance(several)
    try:
        if seen_to and getattr(given, "ack", False):
            _acknowledge(client, seen_to)
    finally:
        _touch(client, handle)
    return 0


def _acknowledge(client: Client, message_ids: list[str]) -> None:
    """Tell the senders. *Errors*: Refused; the messages were shown, and do not come again."""
    from sotbus.comm.addresses import agent_client
    from sotbus.wire.agent_operations import ACK

    try:
        agent_client(client).ask(ACK, {"ids": message_ids})
    except SotbusError as error:
        raise Refused(f"the messages were shown, and not acknowledged: {error}", error.code, hint=error.hint) from error


def _touch(client: Client, handle: str | None) -> None:
    """Stamp ``last_seen``. The poll has done its work, so nothing that happens here is an error."""
    if handle is None:
        return
    watchdog.expect("every answer above stands", "note: ", 0)
    try:
        touch(client, handle)
    except KeyboardInterrupt:
        return


def run_unread(words: list[str], box: Box | None) -> int:
    """Print ``<total> <unread>``; the cursor stays. A count that cannot be made prints nothing."""
    made = options.parser(
        "unread",
        "Count a handle's messages without reading them: how many lines its inbox has, and how many are unread mail.",
        "  sotbus unread              '12 3': twelve lines, three of them unread mail for this session\n"
        "  sotbus unread @api-vm      the same for another handle\n\n"
        "exit status: 0 counted, 1 not countable, 75 the inbox is being written: run it again",
    )
    made.add_argument("handle", nargs="?", help="whose mail; this session's by default")
    made.add_argument("--json", action="store_true", help="print one JSON object")
    given = options.parse(made, words)
    client = open_client(box)
    boxes = messages.named_mailboxes(client, given.handle)
    total, count = boxes.totals(output.err)
    if given.json:
        output.out(json.dumps({"handle": boxes[0].key, "total": total, "unread": count}))
    else:
        output.out(f"{total} {count}")
    return 0
