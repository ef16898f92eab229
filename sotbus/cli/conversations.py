"""The commands for what follows a message: replies, acknowledgements, receipts and threads (docs/conversations.md)."""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING

from sotbus.bus import conversation
from sotbus.cli import messages, options, output, send_address
from sotbus.cli.main import open_client, options_of_address
from sotbus.cli.send import text_after
from sotbus.cli.watchdog import watchdog
from sotbus.comm.addresses import agent_client
from sotbus.errors import EX_FAILED, EX_TRY_AGAIN, Refused, SotbusError, UsageError
from sotbus.wire import message
from sotbus.wire.agent_operations import ACK

if TYPE_CHECKING:
    from argparse import ArgumentParser, Namespace

    from sotbus.cli.send_address import TextOf
    from sotbus.machine.box import Box

STATES = ("shown", "acked", "replied")


def run_reply(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "reply",
        "Write to whoever has sent you a message, by the message's ID: exactly to that session, or that subagent. A "
        "text of '-' alone is read from standard input.",
        "  sotbus reply 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'it is fixed'\n\nexit status: 0 on disk, 1 FAILED, 75 try again",
        usage_status=1,
    )
    given, text_of = _parse(made, words, "id_", "ID")
    return send_address.report(given, box, text_of, {"re": given.id_})


def run_ask(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "ask",
        "Send a text to an address, wait for the first reply, and print it. Where none comes in time, a later one is "
        "ordinary mail.",
        "  sotbus ask --wait 10m guard 'may I deploy?'\n\nexit status: 0 a reply came, 1 FAILED, 75 no reply in time",
        usage_status=1,
    )
    made.add_argument("--wait", type=options.seconds, metavar="DURATION", help="the longest wait, such as 10m")
    given, text_of = _parse(made, words, "address", "ADDRESS")
    try:
        client = open_client(box)
        sent = send_address.send(client, given, text_of, {"to": given.address})
    except (SotbusError, OSError) as error:
        return send_address.failed(given.address, error, as_json=given.json)
    watchdog.stop()  # it would take the wait for a hung file system
    found = conversation.wait_for(client, str(sent["id"]), "replied", given.wait or math.inf)
    if found is None:
        late = Refused(f"no reply yet; see: sotbus message {sent['id']}", "timeout")
        output.report(late)
        if given.json:
            output.json_error(late, id=sent["id"])
        return EX_TRY_AGAIN
    line = conversation.first_reply(client, found)
    _print([line], given, client.clock())
    output.flush()
    conversation.pass_over(client, line, given.child or "")
    return 0


def run_ack(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "ack",
        "Say that you have seen to a message. Its sender sees that in 'sotbus message'; it gets no mail.",
        "  sotbus ack 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'merged'\n\nexit status: 0 noted, 1 refused, or no node runs",
    )
    made.add_argument("--as", dest="child", metavar="CHILD", help="this subagent of yours has got it")
    made.add_argument("id", help="the message's ID, as 'sotbus poll' shows it")
    made.add_argument("note", nargs="*", help="a few words for its sender")
    given = options.parse(made, words)
    named = {"child": given.child} if given.child else {}
    agent_client(open_client(box)).ask(ACK, {"ids": [given.id], "note": " ".join(given.note), **named})
    return 0


def run_message(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "message",
        "What became of a message that you have sent, or got: each state, since when, and what shows it.",
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n"
        "  sotbus message 01JFN0X5ZC8Q4T2V7W9YKMB3AD --wait acked --within 10m\n\n"
        "exit status: 0 shown, 1 no such message of yours, or no node runs, 75 the state did not come in time",
    )
    made.add_argument("id", help="the message's ID")
    made.add_argument("--wait", choices=STATES, help="wait until it has come so far")
    made.add_argument("--within", type=options.seconds, metavar="DURATION", help="the longest wait, such as 10m")
    made.add_argument("--json", action="store_true", help="print one JSON object")
    given = options.parse(made, words)
    if given.within is not None and given.wait is None:
        raise UsageError("sotbus message: --within is the longest wait, so it needs --wait")
    client = open_client(box)
    status = 0
    if given.wait is not None:
        watchdog.stop()
        if conversation.wait_for(client, given.id, given.wait, given.within or math.inf) is None:
            status = EX_TRY_AGAIN
    found = conversation.receipt(client, given.id)
    if given.json:
        output.out(json.dumps({key: value for key, value in found.items() if key != "ok"}))
        return status
    output.out(f"{found['state']} -> {found['address']}")
    for fact in found["facts"]:
        output.out(output.shown(f"  {fact['state']:<14} {fact['at']:<20}  {fact['by']}".rstrip()))
    return status


def run_thread(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "thread",
        "Show the messages of a thread, oldest first: one that you have sent or got, and all replies at this node.",
        "  sotbus thread 01JFN0X5ZC8Q4T2V7W9YKMB3AD\n\n"
        "exit status: 0 shown, 1 no such thread of yours, or no node runs",
    )
    made.add_argument("id", help="the ID of any of its messages")
    options.add_form(made)
    given = options.parse(made, words)
    client = open_client(box)
    _print(conversation.thread(client, given.id), given, client.clock())
    return 0


def _parse(made: ArgumentParser, words: list[str], name: str, metavar: str) -> tuple[Namespace, TextOf]:
    """The options, the word after them, and what returns the text behind that. *Errors*: UsageError, SystemExit."""
    send_address.add_options(made)
    made.add_argument(name, metavar=metavar)
    made.add_argument("text", nargs="*", metavar="TEXT", help="the message; '-' reads standard input")
    at = options_of_address(words)
    if len(words) <= at + 1 or words[at].startswith("-"):
        if "--help" in words or "-h" in words:
            made.parse_args(["--help"])
        error = UsageError(f"{made.prog} takes {metavar} and a text; nothing was sent", hint=f"{made.prog} --help")
        error.exit_status = EX_FAILED
        raise error
    given = options.parse(made, words[: at + 1])
    return given, lambda max_bytes: text_after(words[at], words[at + 1 :], max_bytes)


def _print(lines: list[str], given: Namespace, now_s: float) -> None:
    """Messages as a poll shows them. One that was pruned is only said to have been there."""
    ages = messages.Ages(now_s)
    for line in lines:
        value = message.parse(line.encode())
        if value is None:
            if not given.json:
                output.out("(a message that was pruned)")
        elif given.json:
            output.out(messages.as_json(line.encode()))
        else:
            output.out(messages.as_text(value, getattr(given, "raw", False), ages))
