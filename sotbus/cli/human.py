"""``sotbus human``: the person's inbox and feed, and the dismissal of ended agents (docs/unattended.md)."""

from __future__ import annotations

import json
from argparse import Namespace
from typing import TYPE_CHECKING

from sotbus.cli import arguments, caller, other_boxes, output
from sotbus.cli.context import open_client
from sotbus.cli.message_arguments import (
    FAN_OUT,
    MESSAGE_FORMS,
    add_audience,
    find_selections,
    is_quoted_text,
    not_sent,
    read_addressed,
    read_many,
    split_targets,
)
from sotbus.cli.messages import CONTINUATION, Ages, as_json
from sotbus.cli.screen.needs import dismissal_line, pasteable_text
from sotbus.cli.send import choose_sender, format_result, read_text, send_request
from sotbus.cli.watchdog import watchdog
from sotbus.client.inbox import InboxClient
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import BadRequest, SotbusError, UsageError
from sotbus.machine.times import local_stamp
from sotbus.wire.boxes import command_on
from sotbus.wire.message import shown_text
from sotbus.wire.notices import NoticeKind
from sotbus.wire.operations import DismissRequest
from sotbus.wire.sending import OPTION_DEFAULTS

if TYPE_CHECKING:
    from sotbus.cli.parser import Parser
    from sotbus.client.node import NodeClient
    from sotbus.client.session.client import Client
    from sotbus.wire.results import InboxMessage

FEED_OPTIONS = {
    "--all": "all",
    "--grep": "grep",
    "--from": "sender",
    "--since": "since",
    "--thread": "thread",
    "--follow": "follow",
    "--unfold": "unfold",
}
"""The options of ``human`` that only ``feed`` takes, each with its attribute."""


def declare_human(parser: Parser) -> None:
    parser.describe(
        "Show the new mail in your inbox, which agents reach as 'human', and mark it as read. You can also answer it, "
        "or write to an agent, whose reply then arrives in the inbox. 'feed' shows the mail of all your boxes, "
        "also of ended sessions, and marks nothing as read. At a terminal that has not joined, 'send', "
        "'poll' and 'reply' act as you too; this command also does in a script or a joined terminal. It is for you, so "
        "setup gives agents no permission to run it.",
        "  sotbus human                            read what is new\n"
        "  sotbus human reply 3 'yes, go ahead'    answer the message #3\n"
        "  sotbus human send api-vm 'stop at six'  write to an agent\n"
        "  sotbus human send --all 'stop now'      write to all your agents, on every box\n"
        "  sotbus human dismiss train              take an ended agent off the list in 'top'; its mail stays\n"
        "  sotbus human log                        show the last 20 messages; '*' marks unread ones\n"
        "  sotbus human feed --since 8h            see who said what to whom\n"
        "  sotbus human feed api-vm --grep 8080    search what api-vm has sent or received\n"
        "  sotbus human feed --thread Q4T2V7W      show a question with its replies\n"
        "  sotbus human feed --node gpu            show only what one box has filed or sent away\n\n"
        "exit status: 0 success (even with no mail, or without some box), 1 failure, 2 usage error, 75 try again",
    )
    parser.usage = (
        "%(prog)s [--json] [log [-n COUNT]]\n"
        "       %(prog)s [--json] feed [NAME] [OPTION ...]\n"
        "       %(prog)s [--json] reply NUMBER|ID TEXT ...\n"
        "       %(prog)s [--json] send TARGET|--all|--topic TOPIC TEXT ...\n"
        "       %(prog)s [--json] dismiss NAME ..."
    )
    parser.read = _read_human
    parser.set_defaults(body=False, **OPTION_DEFAULTS)
    actions = ("reply", "send", "log", "dismiss", "feed")
    parser.add("action", "the action (default: read new mail)", nargs="?", choices=actions)
    parser.add("target", "a message's number or ID, or a name", "handle", nargs="?", metavar="NUMBER|NAME")
    parser.add("text", "the message; '-' reads standard input", nargs="*", default=[], metavar="TEXT")
    about = "log, feed: show the last COUNT messages (default: 20, or all with --since or --thread)"
    parser.add("-n", about, type=arguments.count, metavar="COUNT")
    parser.flag("--all", "send: to each running agent on your boxes; feed: show all stored messages")
    add_audience(parser, "send: ", node_scope="with feed, --all or --topic")
    arguments.add_filters(parser, "feed: ")
    parser.add("--thread", "feed: show only the thread of this message", metavar="ID")
    parser.flag("--follow", "feed: then print each new message")
    parser.flag("--unfold", "feed: show each request of a run between two programs, as in a pipe")
    parser.flag("--json", "print each message or result as one JSON object")


