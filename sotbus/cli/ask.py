"""``sotbus ask``: a question and its first reply, for a session or an anonymous script (docs/conversations.md)."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import TYPE_CHECKING

from sotbus.bus.mailer import Mailer
from sotbus.cli import arguments, output, poll_page
from sotbus.cli.context import open_client
from sotbus.cli.message import format_line, print_body
from sotbus.cli.message_arguments import ALL_HELP, add_audience, add_message, check_one_sender, not_sent, read_message
from sotbus.cli.orphan import exit_if_orphaned
from sotbus.cli.send import Results, build_request, choose_sender, read_text, send_request
from sotbus.cli.watchdog import watchdog
from sotbus.client import waiting
from sotbus.client.asking import SentQuestion
from sotbus.client.questions import FINISHED, UNASKED, describe_fate, has_turn_ended, is_fate_unknown
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.foreground import Foreground
from sotbus.errors import EX_FAILED, EX_TRY_AGAIN, Refused, SotbusError
from sotbus.machine.text import duration
from sotbus.machine.times import MAX_WHOLE_S
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.kinds import SendOutcome
from sotbus.wire.message import shown_text
from sotbus.wire.operations import MUTUAL_ASK
from sotbus.wire.questions import TURN_ENDED
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client
    from sotbus.wire.results import ReceiptReport, SendResult


NOTE_LINE_BYTES = 200
"""The usual size of a line that says why a recipient's reply is missing."""


class Unanswered(Refused):
    """The end of a wait without a reply. ``state`` is that of the question's receipt."""

    def __init__(self, text: str, code: str, receipt: ReceiptReport | None) -> None:
        super().__init__(text, code)
        self.exit_status = EX_TRY_AGAIN
        self.state = receipt.state if receipt else "unknown"


class AskNotes:
    """The notes of one ``ask``. For a script they are printed only if it fails, because cron mails any output."""

    def __init__(self, given: Namespace) -> None:
        self._is_for_script = given.body or given.sender is not None
        self._withheld: list[str] = []

    def add(self, text: str) -> None:
        self._withheld.append(text)
        if not self._is_for_script:
            self.flush()

    def flush(self) -> None:
        while self._withheld:
            output.err(output.shown(f"note: {self._withheld.pop(0)}"))


class ReplyRoom:
    """The room for replies in the output of an agent's ``ask``. Those that its model may not see must stay unread."""

    def __init__(self, client: Client, given: Namespace) -> None:
        self._size = None
        if is_agent(client, given):
            self._size = poll_page.find_page_size(client, is_for_programs=given.json or given.body)
        self._used = poll_page.NOTE_BYTES

    def take(self, text: str) -> bool:
        """Count a reply if it fits, and return whether it does."""
        if self._size is None:
            return True
        size = self._size.measure(f"{text}\n")
        if self._used + size > self._size.room:
            return False
        self._used += size
        return True

    def has_room_for_notes(self, count: int) -> bool:
        """Check that the replies which were taken still fit beside this many lines about other recipients."""
        return self._size is None or self._used + count * NOTE_LINE_BYTES <= self._size.room


def declare_ask(parser: Parser) -> None:
    parser.describe(
        "Send a message, wait for the first reply, and print it. A service does not begin a request after its wait "
        "has ended or was interrupted. A reply that arrives after the timeout is delivered "
        "as ordinary mail. The wait ends early if an agent has finished without replying. In a coding agent's "
        "session, it also ends if the recipient is waiting for that agent's reply; 'sotbus send --expect' does not "
        "wait at all. At a terminal that has not joined, you ask as 'human'. A script is anonymous.\n\n"
        "With --all or --topic in place of the target, it prints each recipient's reply as it comes, and at the "
        "timeout names those that have not answered.",
        "  sotbus ask --wait 10m guard 'may I deploy?'\n"
        "  sotbus ask --all --wait 5m 'which files are you changing?'\n"
        "  position=$(sotbus ask --body --wait 10s stage@rig where)\n\n"
        "exit status: 0 every reply received, 1 failure or an error reply, 75 no reply in time, or none can return",
    )
    parser.add(
        "--wait", "give up after this time, such as 10m (default: no limit)", type=arguments.seconds, metavar="DURATION"
    )
    add_message(parser, "TARGET", arguments.TARGET_HELP, "handle")
    parser.flag("--body", "print only the reply's text; if it reports a failure, print it on standard error")
    parser.add("--from", "ask anonymously under this name, without joining", dest="sender", metavar="NAME")
    parser.flag("--all", ALL_HELP)
    add_audience(parser)
    parser.usage = "%(prog)s [OPTION ...] TARGET TEXT ...\n       %(prog)s [OPTION ...] --all|--topic TOPIC TEXT ..."
    parser.read = _read_ask


