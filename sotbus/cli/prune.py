"""``sotbus prune``: remove read messages, unused registry entries, ended sessions, or every copy of one message.

``--ended`` asks the node to remove the data of ended sessions. If no node is running, the command removes it itself.

``--message`` removes every copy of a message, or fails. There are two copies if a subagent left the message unread: one
in the subagent's mailbox, and one under another ID in the mailbox of the subagent's session.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sotbus.bus.values import parse_message
from sotbus.cli import arguments, layout, messages, output
from sotbus.cli.context import open_caller, open_client
from sotbus.cli.message_ids import whole_id
from sotbus.cli.watchdog import watchdog
from sotbus.client.session import old_rows
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.mail import SessionMailbox, own_mailboxes
from sotbus.client.session.subagent_mail import subagent_mailboxes
from sotbus.client.state_folder import StateMail, find_state_folder, moved_id
from sotbus.errors import (
    EX_FAILED,
    FolderError,
    InboxBusy,
    NeedsNode,
    Refused,
    RegistryUnreadable,
    SotbusError,
    UsageError,
)
from sotbus.folder.mailbox import prune
from sotbus.folder.registry import handles
from sotbus.folder.registry.entry import Entry
from sotbus.machine import system
from sotbus.machine.text import ago, bounded, counted
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.messages.lines import canonical_id
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import HUMAN
from sotbus.wire.operations import PruneRequest, ThreadRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import Mailboxes
    from sotbus.folder.mailbox.prune import Plan, ReportProgress
    from sotbus.wire.results import Pruned, PrunedMailbox


DAY_S = 86_400

DEFAULT_OLDER_DAYS = 7
"""The default of ``--older``."""

PROGRESS_AFTER_S = 0.5
"""Delay before progress is first shown, so that short work shows none."""

PROGRESS_EVERY_S = 0.1

PAGE_WAIT_S = 65.0
"""Timeout in seconds of each ``prune --ended`` request to the node. The node's own limit is 60 s."""

NODE_WAIT_S = 20.0
"""How long to wait if a node has locked its database but is not listening, until it either listens or exits."""

OFFLINE_PAUSE_S = 0.05
"""Pause before each batch that is pruned without a node, so that a node that is starting can lock the database."""


def declare_prune(parser: Parser) -> None:
    parser.describe(
        "Free disk space by replacing read messages that are older than a day with empty lines. Without --yes, only "
        "report what would be removed. Unread messages, the last message read, messages without a valid timestamp "
        "and all cursors are kept. The comm folder must be on a local disk.\n\n"
        "--addresses prunes the mailboxes of all session IDs and services on this box, which --all leaves out. They "
        "hold the replies that programs get. Your own inbox is kept.\n\n"
        "--rows removes the registry entries of sessions, from any box, that have not been seen for a week. Their "
        "mailboxes and cursors are kept, and so are the entries of sessions that are still running on this box.\n\n"
        "--ended removes all of this box's data about sessions that ended over a week ago: mailboxes, addresses, "
        "receipts and records. Sessions with unread mail are kept and listed. It also removes the logs of jobs that "
        "ended over a week ago, unless their notice is unread.",
        "  sotbus prune                  preview pruning this session's inbox\n"
        "  sotbus prune --all            preview pruning every inbox\n"
        "  sotbus prune --all --yes      prune every inbox\n"
        "  sotbus prune --addresses      preview pruning the mail of every session ID and service\n"
        "  sotbus prune --message ID     preview removing one message, such as a leaked secret\n"
        "  sotbus prune --rows           preview removing old registry entries\n"
        "  sotbus prune --ended --yes    remove the data of ended sessions\n\n"
        "exit status: 0 success or nothing to do, 1 failure, 75 an inbox is locked (1 with --ended); try again",
    )
    whose = parser.add_mutually_exclusive_group()
    parser.add("handle", "the handle (default: this session's)", "handle", nargs="?", group=whose)
    parser.flag("--all", "prune every inbox in the comm folder", group=whose)
    parser.flag("--addresses", "prune the mailbox of every session ID and service on this box", group=whose)
    parser.add(
        "--message",
        "remove one message that you have read, of any age, with your subagents' copies",
        metavar="ID",
        group=whose,
    )
    parser.flag("--rows", "remove old registry entries instead of messages", group=whose)
    parser.flag("--ended", "remove the mailboxes and other data of ended sessions, and old job logs", group=whose)
    parser.flag("--unread", "with --ended, also remove mailboxes with unread mail, and logs with unread notices")
    parser.add(
        "--older",
        "with --rows or --ended, select sessions not seen for this long (default: 7 days)",
        type=arguments.days,
        metavar="DAYS",
    )
    parser.flag("--yes", "remove the data instead of only reporting it")
    parser.flag("--json", "print one JSON array, with an object per inbox or entry; with --ended, one object")