def _read_human(parser: Parser, words: list[str]) -> Namespace:
    """Parse ``[OPTION ...] [log | feed [NAME] | dismiss NAME ... | send TARGET TEXT ... | reply NUMBER TEXT ...]``."""
    before, rest = parser.split_options(words)
    between, after = parser.split_options(rest[1:])
    if rest[:1] == ["feed"]:
        return _read_feed(parser, words)
    if rest[:1] == ["send"] and find_selections(parser, [*before, *between]):
        given = read_many(parser, "human send", [*before, *between], after)
    elif rest[:1] not in (["send"], ["reply"]):
        given = parser.parse([*before, *between, *rest[:1], *after] if rest[:1] == ["dismiss"] else words)
        if given.action == "dismiss" and given.target is None:
            raise UsageError("sotbus human dismiss: missing name", hint="run 'sotbus top --once' to see the commands")
        if given.action != "dismiss" and given.target is not None:
            raise UsageError(f"sotbus human: unexpected argument {given.target!r}")
    elif not after or after[0].startswith("-") or is_quoted_text(after):
        parser.parse(words)  # prints the help, or names an unknown option
        target = "a target" if rest[0] == "send" else "the number of a message"
        raise not_sent(parser, f"give {target} and a text", MESSAGE_FORMS[f"human {rest[0]}"])
    elif rest[0] == "reply":
        given = read_addressed(parser, "human reply", [*before, *between], after[:1], after[1:])
    else:
        given = read_addressed(parser, "human send", [*before, *between], *split_targets(after))
        if len(given.targets) > 1:
            given.module = "send"
    if given.n is not None and given.action != "log":
        raise UsageError("sotbus human: -n works only with log and feed", hint="run 'sotbus human log -n COUNT'")
    _check_only_for_many(given)
    for option, name in FEED_OPTIONS.items():
        if getattr(given, name) not in (None, False) and not (given.module == FAN_OUT and option == "--all"):
            raise UsageError(f"sotbus human: {option} works only with feed", hint=f"run 'sotbus human feed {option}'")
    if given.action == "reply":
        given.target = _read_message_number(parser, given.target)
    return given


def _check_only_for_many(given: Namespace) -> None:
    if given.module == FAN_OUT:
        return
    if given.topic is not None or given.colleagues:
        hint = "run 'sotbus human send --topic TOPIC TEXT'"
        raise UsageError("sotbus human: --topic and --colleagues work only with send", hint=hint)
    if given.node is not None and given.action != "feed":
        hint = "run 'sotbus human feed --node NODE' or 'sotbus human send --all --node NODE TEXT'"
        raise UsageError("sotbus human: --node works only with feed, --all or --topic", hint=hint)


def _read_feed(parser: Parser, words: list[str]) -> Namespace:
    given = parser.parse_intermixed(words)
    _check_only_for_many(given)
    if given.text:
        hint = "give one name; to search the texts, use --grep PATTERN"
        raise UsageError(f"sotbus human feed: unexpected argument {given.text[0]!r}", hint=hint)
    if given.all and given.n:
        raise UsageError("sotbus human feed: give -n or --all, not both")
    if given.node == "":
        raise UsageError("sotbus human feed: --node needs the name of a box", hint="run 'sotbus peers' to list them")
    return given


def _read_message_number(parser: Parser, word: str) -> int | str:
    """Return the number of a message in the person's inbox, or the text of what may be its ID."""
    from sotbus.wire.id_endings import SHOWN_ENDING

    digits = word.removeprefix("#")
    is_number = digits.isascii() and digits.isdigit() and len(digits) < 16 and int(digits) > 0
    if is_number and len(word) != SHOWN_ENDING:
        return int(digits)
    if len(word) >= SHOWN_ENDING and word.isascii() and word.isalnum():
        return word
    raise not_sent(parser, f"{word!r} is not the number of a message", MESSAGE_FORMS["human reply"])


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
    answerable = [message.number for message in shown if not message.notice and not message.anonymous]
    if not (shown or given.json):
        output.out(output.shown(f"No new messages for {page.address}."))
    elif answerable and not given.json:
        command = command_on(caller.called_as, f"human reply {answerable[-1]} TEXT")
        output.err(f"hint: to answer #{answerable[-1]}, run '{command}'")
    if not given.json and any(message.notice and message.notice.get("kind") == NoticeKind.STALLED for message in shown):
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


def _show(message: InboxMessage, inbox: str, ages: Ages, given: Namespace, mark: str = "") -> None:
    """Print a message. Every line of its text is indented, so that none can pose as another message's heading."""
    if given.json:
        documented = {key: value for key, value in message.items() if key != "anonymous"}
        output.out(as_json(json.dumps(documented).encode()))
        return
    remarks = f"{ages.of(message.at)}{', expired' * message.expired}{', a reply' * bool(message.re)}"
    remarks += f", written {local_stamp(message.written)}{ages.of(message.written)}" if message.written else ""
    heading = output.shown(f"#{message.number} from {message.from_name} ({local_stamp(message.at)}{remarks})")
    output.out(mark + output.colour(heading, output.BOLD))
    text = shown_text(pasteable_text(message, inbox)).removesuffix("\n")
    if message.cut:
        text += f"\n(cut: {message.cut})"
    output.out(CONTINUATION + text.replace("\n", f"\n{CONTINUATION}"))
