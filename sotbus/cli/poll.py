"""``sotbus poll`` and ``sotbus inbox``: read the new messages of a session or of a subagent."""

from __future__ import annotations

import gc
from typing import TYPE_CHECKING

from sotbus.cli import arguments, output, poll_again, poll_page
from sotbus.cli.context import open_caller, open_client
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.foreground import Foreground
from sotbus.client.session.mail import Mailboxes, in_order, note_unfinished_read, own_mailboxes
from sotbus.client.session.outbox import touch
from sotbus.errors import EX_TRY_AGAIN, InboxBusy, Refused, SotbusError, UsageError
from sotbus.wire import message, plain_lines
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterable

    from sotbus.bus.long_texts import TextPart
    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.reader import Snapshot
    from sotbus.machine.output_limits import PageSize
    from sotbus.wire.results import InboxPage

UNWATCHED = "note: this command may be in the background by now, so its mail stays unread until you run it again"


def declare_poll(parser: Parser) -> None:
    parser.describe(
        "Show new messages, oldest first, and mark them as read. At a terminal that has not joined, that is your "
        "inbox. A coding agent gets one page, which fits what it passes on to its model: further messages stay "
        "unread, and so does a longer message until its last part. --raw and --json have no limit if their output goes "
        "to a file or another program.",
        "  sotbus poll                show new mail\n"
        "  sotbus poll --wait 1m      wait up to a minute if there is none\n"
        "  sotbus poll --json | jq    print one JSON object per message\n\n"
        "exit status: 0 success (even with no mail), 1 not joined, 75 the inbox is locked or --wait timed out",
    )
    _add_wait(parser)
    parser.flag("--ack", "acknowledge the messages shown")
    named = parser.add_mutually_exclusive_group()
    parser.add("--rest", "show this part of a long message; the previous part names it", metavar="PART", group=named)
    parser.add("--again", "repeat a page of an agent's poll; its first line names it", metavar="PAGE", group=named)
    arguments.add_form(parser)


def _add_wait(parser: Parser) -> None:
    about = "if there is no new message, wait for one, for at most DURATION (such as 90s or 10m)"
    parser.add("--wait", about, nargs="?", type=arguments.seconds, const=float("inf"), metavar="DURATION")


def run_poll(given: Namespace) -> int:
    """Print the new messages, and mark them as read only afterwards, so that a failure loses no mail."""
    client = open_caller()
    if given.rest is not None or given.again is not None:
        return _show_named(client, given)
    boxes = own_mailboxes(client, adopt=True, waits=given.wait is not None)
    client.folder.ensure()
    status = show(client, boxes, given)
    if client.as_person:
        _finish_for_person(client, given)
    return status


def _finish_for_person(client: Client, given: Namespace) -> None:
    """Say where else the person has mail. The first request also has the node tell the inbox what was read here."""
    from sotbus.cli import other_boxes
    from sotbus.client.session.person_mail import find_inbox

    inbox = find_inbox(client)
    if not given.json:
        note_inbox_elsewhere(inbox, "poll")
        other_boxes.note_mail(client, inbox.address.partition("@")[2])


def note_inbox_elsewhere(inbox: InboxPage, subcommand: str) -> None:
    """Tell the person how to read the rest of their mail, if their inbox is on another box."""
    from sotbus.wire.boxes import command_on

    if not inbox.is_here:
        command = command_on(inbox.address.partition("@")[2], subcommand)
        note = f"this box has only the answers to what you did here; for your whole inbox, run '{command}'"
        output.err(output.shown(f"note: {note}"))