def run_prune(given: Namespace) -> int:
    """Check the options, run the kind of pruning that they select, and return the exit status."""
    if given.older is not None and not (given.rows or given.ended):
        raise UsageError("sotbus prune: --older needs --rows or --ended")
    if given.unread and not given.ended:
        raise UsageError("sotbus prune: --unread needs --ended")
    client = open_client() if given.message is None else open_caller()
    older_days = given.older or DEFAULT_OLDER_DAYS
    if given.ended:
        return prune_ended(client, older_days, unread=given.unread, yes=given.yes, as_json=given.json)
    if given.rows:
        return prune_rows(client, older_days, yes=given.yes, as_json=given.json)
    if given.message is not None:
        with suppress(NeedsNode):  # a whole ID needs none
            given.message = whole_id(client, given.message)
        return _prune_one(client, given.message, yes=given.yes, as_json=given.json)
    return _prune_read_mail(client, given)


def _prune_read_mail(client: Client, given: Namespace) -> int:
    """Report how much read mail each selected mailbox holds, and remove it if ``--yes`` is given.

    An error in one mailbox does not stop the others. Return ``EX_FAILED`` if any error has that exit status, and
    otherwise the highest status.
    """
    report = output.answer if given.yes else output.out
    boxes, files = _select_mailboxes(client, given)
    if boxes:
        prune.check_manager(boxes[0].client)
    elif not given.json:
        report("There are no inboxes.")

    progress = ProgressLine()
    # A killed prune leaves a temporary file. Search a folder of thousands of inboxes once, and not for each of them.
    keys_with_leftovers = {file.rpartition(".jsonl.prune.")[0] for file in files if ".jsonl.prune." in file}
    was_listed = bool(files)
    entries = _entries_or_none(client)
    statuses = {0}
    rows: list[dict[str, Any]] = []
    for box in boxes:
        may_have_leftovers = not was_listed or box.key in keys_with_leftovers
        try:
            plan = _prune_mailbox(client, box, entries, progress, yes=given.yes, sweep=may_have_leftovers)
        except SotbusError as error:
            status = output.report(error)
            statuses.add(status)
            rows.append({"handle": box.key, "error": str(error)})
            continue
        rows.append(_row(plan))
        if not given.json:
            report(_sentence(plan))

    if given.json:
        report(json.dumps(rows, ensure_ascii=True))
    elif not given.yes:
        if any(row.get("freed_bytes") for row in rows):
            report("Nothing was changed; add --yes to prune.")
        if given.all and boxes:
            report("To see what ended sessions have left, run 'sotbus prune --ended'.")
    return EX_FAILED if EX_FAILED in statuses else max(statuses)


def _select_mailboxes(client: Client, given: Namespace) -> tuple[list[SessionMailbox], list[str]]:
    """Return the mailboxes that the options select, and the file names in their folders, if those were listed."""
    if given.all:
        files = _files(client)
        inboxes = [box for box in _mailboxes_among(client, files) if handles.is_handle(box.key)]
        return inboxes, files
    if given.addresses:
        return _address_mailboxes(client)
    boxes = messages.named_mailboxes(client, given.handle)
    existing_others = [box for box in boxes[1:] if os.path.lexists(box.path)]
    return boxes[:1] + existing_others, []  # the first is reported even if it has no file


def _prune_mailbox(
    client: Client, box: SessionMailbox, entries: dict[str, Any], progress: ProgressLine, *, yes: bool, sweep: bool
) -> Plan:
    """Prune one mailbox if ``yes`` is true, and otherwise only survey it. Skip an inbox that another daemon reads.

    :param entries: the registry's entries, by handle.
    :param sweep: also search for the temporary files of a killed prune, and remove them.

    *Errors*: SotbusError.
    """
    try:
        entry = Entry.find(entries, box.owner or "")
        if entry and _is_read_by_another_daemon(client, entry):
            plan = prune.survey(box.client, box.key, progress)
            plan.pruned = 0
            plan.freed = 0
            plan.skipped = f"it belongs to {entry.describe_row()}; prune it from inside that row"
            return plan
        if yes:
            return prune.prune(box.client, box.key, progress, sweep=sweep)
        return prune.survey(box.client, box.key, progress)
    finally:
        progress.clear()


