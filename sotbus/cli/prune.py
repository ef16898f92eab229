"""``sotbus prune``: removal of read messages from mailboxes, and of unused entries from the registry."""

from __future__ import annotations

import json
import os
import sys
import time

from sotbus.cli import messages, output
from sotbus.cli.context import open_client
from sotbus.comm import pruning
from sotbus.comm.own_mail import Mailbox
from sotbus.comm.session import handles, old_rows
from sotbus.doctor.check import counted
from sotbus.errors import EX_FAILED, FolderError, InboxBusy, SotbusError, UsageError
from sotbus.text import ago

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable
    from typing import Any

    from sotbus.comm.client import Client
    from sotbus.comm.pruning import Plan

DAY_S = 86_400

PROGRESS_AFTER_S = 0.5
"""Delay before progress is first shown, so that short work shows none."""

PROGRESS_EVERY_S = 0.1


def run_prune(given: Namespace) -> int:
    if given.older is not None and not (given.rows or given.ended):
        raise UsageError("sotbus prune: --older needs --rows or --ended")
    if given.unread and not given.ended:
        raise UsageError("sotbus prune: --unread needs --ended")
    client = open_client()
    if given.ended:
        from sotbus.cli.prune_ended import prune_ended

        return prune_ended(client, given.older or 7, unread=given.unread, yes=given.yes, as_json=given.json)
    if given.rows:
        return prune_rows(client, given.older or 7, yes=given.yes, as_json=given.json)
    if given.message is not None:
        return _prune_one(client, given.message, yes=given.yes, as_json=given.json)
    report = output.answer if given.yes else output.out
    files = _files(client) if given.all else []
    if given.all:
        inboxes = (file.removesuffix(".jsonl") for file in files if file.endswith(".jsonl"))
        names = [Mailbox(client, name) for name in sorted(inboxes) if handles.is_handle(name)]
    else:
        names = messages.named_mailboxes(client, given.handle)
        names[1:] = [box for box in names[1:] if os.path.lexists(box.path)]
    if names:
        pruning.check_manager(names[0].client)
    elif not given.json:
        report("There are no inboxes.")
    progress = Progress()
    # Search a folder of thousands of inboxes once, and not for each of them.
    killed = {file.rpartition(".jsonl.prune.")[0] for file in files if ".jsonl.prune." in file}
    statuses = {0}
    rows: list[dict[str, Any]] = []
    for name in names:
        try:
            try:
                if given.yes:
                    plan = pruning.prune(name.client, name.key, progress, sweep=not given.all or name.key in killed)
                else:
                    plan = pruning.survey(name.client, name.key, progress)
            finally:
                progress.clear()
        except SotbusError as error:
            statuses.add(output.report(error))
            rows.append({"handle": name.key, "error": str(error)})
        else:
            rows.append(_row(plan))
            if not given.json:
                report(_sentence(plan))
    if given.json:
        report(json.dumps(rows, ensure_ascii=True))
    elif not given.yes and any(row.get("freed_bytes") for row in rows):
        report("Nothing was changed; add --yes to prune.")
    if given.all and names and not (given.json or given.yes):
        report("To see what ended sessions have left, run 'sotbus prune --ended'.")
    return EX_FAILED if EX_FAILED in statuses else max(statuses)


def _prune_one(client: Client, message_id: str, *, yes: bool, as_json: bool) -> int:
    from sotbus.cli.prune_message import prune_message

    report = output.answer if yes else output.out
    progress = Progress()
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
    """Return the file names in ``inbox/``, or none if it is missing. *Errors*: OSError."""
    try:
        return os.listdir(client.folder.inboxes)
    except FileNotFoundError:
        return []


def _row(plan: Plan) -> dict[str, Any]:
    """Return an inbox's row for ``--json``. Unless ``done`` is true, the pruned and freed amounts are a preview."""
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


class Progress:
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
        """Remove the line."""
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
    """List old registry entries, and remove them if ``yes``. *Errors*: the registry's; nothing is removed then."""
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