def _read_ask(parser: Parser, words: list[str]) -> Namespace:
    given = read_message(parser, words)
    if given.body and given.json:
        raise not_sent(parser, "give --body or --json, not both")
    check_one_sender(parser, given)
    return given


def run_ask(given: Namespace) -> int:
    with ExitStack() as waiting_for_reply:
        return _ask(given, waiting_for_reply)


def _ask(given: Namespace, waiting_for_reply: ExitStack) -> int:
    notes = AskNotes(given)
    wait_s = wait_time(given)
    try:
        client = open_client()
        choose_sender(client, given)
        text = read_text(client, given)
        foreground = find_foreground(client, given)
        waiting_for_reply.enter_context(exit_if_orphaned(foreground))
        asked_at = time.monotonic()
        sent = _send_or_explain(client, given, text, wait_s, notes)
    except (SotbusError, OSError) as error:
        return Results(given).fail(error)
    if sent.outcome == SendOutcome.HELD:
        notes.add(f"held as {sent.id}: {sent.waits}")
    if sent.recipient is not None:
        notes.add(sent.recipient.note)
    request = build_request(given, given.targets[0], text, wait_s=wait_s)
    question = SentQuestion(request, sent, asked_at, yields=is_agent(client, given), notify=notes.add)
    try:
        line = _wait_for_reply(client, given, question)
    except SotbusError as error:
        notes.flush()
        if foreground is not None:
            foreground.check_present()  # the node may be the first to notice, and refuses with misleading advice
        if error.code == TURN_ENDED:
            report_turn_end(client, given, given.targets[0], question.sent)
            if not client.as_person:
                output.err(f"hint: {advise_after_silence(given)}")
            return EX_TRY_AGAIN
        output.report(error)
        if given.json:
            more = {"state": error.state} if isinstance(error, Unanswered) else {}
            output.json_error(error, id=question.sent.id, **more)
        return error.exit_status
    waiting_for_reply.close()
    shown = format_reply(client, given, line)
    may_be_shortened = not ReplyRoom(client, given).take(shown)
    if may_be_shortened:  # first, because most agent programs keep the start of long output
        output.err("note: this reply is long, so it also stays unread; 'sotbus poll' shows it in parts")
    if given.body:
        status = print_text(line)
    else:
        status = reply_status(line)
        if shown:
            output.out(shown)
    output.flush()
    if not may_be_shortened and may_mark_read(given, foreground):
        mark_read(client, given, line, notes)
    return status


def find_foreground(client: Client, given: Namespace) -> Foreground | None:
    """Return the state of the asker's session, or None for an anonymous asker, which may outlive that session."""
    return Foreground(client) if given.sender is None else None


def may_mark_read(given: Namespace, foreground: Foreground | None) -> bool:
    """Check that the asker has a mailbox, and is listening. Otherwise a reply stays unread, and wakes the agent."""
    return given.sender is None and foreground is not None and foreground.is_watched()


def wait_time(given: Namespace) -> float:
    """Return the seconds for which the command waits for a reply."""
    wait_s: float = min(given.wait or MAX_WHOLE_S, MAX_WHOLE_S)
    return wait_s


def _send_or_explain(client: Client, given: Namespace, text: str, wait_s: float, notes: AskNotes) -> SendResult:
    """Send the question. Ctrl-C comes too late if it has left already, so say that."""
    try:
        return _send(client, given, text, wait_s, notes)
    except KeyboardInterrupt:
        output.err(output.shown(f"Stopped while sending to {given.targets[0]}. {UNASKED}"))
        raise


def _send(client: Client, given: Namespace, text: str, wait_s: float, notes: AskNotes) -> SendResult:
    """Send the question. A caller that is in no session sends anonymously, and ``given.sender`` is then its name."""
    if given.sender is not None:
        return send_request(client, given, given.targets[0], text, wait_s=wait_s)
    try:
        return send_request(client, given, given.targets[0], text, wait_s=wait_s)
    except Refused as error:
        if not error.no_session or given.child or client.as_person:
            raise
    from sotbus.client.session.anonymous import default_name

    given.sender = default_name(client)
    sent = send_request(client, given, given.targets[0], text, wait_s=wait_s)
    notes.add(f"this command is in no session, so it asks anonymously as '{given.sender}'; --from NAME sets the name")
    return sent