def _mailboxes_among(client: Client, files: list[str]) -> list[SessionMailbox]:
    keys = (file.removesuffix(".jsonl") for file in files if file.endswith(".jsonl"))
    return [SessionMailbox(client, key) for key in sorted(keys)]


def _address_mailboxes(client: Client) -> tuple[list[SessionMailbox], list[str]]:
    """Return the mailboxes of session IDs and services, except the person's, and the file names in their folders."""
    state, is_published = find_state_folder(client)
    if not is_published:  # the default state folder may be another comm folder's
        return [], []
    persons = {HUMAN, client.settings.human_inbox.partition("@")[0].lower()}
    boxes: list[SessionMailbox] = []
    files: list[str] = []
    for kind in (RecipientKind.INSTANCE, RecipientKind.SERVICE):
        folder_client = client.with_folder(StateMail(DEFAULTS, state, kind))
        listed = _files(folder_client)
        boxes += (box for box in _mailboxes_among(folder_client, listed) if box.key not in persons)
        files += listed
    return boxes, files


def _entries_or_none(client: Client) -> dict[str, Any]:
    """Return the registry's entries, or none if it cannot be read. An inbox can be pruned without it."""
    try:
        return client.registry.agents()
    except RegistryUnreadable:
        return {}


def _is_read_by_another_daemon(client: Client, entry: Entry) -> bool:
    """Check whether an inbox is that of a live row that sot-comm joined, whose daemon also searches read lines."""
    return not entry.has_slot and entry.is_foreign_row and client.session.is_kept_from(entry)


def _prune_one(client: Client, message_id: str, *, yes: bool, as_json: bool) -> int:

    report = output.answer if yes else output.out
    progress = ProgressLine()
    try:
        plans, obstacle = prune_message(client, message_id, progress, yes=yes)
    except (InboxBusy, FolderError) as error:
        plans, obstacle = [], error
    finally:
        progress.clear()
    if as_json:
        failure = {"error": str(obstacle)} if obstacle else {}
        report(json.dumps([_row(plan) | failure for plan in plans] or [{"handle": "", **failure}]))
    elif obstacle is None:
        for plan in plans:
            report(output.shown(_sentence(plan)))
        if not yes and any(plan.freed for plan in plans):
            report("Nothing was changed; add --yes to prune.")
    return output.report(obstacle) if obstacle else 0


def _files(client: Client) -> list[str]:
    """Return the file names in a folder of mailboxes, or an empty list if it is missing. *Errors*: OSError."""
    try:
        return os.listdir(client.folder.inboxes)
    except FileNotFoundError:
        return []


def _row(plan: Plan) -> dict[str, Any]:
    """Return the JSON object that ``sotbus prune --json`` prints for one inbox.

    If ``done`` is false, the pruned lines and freed bytes are only a preview.
    """
    return {
        "handle": plan.handle,
        "done": plan.done,
        "lines": plan.lines,
        "shown_lines": plan.shown,
        "pruned_lines": plan.pruned,
        "recent_lines": plan.recent,
        "undated_lines": plan.undated,
        "bytes": plan.size,
        "freed_bytes": plan.freed,
        "skipped": plan.skipped or None,
    }


def _sentence(plan: Plan) -> str:
    head = f"  @{plan.handle}: {counted(plan.lines, 'line')}, {counted(plan.size, 'byte')}; "
    if plan.skipped:
        return f"{head}skipped: {plan.skipped}"
    stays = []
    if plan.recent:
        stays.append(f"{counted(plan.recent, 'read line')} from the last 24 h")
    if plan.undated:
        stays.append(f"{counted(plan.undated, 'read line')} without a valid timestamp")
    tail = f" (keeping {', '.join(stays)})" if stays else ""
    if not plan.freed:
        return f"{head}nothing to prune{tail}"
    verb = "freed" if plan.done else "would free"
    return f"{head}{verb} {counted(plan.freed, 'byte')} in {counted(plan.pruned, 'read line')}{tail}"


