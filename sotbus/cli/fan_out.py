"""``--all`` and ``--topic`` of ``send``, ``ask`` and ``human send`` (docs/topics.md)."""

from __future__ import annotations

import json
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from sotbus.cli import ask, output
from sotbus.cli.context import open_client
from sotbus.cli.orphan import exit_if_orphaned
from sotbus.cli.send import (
    Results,
    build_request,
    choose_sender,
    format_result,
    is_out_of_reach,
    read_text,
    wants_state,
)
from sotbus.cli.watchdog import watchdog
from sotbus.client.fan_out import gather_replies, no_recipient, send_copies, send_copies_blocking
from sotbus.client.session.autostart import make_node_client
from sotbus.client.waiting import no_reply_note
from sotbus.errors import EX_TRY_AGAIN, Refused, SotbusError
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.fan_out import UNASKED, SendManyRequest
from sotbus.wire.kinds import SendOutcome
from sotbus.wire.results import RETURNED

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable

    from sotbus.client.fan_out import CopyAnswer
    from sotbus.client.session.client import Client
    from sotbus.wire.fan_out import Copies, CopyResult
    from sotbus.wire.fields import Request
    from sotbus.wire.results import SendResult


class CopyReport:
    """The printer of one command's results. ``recipients`` counts those found, and ``sent`` their copies.

    :param note: prints a note.
    """

    def __init__(self, client: Client, given: Namespace, results: Results, note: Callable[[str], None]) -> None:
        self.note = note
        self._client = client
        self._given = given
        self._results = results
        self.recipients = 0
        self.sent = 0

    def add(self, copy: CopyResult) -> None:
        """Print the result line of a send."""
        if copy.sent is None:
            self.add_failure(copy)
            return
        if self._given.json:
            output.answer(json.dumps({name: value for name, value in copy.sent.items() if name != "recipient"}))
        else:
            output.answer(format_result(self._client, copy.sent))
        self.add_notes(copy)
        if self._given.expect_s and copy.sent.no_reply:
            self.note(f"{copy.to}: {no_reply_note(copy.sent)}")

    def add_failure(self, copy: CopyResult) -> None:
        """Print why a copy was not sent, or a box not asked. A box that roams is no failure."""
        if copy.error != UNASKED:
            self.recipients += 1
        if not copy.roams:
            self._results.add_failure(copy.to, copy.refusal())
        elif self._given.json:
            output.json_error(copy.refusal(), target=copy.to, roams=True)
        else:
            self.note(f"skipped {copy.to}, which is often offline; {copy.detail}")

    def add_notes(self, copy: CopyResult) -> None:
        """Count a copy that was sent, and say what keeps its recipient from reading it, if anything does."""
        self.recipients += 1
        self.sent += 1
        recipient = copy.sent and copy.sent.recipient
        if not recipient:
            return
        has_obstacle = recipient.status is not None or bool(recipient.paused)
        if is_out_of_reach(recipient) or (has_obstacle and wants_state(self._client, self._given)):
            self.note(recipient.note)


def _print_note(text: str) -> None:
    output.err(output.shown(f"note: {text}"))


def run_send(given: Namespace) -> int:
    """Send a copy to each recipient, and print its result as it comes."""
    with Results(given) as results:
        client = open_client()
        choose_sender(client, given)
        text = read_text(client, given)
        report = CopyReport(client, given, results, _print_note)
        send = partial(send_copies_blocking, make_node_client(client).call, take=report.add)

        def attempt(_: str) -> str:
            _run_as_caller(client, given, text, send, report)
            return ""

        results.attempt(given.targets, attempt)
        if given.expect_s and report.sent and not given.json:
            from sotbus.client.session import advice

            _print_note(f"for each recipient, {advice.for_answer(client, is_subagent=bool(given.child))}")
    return results.status


run_human = run_send


def _run_as_caller(
    client: Client,
    given: Namespace,
    text: str,
    run: Callable[[SendManyRequest], None],
    report: CopyReport,
    wait_s: float = 0,
) -> None:
    """Run the send as the caller's session, or anonymously if it is in none. *Errors*: SotbusError, also for nobody."""
    message = build_request(given, "", text, wait_s=wait_s)
    request = SendManyRequest(message.payload(), given.topic, given.node or "", given.colleagues)
    try:
        run(request)
    except Refused as error:
        if not error.no_session or client.as_person or given.sender is not None or given.child or given.expect_s:
            raise
        from sotbus.client.session.anonymous import default_name

        given.sender = default_name(client)
        note = f"this command is in no session, so it sends anonymously as '{given.sender}'"
        report.note(f"{note}; --from NAME sets the name")
        run(replace(request, message=replace(message, sender=given.sender).payload()))
    if not report.recipients:
        raise no_recipient(request, is_person=client.as_person)


