"""``sotbus poll``, ``inbox`` and ``unread``: read or count new messages."""

from __future__ import annotations

import gc

from sotbus.cli import messages, output, poll_page
from sotbus.cli.context import open_client
from sotbus.cli.watchdog import watchdog
from sotbus.comm.session.mail import Mailboxes, in_order, note_unfinished_read, own_mailboxes
from sotbus.comm.session.outbox import touch
from sotbus.config.nicknames import Nicknames
from sotbus.errors import EX_TRY_AGAIN, InboxBusy, Refused, SotbusError, UsageError
from sotbus.lean_json import dumps
from sotbus.wire import message, plain_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable
    from typing import Any

    from sotbus.comm.session.client import Client


def run_poll(given: Namespace) -> int:
    """Print the new messages, and mark them as read only afterwards, so that a failure loses no mail."""
    client = open_client()
    if given.rest is not None:
        return _show_rest(client, given)
    if client.session.subagent:
        return _show_subagent(client, client.session.subagent, given)
    boxes = own_mailboxes(client, adopt=True, waits=given.wait is not None)
    client.folder.ensure()
    return show(client, boxes, given)


def _show_rest(client: Client, given: Namespace) -> int:
    """Print the part of a long message that ``--rest`` names. Nothing is marked as read."""
    from sotbus.bus.long_texts import find_rest

    if given.json or given.ack or given.wait is not None:
        raise UsageError("sotbus poll: --rest cannot be combined with --json, --ack or --wait")
    render = _renderer(client, given, messages.Ages(client.clock()))
    room = None if given.raw else poll_page.MESSAGE_BYTES
    part, is_cut = poll_page.render_part(*find_rest(client, given.rest), render, room)
    output.out(part)
    if is_cut:
        output.err(poll_page.INCOMPLETE)
    return 0


def _renderer(client: Client, given: Namespace, ages: messages.Ages) -> poll_page.Render:
    nickname = Nicknames(client).of
    return lambda value: messages.as_text(value, given.raw, ages, nickname)


def run_inbox(given: Namespace) -> int:
    return _show_subagent(open_client(), given.child, given)


def _show_subagent(client: Client, child: str, given: Namespace) -> int:
    from sotbus.comm.session.subagent_mail import child_mailboxes

    return show(client, child_mailboxes(client, child), given)


def show(client: Client, boxes: Mailboxes, given: Namespace) -> int:
    """Print the new messages in these mailboxes, then mark them as read. Return the exit status."""
    handle = boxes[0].owner
    warnings: list[str] = []

    def warn(text: str, emit: Callable[[str], None] = output.err) -> None:
        warnings.append(text)
        emit(text)

    if given.wait is not None:
        from sotbus.cli.watch import first_mail
        from sotbus.comm.session.autostart import ensure_node

        gc.enable()
        ensure_node(client, 0)  # notices and the mail of other boxes need it
        if boxes.missing:
            boxes.read(warn)
        snapshots = first_mail(boxes, given.wait)
        if snapshots is None:  # an empty result, not an error: --json prints nothing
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
            snapshots = boxes.read(warn if given.json else lambda text: warn(text, output.out))
        except InboxBusy as busy:
            if given.json:
                raise
            output.out(str(busy.for_scripts() if given.script else busy))  # on standard output, as sot-comm specifies
            output.err(f"hint: run 'sotbus {given.subcommand}' again")
            return busy.exit_status
    if snapshots[0].shrank:
        warn(
            f"note: the mailbox of @{boxes[0].key} has fewer lines than were read from it, so it was truncated or "
            "replaced; showing all of it. To free space, use 'sotbus prune' instead"
        )
    number = passed_over = remaining = 0
    ages, expired = messages.Ages(client.clock()), []
    render = _renderer(client, given, ages)
    is_bounded = bool(client.session.harness) and not (given.json or given.raw or given.script)
    if is_bounded:
        room = poll_page.room_beside([*warnings, _skipped_note(boxes, 10**9)])  # the count is known only later
        snapshots, remaining = poll_page.first_page(snapshots, render, room)

    def format_message(line: bytes, value: dict[str, Any]) -> tuple[str, bool]:
        if given.json:
            return messages.as_json(line), False
        return poll_page.fit(line, value, render, room) if is_bounded else (render(value), False)

    is_incomplete = bool(remaining)
    seen_to: list[str] = []
    mark = (lambda _ts: b"") if given.script or given.raw else ages.mark
    for block in in_order(snapshots):
        for run, is_plain in [(block, False)] if is_bounded else plain_lines.runs(block):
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
                    shown, is_cut = format_message(line, value)
                    is_incomplete |= is_cut
                    seen_to += messages.attested_ids(value)
                    if message.is_expired(value, ages.now):
                        expired.append(shown)  # printed last, apart from current mail
                    else:
                        output.out(shown)
    for shown in expired:
        output.out(shown)
    if number == 0 and not given.json:
        output.out("No new messages.")
    if remaining:
        again = "'sotbus poll'" if given.subcommand == "poll" else "the same command"
        output.out(f"note: {remaining} more message{'s are' if remaining > 1 else ' is'} waiting; run {again} again")
    if is_incomplete:
        output.err(poll_page.INCOMPLETE)
    if passed_over:
        output.err(_skipped_note(boxes, passed_over))
    output.flush()
    boxes.advance(snapshots)
    if remaining and given.subcommand == "poll" and not client.session.subagent:
        note_unfinished_read(client)
    try:
        if seen_to and getattr(given, "ack", False):
            _acknowledge(client, seen_to)
    finally:
        _touch(client, handle)
    return 0


def _skipped_note(boxes: Mailboxes, count: int) -> str:
    paths = " and ".join(output.shown(box.path) for box in boxes)
    return f"note: skipped {count} invalid line{'s' if count > 1 else ''} (not a JSON object) in {paths}"


def _acknowledge(client: Client, message_ids: list[str]) -> None:
    """Acknowledge the messages that ``poll --ack`` has printed.

    *Errors*: Refused if the request fails. The messages stay marked as read, so no later poll shows them again.
    """
    from sotbus.comm.session.autostart import make_node_client
    from sotbus.wire.operations import AckRequest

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


def run_unread(given: Namespace) -> int:
    """Print ``<total> <unread>`` for a mailbox, without marking anything as read.

    If counting fails, nothing is printed on standard output.
    """
    client = open_client()
    boxes = messages.named_mailboxes(client, given.handle)
    total, count = boxes.totals(output.err)
    if given.json:
        output.out(dumps({"handle": boxes[0].key, "total": total, "unread": count}))
    else:
        output.out(f"{total} {count}")
    return 0