class ProgressLine:
    """A progress line on standard error that overwrites itself. It is shown only on a terminal."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._is_shown = sys.stderr is not None and sys.stderr.isatty()
        self._next = clock() + PROGRESS_AFTER_S
        self._width = 0

    def __call__(self, handle: str, done: int, total: int) -> None:
        """Show that ``done`` of an inbox's ``total`` bytes are processed. Updates are rate-limited."""
        if self._is_shown and self._clock() >= self._next:
            self._next = self._clock() + PROGRESS_EVERY_S
            self._write(f"@{handle}: {done * 100 // max(total, 1)}% of {total} bytes")

    def clear(self) -> None:
        """Erase the progress line from the terminal."""
        if self._width:
            self._write("")

    def _write(self, text: str) -> None:
        padded = text.ljust(self._width)
        self._width = len(text)
        try:
            sys.stderr.write(f"\r{padded}" if text else f"\r{padded}\r")
            sys.stderr.flush()
        except (OSError, ValueError):
            self._is_shown = False


def prune_rows(client: Client, older_days: float, *, yes: bool, as_json: bool) -> int:
    """List the registry entries of sessions not seen for ``older_days``, and remove them if ``yes`` is true.

    *Errors*: any error from reading or writing the registry; nothing is removed in that case.
    """
    older_s = older_days * DAY_S
    report = output.answer if yes else output.out
    agents = client.entries()
    found = old_rows.remove(client, older_s) if yes and agents else old_rows.find(client, agents, older_s)
    if as_json:
        report(json.dumps([{"handle": name, "done": yes, "age_s": age} for name, age in found.items()]))
        return 0
    for name, age in found.items():
        report(f"  @{output.shown(name)}: last seen {ago(age)}; {'removed' if yes else 'would be removed'}")
    if not found:
        report(f"No registry entries to remove: no ended session was last seen more than {older_days:g} days ago.")
    elif not yes:
        report("Nothing was changed; add --yes to prune. Mailboxes and cursors are kept.")
    return 0


def prune_ended(client: Client, older_days: float, *, unread: bool, yes: bool, as_json: bool) -> int:
    """List the data that ended sessions have left behind, and remove it if ``yes`` is true.

    *Errors*: SotbusError. The work that was done before the error is still reported.
    """
    if not system.may_run_node():
        raise SotbusError("FAILED: prune --ended is not supported on this system; nothing was pruned")
    watchdog.stop()  # the disk work may take long
    report = output.answer if yes else output.out
    request = PruneRequest(client.folder.root, older_days * 86_400, yes, unread)
    counts: Counter[str] = Counter()
    mailboxes: list[PrunedMailbox] = []
    try:
        while True:
            page = _prune_ended_page(client, request)
            counts.update(page.counts)
            mailboxes += page.mailboxes
            for box in page.mailboxes if not as_json else ():
                if box.removed:  # at once, in case this command is interrupted
                    report(
                        f"  {_mailbox_label(box)}: {counted(box.unread, 'unread message')} "
                        f"{'removed' if yes else 'would be removed'}"
                    )
                    output.flush()
            if page.note:
                output.err(f"note: {page.note}")
            if not page.next:
                break
            request = replace(request, after=page.next)
    finally:
        if as_json:
            report(json.dumps({"done": yes, "counts": counts, "mailboxes": mailboxes}))
        elif counts or mailboxes:
            _report_ended(report, counts, [box for box in mailboxes if not box.removed], yes=yes)
    if not (as_json or counts or mailboxes):
        report(f"Nothing to remove for sessions that ended more than {older_days:g} days ago.")
    return EX_FAILED if any(box.problem for box in mailboxes) else 0


def _prune_ended_page(client: Client, request: PruneRequest) -> Pruned:
    deadline = time.monotonic() + NODE_WAIT_S
    while True:
        try:
            return make_node_client(client).call(request, PAGE_WAIT_S)
        except NeedsNode:
            from sotbus.state.store.database import StoreHeld
            from sotbus.supervision.pruning.offline import prune_offline

        time.sleep(OFFLINE_PAUSE_S)
        try:
            return prune_offline(client, request)
        except StoreHeld:
            if time.monotonic() >= deadline:
                raise