def _wait_for_reply(client: Client, given: Namespace, question: SentQuestion) -> str:
    """Return the first reply as a stored line, or ``""`` if it was pruned. *Errors*: SotbusError."""
    watchdog.stop()  # the watchdog would treat the wait for a reply as a hung file system
    node = make_node_client(client)
    try:
        pin_code()
        answer = question.block_for_answer(node, Mailer(client).send)
    except KeyboardInterrupt:
        receipt = waiting.withdraw(node, question.awaited)
        if fate := describe_fate(receipt):
            output.err(output.shown(f"Stopped waiting for {given.targets[0]}. {fate}"))
        if is_fate_unknown(receipt) and given.sender is None:
            output.err(output.shown(f"hint: run 'sotbus message {question.sent.id}' later"))
        raise
    except SotbusError as error:
        if error.code == MUTUAL_ASK:
            error.exit_status = EX_TRY_AGAIN
        raise
    if answer.line is not None:
        return answer.line
    if has_turn_ended(answer.receipt):
        raise Unanswered(FINISHED, TURN_ENDED, answer.receipt)
    fate = describe_fate(answer.receipt)
    sent = question.sent
    if note := question.no_way_back:
        raise Unanswered(f"{note}. {fate}" if fate else note, "no_reply", answer.receipt)
    if fate:
        why = f"No answer from {given.targets[0]} after {duration(wait_time(given))}. {fate}"
    elif given.expires_s:
        why = f"no reply yet to {sent.id}; a service may have begun it, or may begin it until it expires"
    elif given.sender is not None:
        why = f"no reply yet to {sent.id}; {waiting.LATER_IN_FEED}"
    else:
        why = f"no reply yet; run 'sotbus message {sent.id}' to check its status"
    raise Unanswered(why, "timeout", answer.receipt)


def report_turn_end(client: Client, given: Namespace, name: str, sent: SendResult, **fields: str) -> None:
    """Say that a recipient has finished without replying. Only the person is told what it last said.

    :param fields: more fields for ``--json``.
    """
    from sotbus.cli import last_words

    words = last_words.fetch(client, sent.to.address)
    last_words.report_finished(name, words)
    if given.json:
        fields |= {"last_words": words} if words else {}
        output.json_error(
            Refused(f"{name} {FINISHED}.", TURN_ENDED), id=sent.id, state=ReceiptState.TURN_ENDED, **fields
        )


def advise_after_silence(given: Namespace) -> str:
    """Return the hint for an asker whose question stands, although the wait has ended."""
    later = "a later reply will arrive as mail" if given.sender is None else waiting.LATER_IN_FEED
    return f"do not ask again; {later}"


def reply_status(line: str) -> int:
    """Return the exit status for a reply, given as a stored line."""
    return EX_FAILED if StoredMessage.parse_or_empty(line.encode()).is_error else 0


def is_agent(client: Client, given: Namespace) -> bool:
    """Return whether the question is from an agent's own session."""
    return given.sender is None and bool(client.session.harness)


def format_reply(client: Client, given: Namespace, line: str) -> str:
    """Return a reply as ``poll`` prints it, or with ``--body`` only its text."""
    if given.body:
        return StoredMessage.parse_or_empty(line.encode()).text
    return format_line(line, given, client)


def print_text(line: str, prefix: str = "") -> int:
    """Print the reply's text, and return the exit status. Only a value goes to standard output.

    :param prefix: precedes the text of a reply that reports a failure.

    *Errors*: SotbusError if the reply was pruned.
    """
    from sotbus.bus.values import parse_message

    reply = parse_message(line.encode(), "")
    if reply is None:
        raise Refused("the reply is no longer stored; its mailbox was pruned", "not_found")
    text = reply.text
    if reply.error:
        output.err(shown_text(prefix + text).removesuffix("\n"), wrap=False)
        return EX_FAILED
    print_body(text if text.endswith("\n") else f"{text}\n")  # "read" and a list of replies need whole lines
    return 0


def mark_read(client: Client, given: Namespace, line: str, notes: AskNotes) -> None:
    from sotbus.bus.blocking import pass_over

    try:
        pass_over(client, line, given.child or "")
    except (SotbusError, OSError) as error:  # a failure would make a script repeat an answered request
        notes.add(f"'sotbus poll' may show this reply again. {error}")