def _show_named(client: Client, given: Namespace) -> int:
    """Print the part of a long message that ``--rest`` names, or the page that ``--again`` names."""
    from sotbus.bus import long_texts

    if given.json or given.ack or given.wait is not None:
        option = "--again" if given.rest is None else "--rest"
        raise UsageError(f"sotbus poll: {option} cannot be combined with --json, --ack or --wait")
    pager = poll_page.Pager(client, given, _find_page_size(client, given))
    if given.rest is None and not long_texts.REST.fullmatch(given.again):
        lines = poll_again.find_page(client, given.again)
        _MailPrinter(pager, given).print_messages(line + b"\n" for line in lines)
        return 0

    foreground = Foreground(client)
    part = pager.cut(*long_texts.find_rest(client, given.again or given.rest))
    page = poll_page.Page([], count=1, part=part)
    first_line, last_line = _frame(client, given, page)
    output.out_lines(first_line)
    output.out(pager.format_part(part))
    if first_line and _is_altered(part.text):
        output.out(poll_page.NOT_VERBATIM)
    if part.left:
        _note_incomplete(poll_page.format_rest_command(part))
    elif first_line and long_texts.has_other_mail(client, part.message):
        output.out("note: more mail is waiting; run 'sotbus poll' again")
    output.out_lines(last_line)
    output.flush()
    if client.session.harness:
        _note_piped(client, page)
    if given.rest is not None and foreground.is_watched():
        long_texts.note_rest(client, part)
    return 0


def declare_inbox(parser: Parser) -> None:
    parser.describe(
        "Show the new messages of one of this session's subagents, as 'sotbus poll' does for the session. Messages "
        "that are still unread at the end of the subagent's turn are handed over to the session.",
        "  sotbus inbox --for reviewer\n\n"
        "exit status: 0 success (even with no mail), 1 no such subagent, 75 the inbox is locked or --wait timed out",
    )
    parser.add("--for", "the subagent's name, ID or address", dest="child", required=True, metavar="CHILD")
    _add_wait(parser)
    arguments.add_form(parser)


def run_inbox(given: Namespace) -> int:
    from sotbus.client.session.subagent_mail import child_mailboxes

    client = open_client()
    return show(client, child_mailboxes(client, given.child), given)


def show(client: Client, boxes: Mailboxes, given: Namespace) -> int:
    """Print the new messages in these mailboxes, then mark them as read. Return the exit status."""
    handle = boxes[0].owner
    warnings = _Warnings()
    foreground = Foreground(client)
    if given.wait is not None:
        snapshots = _wait_for_mail(client, boxes, given.wait, warnings, foreground)
        if snapshots is None:  # an empty result, not an error: --json prints nothing
            output.err(f"No new messages within {given.wait:g}s.")
            return EX_TRY_AGAIN
        if not foreground.is_watched():
            warnings.to_stderr(UNWATCHED)
    elif _never_had_mail(boxes):
        if not given.json:
            output.out("No messages.")
        output.flush()
        _touch(client, handle)
        return 0
    elif given.json:
        snapshots = boxes.read(warnings.to_stderr)
    else:
        try:
            snapshots = boxes.read(warnings.to_stdout, lazy=True)
        except InboxBusy as busy:
            output.out(str(busy.for_scripts() if given.script else busy))  # on standard output, as sot-comm specifies
            output.err(f"hint: run 'sotbus {given.subcommand}' again")
            return busy.exit_status
    if snapshots[0].shrank:
        warnings.to_stderr(
            f"note: the mailbox of @{boxes[0].key} has fewer lines than were read from it, so it was truncated or "
            "replaced; showing all of it. To free space, use 'sotbus prune' instead"
        )

    for box in boxes:
        if box.was_paused:
            warnings.to_stderr(f"note: {box.key} is paused, so its mail waits for 'sotbus resume {box.key}'")
    _hide_ended_requests(boxes, snapshots)
    longest_skipped_note = _skipped_note(boxes, count=10**9)  # the real count is known only later
    pager = poll_page.Pager(client, given, _find_page_size(client, given), [*warnings.printed, longest_skipped_note])
    page = pager.select(snapshots)
    remaining = poll_page.describe_rest(snapshots, page.snapshots)
    printer = _MailPrinter(pager, given, page.part)
    first_line, last_line = _frame(client, given, page)
    output.out_lines(first_line)
    printer.print_messages(in_order(page.snapshots))
    printer.print_notes(boxes, remaining)
    output.out_lines(last_line)
    output.flush()
    if client.session.harness and not given.script and printer.message_count:
        _note_piped(client, poll_page.Page(page.snapshots, printer.message_count, page.part))

    if not foreground.is_watched():
        return 0
    _mark_read(client, boxes, page)  # only after the flush, so that a failure to print loses no mail
    if (remaining or page.is_cut) and given.subcommand == "poll":
        note_unfinished_read(client)
    try:
        if printer.message_ids and getattr(given, "ack", False):
            _acknowledge(client, printer.message_ids)
    finally:
        _touch(client, handle)
    return 0