def _report_ended(report: Callable[[str], None], counts: Counter[str], kept: list[PrunedMailbox], *, yes: bool) -> None:
    if counts:
        report("Removed:" if yes else "Would remove:")
    for kind, count in counts.items():
        report(f"{count:>9}  {kind}")
    for box in kept:
        if box.problem:
            report(f"Skipped {_mailbox_label(box)}: {output.shown(box.problem)}")
    if unread := [box for box in kept if not box.problem]:
        total = counted(sum(box.unread for box in unread), "unread message")
        report(f"Kept because of {total} (--unread removes these too):")
        for box in unread[: layout.FEW]:
            report(f"{box.unread:>9}  {_mailbox_label(box)}")
        if len(unread) > layout.FEW:
            report(f"           and {len(unread) - layout.FEW} more; --json lists all")
    if counts and not yes:
        report("Nothing was changed; add --yes to prune.")


def _mailbox_label(box: PrunedMailbox) -> str:
    return output.shown({"handle": "@", "subagent": "subagent mailbox "}.get(box.kind, "") + box.key)


def prune_message(
    client: Client, message_id: str, progress: ReportProgress, *, yes: bool
) -> tuple[list[Plan], SotbusError | None]:
    """Find every copy of a message, and remove the copies if ``yes`` is true.

    Return the pruning plan of each mailbox, and an error for the caller to report. The error is None unless the message
    was not found or a copy cannot be removed.

    *Errors*: SotbusError if a mailbox cannot be read or replaced. Some copies may then remain; call this again to
    remove them.
    """
    own = own_mailboxes(client)
    own.check(client.notify, has_mail=False)
    children = subagent_mailboxes(client, own)
    known = _copies_at_node(client, message_id)
    boxes = [*own[:1], *(box for box in own[1:] if os.path.lexists(box.path)), *children]
    if known is None:  # otherwise the node has already matched the ID's case
        message_id = canonical_id(message_id, lambda spelling: any(_holds(box, spelling) for box in boxes))
    ids = {message_id, *(known or ()), *_both_ids(client, children, message_id)}
    surveyed = {box: prune.survey(box.client, box.key, progress, ids) for box in boxes}
    plans = {box: plan for box, plan in surveyed.items() if plan.found or box in own}
    obstacle = _obstacle(message_id, plans, known)
    for box, plan in plans.items():  # the subagent's copy goes last: the other ID is computed from its line
        if yes and plan.found and obstacle is None:
            plans[box] = prune.prune(box.client, box.key, progress, ids)
            obstacle = _obstacle(message_id, plans, {})
    return list(plans.values()), obstacle


def _holds(box: SessionMailbox, message_id: str) -> bool:
    return bool(prune.survey(box.client, box.key, ids={message_id}).found)


def _copies_at_node(client: Client, message_id: str) -> dict[str, str] | None:
    """Ask the node where the copies of a message are, and return a map from each copy's ID to its location.

    Return None if no node is running, or if the node does not know the message. The request also makes the node index
    the message, so that receipts and replies still work after the message is pruned.
    """
    try:
        return make_node_client(client).call(ThreadRequest(message_id)).copies
    except SotbusError:
        return None


def _both_ids(client: Client, children: Mailboxes, message_id: str) -> tuple[str, ...]:
    """Return the two IDs of a message that was sent to a subagent, given either of them.

    One is the original ID. The other is the ID of the copy that the session gets if the subagent leaves the message
    unread. For any other message, the result is an empty tuple.
    """
    with ExitStack() as opened:
        for history in children.histories(opened, client.notify):
            for line in history.forwards(0, history.end):
                parsed = parse_message(line, "")
                if parsed and parsed.id and message_id in (both := (parsed.id, moved_id(history.handle, line))):
                    return both
    return ()


def _obstacle(message_id: str, plans: dict[SessionMailbox, Plan], known: dict[str, str] | None) -> SotbusError | None:
    failed = f"FAILED: message {bounded(message_id)} was not removed"
    found = {copy for plan in plans.values() for copy in plan.found}
    for box, plan in plans.items():
        if plan.found and plan.skipped:
            read = f"sotbus inbox --for {box.key}" if "/" in box.key else "sotbus poll"
            return Refused(f"{failed}: {plan.skipped}", "conflict", hint=f"run '{read}', then prune again")
    for copy, location in (known or {}).items():
        if copy not in found:
            hint = "a session can prune only its own mailboxes and those of its subagents"
            return Refused(f"{failed}: it is in {location}", "not_recipient", hint=hint)
    if not found and known is None:
        hint = "run 'sotbus log' to list message IDs"
        return Refused(f"{failed}: it is not in any of this session's mailboxes", "not_found", hint=hint)
    return None