class Answers:
    """The printer of the replies to one ``ask``. ``status`` is the exit status that they call for."""

    def __init__(self, client: Client, given: Namespace, report: CopyReport) -> None:
        self._client = client
        self._given = given
        self._report = report
        self._room = ask.ReplyRoom(client, given)
        self._silent: list[tuple[SendResult, str]] = []
        self._response_count = 0
        self.seen: list[str] = []
        self.status = 0

    def note_sent(self, copy: CopyResult) -> None:
        self._report.add_notes(copy)
        if copy.sent is not None and copy.sent.outcome == SendOutcome.HELD:
            self._report.note(f"the copy for {copy.to} is held: {copy.sent.waits}")

    async def add(self, response: CopyAnswer) -> None:
        """Print a reply, or the reason why none will come. Silence is printed by :meth:`finish`."""
        self._response_count += 1
        copy = response.copy
        if copy.sent is None:
            self._report.add_failure(copy)
        elif response.error is not None:
            self._print_no_reply(copy.sent, response.error)
        elif response.has_turn_ended:
            self.status = max(self.status, EX_TRY_AGAIN)
            address = copy.sent.to.address
            ask.report_turn_end(self._client, self._given, address, copy.sent, target=address)
        elif response.line is None:
            self._silent.append((copy.sent, response.fate))
        else:
            self._print_reply(copy.sent, response.line)

    def finish(self) -> None:
        """Name the recipients that have not answered."""
        for sent, fate in sorted(self._silent, key=lambda silent: silent[0].to.address):
            why = f"no reply to {sent.id}. {fate}" if fate else f"no reply yet to {sent.id}"
            self._print_no_reply(sent, Refused(why, "timeout"))
        if any(not fate for _, fate in self._silent) and not self._given.json:
            output.err(f"hint: {ask.advise_after_silence(self._given)}")
        if not self._room.has_room_for_notes(self._response_count - len(self.seen)):
            self.seen.clear()  # the agent program may cut any of them

    def _print_reply(self, sent: SendResult, line: str) -> None:
        text = ask.format_reply(self._client, self._given, line)
        if not self._room.take(text):
            self.status = max(self.status, ask.reply_status(line))
            print_note = output.err if self._given.body or self._given.json else output.out
            print_note(output.shown(f"{sent.to.address} has replied at length; run 'sotbus poll' to read it"))
        elif self._given.body:
            prefix = f"{sent.to.address}: "
            try:
                self.status = max(self.status, ask.print_text(line, prefix))
            except SotbusError as error:
                self.status = max(self.status, output.report(error, prefix))
                return
            self.seen.append(line)
        else:
            self.status = max(self.status, ask.reply_status(line))
            output.out(text)
            self.seen.append(line)
        output.flush()

    def _print_no_reply(self, sent: SendResult, error: SotbusError) -> None:
        self.status = max(self.status, error.exit_status if error.code == RETURNED else EX_TRY_AGAIN)
        if self._given.json:
            output.json_error(error, target=sent.to.address, id=sent.id)
        else:
            output.report(error, f"{sent.to.address}: ")


def run_ask(given: Namespace) -> int:
    """Ask each recipient, and print each reply as it comes."""
    results = Results(given)
    notes = ask.AskNotes(given)
    try:
        client = open_client()
        choose_sender(client, given)
        text = read_text(client, given)
        foreground = ask.find_foreground(client, given)
        report = CopyReport(client, given, results, notes.add)
        answers = Answers(client, given, report)
        with exit_if_orphaned(foreground):
            _run_as_caller(client, given, text, partial(_gather, client, given, answers), report, ask.wait_time(given))
    except BrokenPipeError:
        raise
    except (SotbusError, OSError) as error:
        notes.flush()
        return max(results.fail(error), results.status)
    if ask.may_mark_read(given, foreground):
        for line in answers.seen:
            ask.mark_read(client, given, line, notes)
    status = max(results.status, answers.status)
    if status:
        notes.flush()
    return status


def _gather(client: Client, given: Namespace, answers: Answers, request: SendManyRequest) -> None:
    import trio  # slow, and a send does without it

    from sotbus.client.kept import ReplyWaits

    node = make_node_client(client)
    in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)

    async def call(request: Request[Copies]) -> Copies:
        return await in_thread(node.call, request)

    async def gather() -> None:
        with closing(ReplyWaits(node, in_thread)) as replies:
            yields = ask.is_agent(client, given)
            wait_s = ask.wait_time(given)
            send = partial(send_copies, call)
            await gather_replies(send, replies, request, wait_s, answers.add, answers.note_sent, yields=yields)

    watchdog.stop()  # the watchdog would treat the wait for replies as a hung file system
    pin_code()
    try:
        trio.run(gather)
    finally:
        answers.finish()