def _frame(client: Client, given: Namespace, page: poll_page.Page) -> tuple[bytes, bytes]:
    """Return the first and the last line of an agent's ordinary text output, or nothing for any other."""
    if not (client.session.harness and page.count) or given.json or given.raw:
        return b"", b""
    first_line, last_line = poll_again.describe_page(page)
    return f"{first_line}\n".encode(), f"{last_line}\n".encode()


def _note_piped(client: Client, page: poll_page.Page) -> None:
    """Tell an agent what a filter such as ``grep`` or ``jq`` may have cut, since that drops a page's own lines too."""
    from sotbus.machine.standard_output import is_output_of, is_piped_alone

    if is_piped_alone() and not is_output_of(client.session.shell_pid):
        output.err(f"note: {poll_again.describe_page(page)[0]}")


def _note_incomplete(command: str) -> None:
    """Name the command that reads on. A caller that has redirected the output still sees standard error."""
    output.err(f"note: the output is incomplete; to read on, run {command}")


def _is_altered(text: str) -> bool:
    """Check whether the ordinary output leaves characters of a text out, as it does those of a patch with CRLF."""
    return message.as_written(text) != text


def _mark_read(client: Client, boxes: Mailboxes, page: poll_page.Page) -> None:
    """Mark a printed page as read, except for a message whose last part is yet to come."""
    if not page.is_cut:
        if client.session.harness:
            from sotbus.client.session.questions import note_questions

            note_questions(client, page.snapshots)
        boxes.advance(page.snapshots)
    if page.part is not None:
        from sotbus.bus.long_texts import note_part

        note_part(client, page.part)


def _hide_ended_requests(boxes: Mailboxes, snapshots: list[Snapshot]) -> None:
    """Keep a registered service from seeing the requests whose time has ended."""
    for box, seen in zip(boxes, snapshots, strict=True):
        if box.is_service and seen.has_lines:
            from sotbus.folder.mailbox.withdrawals import Withdrawals  # slow to import

            Withdrawals(box.client.folder, box.key).hide_ended(seen)


def _wait_for_mail(
    client: Client, boxes: Mailboxes, wait_s: float, warnings: _Warnings, foreground: Foreground
) -> list[Snapshot] | None:
    """Wait for a new message, and return a snapshot of each mailbox, or None if none arrives in ``wait_s`` seconds."""
    from sotbus.cli.orphan import exit_if_orphaned
    from sotbus.cli.watch import first_mail
    from sotbus.client.session.autostart import ensure_node

    gc.enable()  # commands start without the collector, but this one may run for long
    ensure_node(client, 0)  # notices and the mail of other boxes need it
    if boxes.missing:
        boxes.read(warnings.to_stderr)  # raises that error now, or only warns if another mailbox has mail
    foreground.guard(boxes)
    with exit_if_orphaned(foreground):
        return first_mail(boxes, wait_s)


def _never_had_mail(boxes: Mailboxes) -> bool:
    """Return whether all the session's mailboxes could be located, and none of them has a file yet."""
    return not boxes.missing and not any(box.exists() for box in boxes)


def _find_page_size(client: Client, given: Namespace) -> PageSize | None:
    if given.script:
        return None
    return poll_page.find_page_size(client, is_for_programs=given.json or given.raw)


class _Warnings:
    """The warnings that a poll prints before its messages. They count towards the size limit of its output."""

    def __init__(self) -> None:
        self.printed: list[str] = []

    def to_stdout(self, text: str) -> None:
        self.printed.append(text)
        output.out(text)

    def to_stderr(self, text: str) -> None:
        self.printed.append(text)
        output.err(text)


class _MailPrinter:
    """The printer of one poll's messages, and of the notes that follow them.

    :param part: what to print in place of the only message, if that is too long.
    """

    def __init__(self, pager: poll_page.Pager, given: Namespace, part: TextPart | None = None) -> None:
        self.message_ids: list[str] = []
        """The IDs of the printed messages that can be acknowledged."""
        self._given = given
        self._pager = pager
        self._part = part
        self._ages = pager.ages
        self._expired_texts: list[str] = []
        self._must_be_exact = pager.is_limited and not (given.json or given.raw)  # a model may copy what it reads
        self._has_altered = False
        self.message_count = 0
        self._invalid_count = 0

    def print_messages(self, blocks: Iterable[bytes]) -> None:
        """Print the messages in these blocks of lines in order, except that expired ones come last."""
        for block in blocks:
            if self._pager.is_limited:  # each message must be printed as it was measured, so none is printed in bulk
                self._parse_and_print(block)
                continue
            for lines, is_plain in plain_lines.runs(block):
                if is_plain:
                    self._print_in_bulk(lines)
                else:
                    self._parse_and_print(lines)
        for text in self._expired_texts:
            output.out(text)
        if self._has_altered:
            output.out(poll_page.NOT_VERBATIM)

    def print_notes(self, boxes: Mailboxes, remaining: str) -> None:
        """Say so if there was no new mail, if the output is incomplete, or if invalid lines were skipped.

        :param remaining: the result of :func:`poll_page.describe_rest`.
        """
        if self.message_count == 0 and not self._given.json:
            output.out("No new messages.")
        is_cut = self._part is not None and self._part.left > 0
        command = "'sotbus poll'" if self._given.subcommand == "poll" else "the same command"
        if self._given.json:
            if remaining or is_cut:
                output.err(f"note: more mail is waiting; run {command} again")
        elif self._part is not None and is_cut:
            if remaining:
                output.out(f"note: {remaining} waiting after it")  # the part names its own command
            _note_incomplete(poll_page.format_rest_command(self._part))
        elif remaining:
            output.out(f"note: {remaining} waiting; run {command} again")
            _note_incomplete(f"{command} again")
        if self._invalid_count:
            output.err(_skipped_note(boxes, self._invalid_count))

    def _print_in_bulk(self, lines: bytes) -> None:
        """Print and count mailbox lines that are simple enough to need no JSON parser."""
        if self._given.json:
            text = lines
        elif self._given.script or self._given.raw:
            text = plain_lines.as_text(lines, mark=lambda ts: ts)  # as stored, and without an age
        else:
            text = plain_lines.as_text(lines, mark=self._ages.mark)
        output.out_lines(text)
        self.message_count += lines.count(b"\n")

    def _parse_and_print(self, lines: bytes) -> None:
        """Print and count the messages in these mailbox lines. Keep expired ones for later, and count invalid lines.

        :param lines: whole lines, with their newlines.
        """
        for line in lines[:-1].split(b"\n"):
            stored = StoredMessage.parse(line)
            if stored is None:
                if message.is_strange(line):  # a pruned line is blank, and not invalid
                    self._invalid_count += 1
                continue
            self.message_count += 1
            text = self._pager.format(line, stored) if self._part is None else self._pager.format_part(self._part)
            if self._must_be_exact and _is_altered(stored.text):
                self._has_altered = True
            if message_id := stored.id:
                self.message_ids.append(message_id)
            if stored.is_expired(self._ages.now):
                self._expired_texts.append(text)
            else:
                output.out(text)


def _skipped_note(boxes: Mailboxes, count: int) -> str:
    paths = " and ".join(output.shown(box.path) for box in boxes)
    return f"note: skipped {count} invalid line{'s' if count > 1 else ''} (not a JSON object) in {paths}"


def _acknowledge(client: Client, message_ids: list[str]) -> None:
    """Acknowledge the messages that ``poll --ack`` has printed.

    *Errors*: Refused if the request fails. The messages stay marked as read, so no later poll shows them again.
    """
    from sotbus.client.session.autostart import make_node_client
    from sotbus.wire.session_operations import AckRequest

    try:
        make_node_client(client).call(AckRequest(message_ids))
    except SotbusError as error:
        raise Refused(
            f"the messages were shown, but could not be acknowledged: {error}", error.code, hint=error.hint
        ) from error


def _touch(client: Client, handle: str | None) -> None:
    """Refresh ``last_seen`` in the handle's registry entry, which keeps the handle live.

    The poll has already succeeded, so a failure to do so is not an error.
    """
    if handle is None:
        return
    watchdog.expect("the results above are still valid", "note: ", 0)
    try:
        touch(client, handle)
    except KeyboardInterrupt:
        return
