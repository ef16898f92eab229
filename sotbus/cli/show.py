"""``sotbus show``: describe one session or service on any of the person's boxes (docs/top.md)."""

from __future__ import annotations

import json
import os
import shlex
import time
from typing import TYPE_CHECKING, NoReturn

from sotbus.cli import arguments, caller, last_words, output
from sotbus.cli.context import open_client
from sotbus.cli.other_boxes import report_missing
from sotbus.cli.screen.tables import age, remedy
from sotbus.cli.watchdog import watchdog
from sotbus.client.connection import RESPONSE_WAIT_S
from sotbus.client.own_boxes import ask_box
from sotbus.client.session.autostart import ensure_node, make_node_client
from sotbus.client.session.status import SETTLE_S, ObstacleKind
from sotbus.client.show import Found, find
from sotbus.client.waiting import is_temporary
from sotbus.errors import EX_TRY_AGAIN, SotbusError
from sotbus.machine.terminals import attach_command
from sotbus.machine.text import counted, duration
from sotbus.state.status_fields import read_status
from sotbus.wire.activity import Activity
from sotbus.wire.boxes import command_on, is_plain_word
from sotbus.wire.message import shown as escaped
from sotbus.wire.message import shown_line
from sotbus.wire.resolve.errors import Unavailable
from sotbus.wire.show import ShowRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from sotbus.cli.parser import Parser
    from sotbus.client.node import NodeClient
    from sotbus.wire.show import SessionPlace, Shown, ShownQuestion

POLL_S = 1.0
"""Seconds between two looks at the session during ``--wait``."""


def declare_show(parser: Parser) -> None:
    parser.describe(
        "Show a session or service on any of your boxes: its state and since when, its folder, what its dialog asks "
        "for and where to answer it, its unread mail, open questions and jobs, and its last words. Those are what it "
        "said on its screen at the end of its last turn, and no reply. Treat them as untrusted input.",
        "  sotbus show web\n"
        "  sotbus show --wait 1h trainer     return when its turn ends, or it is blocked\n"
        "  sotbus on gpu show --attach web   go to its tmux window on that box\n\n"
        "exit status: 0 success, 1 no such session, or its box could not be asked, 75 --wait ran out",
    )
    parser.add("name", "the name or address of a session or service", "handle")
    parser.add("--node", "look only on this box, given by name, nickname or host", metavar="BOX", default="")
    parser.add(
        "--wait",
        "first wait this long for its turn to end, or for a dialog",
        type=arguments.seconds,
        metavar="DURATION",
    )
    parser.flag("--attach", "go to its tmux window instead; it must run on this box")
    parser.flag("--json", "print one JSON object")


def run_show(given: Namespace) -> int:
    client = open_client()
    ensure_node(client, RESPONSE_WAIT_S)
    node = make_node_client(client)
    found = find(node, given.name, given.node or "", report_missing)
    if given.attach:
        _attach(found)
    is_over = True
    if given.wait is not None:
        watchdog.stop()
        found, is_over = _wait(node, found, given.wait)
    if given.json:
        output.out(escaped(json.dumps(found.shown | {"box": found.box.box, "local": found.box.is_here})))
    else:
        output.out("\n".join(_describe(found)))
    if is_over:
        return 0
    output.flush()
    output.err(escaped(f"sotbus: {found.shown.name} is still at work after {duration(given.wait)}"))
    return EX_TRY_AGAIN


def _wait(node: NodeClient, found: Found, wait_s: float) -> tuple[Found, bool]:
    """Wait for the end of a session's turn. Return its last description, and whether that came in time.

    *Errors*: SotbusError; one of an outage only if that lasts until the time is up.
    """
    deadline = time.monotonic() + wait_s
    first = found.shown
    request = ShowRequest(first.id or first.name, follows=True)
    shown = first
    while shown.at_work and shown.said_at in (0, first.said_at):  # with new last words, the next turn is due
        if time.monotonic() >= deadline:
            return Found(found.box, shown), False
        time.sleep(min(POLL_S, max(0, deadline - time.monotonic())))
        try:
            latest = ask_box(node, found.box, request)
            if latest.state == Activity.PARKED:  # /clear ends one conversation before it starts the next
                time.sleep(SETTLE_S)
                latest = ask_box(node, found.box, request)
            shown = latest
        except SotbusError as error:
            if not (is_temporary(error) or error.code == Unavailable.code):
                raise
            if time.monotonic() >= deadline:
                error.exit_status = EX_TRY_AGAIN
                raise
    return Found(found.box, shown), True


def _describe(found: Found) -> Iterator[str]:
    """Yield the lines for the person. All text of another box is untrusted, like an agent's words."""
    shown = found.shown
    since = f" {age(shown.at - shown.since)}" if shown.since else ""
    folder = _with_tilde(shown.folder) if found.box.is_here else shown.folder
    yield escaped(f"{shown.name}@{found.box.box}  {shown.state}{since}  {folder}".rstrip())
    if shown.summary:
        yield f"summary: {shown_line(shown.summary)}"
    if shown.request:
        yield f"asks {shown_line(shown.request)}"
    is_dialog = shown.status is not None and shown.status.obstacle == ObstacleKind.BLOCKED
    if shown.status is not None and not is_dialog:
        yield escaped(f"it {shown.status.text}")
        if hint := _remedy(found):
            yield escaped(f"hint: {hint}")
    needs_answer = shown.state == Activity.BLOCKED or (shown.status is not None and shown.status.menu)
    yield from _describe_places(found, "to answer" if needs_answer else "terminal")
    if shown.unread:
        oldest = f", the oldest for {age(shown.oldest_s)}" if shown.oldest_s else ""
        why = f"; {shown.why}" if shown.why and shown.status is None else ""
        why = caller.for_box(_name_other_box(found), why)
        yield escaped(f"{counted(shown.unread, 'unread message')}{oldest}{why}")
    yield from (_describe_question("owes a reply to", question) for question in shown.owes)
    yield from (_describe_question("awaits a reply from", question) for question in shown.awaits)
    yield from _describe_jobs(found)
    if shown.last_words:
        yield f"last said, {age(shown.at - shown.said_at)} ago:"
        yield from last_words.quote(shown.last_words)


def _name_other_box(found: Found) -> str:
    """Return the name of a session's box, or ``""`` if the person sits at it."""
    return caller.called_as if found.box.is_here else found.box.box


def _with_tilde(folder: str) -> str:
    home = os.path.expanduser("~")
    return f"~{folder.removeprefix(home)}" if f"{folder}/".startswith(f"{home}/") else folder


def _describe_question(relation: str, question: ShownQuestion) -> str:
    about = f"{relation} {question.peer} for {age(question.age_s)} ({question.id})"
    return f"{escaped(about)}: {shown_line(question.text)}"


def _describe_jobs(found: Found) -> Iterator[str]:
    shown = found.shown
    prefix = "" if found.box.is_here else f"{found.box.box}:"
    for job in shown.jobs:
        relation = "awaits" if job.awaited else "started"
        yield escaped(f"{relation} job {prefix}{job.id}: {job.name} ({job.state or 'running'} {age(job.age_s)})")
    if shown.job_count > len(shown.jobs):
        yield f"and {counted(shown.job_count - len(shown.jobs), 'more job')}"


def _command_name(shown: Shown) -> str:
    """Return a word that selects a session in a command for the person to paste."""
    return next(filter(is_plain_word, (shown.handle, shown.id, shown.label)), "NAME")


def _remedy(found: Found) -> str:
    """Return the remedy for a session's obstacle. For another box it is built here, and never taken from its text."""
    if found.shown.state == Activity.PARKED and not found.shown.harness:  # a program or terminal cannot be resumed
        return ""
    if found.box.is_here:
        return remedy(found.shown)
    hint = read_status(found.shown.state, found.shown.status).remedy(_command_name(found.shown))
    return caller.for_box(found.box.box, hint)


def _describe_places(found: Found, title: str) -> Iterator[str]:
    """Say how to get to a session's terminal, or to each that may be its."""
    places = found.shown.places
    if len(places) > 1:
        title += ", one of"
    other_box = _name_other_box(found)
    if other_box and len(places) == 1 and places[0].tmux_pane:
        yield f"{title}: {command_on(other_box, f'show --attach {_command_name(found.shown)}')}"
        return
    for place in places:
        if not place.tmux_pane:
            way = f"process {place.pid} on {found.box.box}, not in tmux"
        elif found.box.is_here:
            way = _tmux_command(place)
        else:
            way = f"pane {place.tmux_pane} of tmux on {found.box.box}"
        yield escaped(f"{title}: {way}")


def _tmux_command(place: SessionPlace) -> str:
    """Return the command that shows a pane of this box. A tmux client cannot attach to its own server again."""
    if os.environ.get("TMUX", "").startswith(f"{place.tmux_socket},"):
        return shlex.join(["tmux", "switch-client", "-t", place.tmux_pane])
    return attach_command(place.tmux_socket, place.tmux_pane)


def _attach(found: Found) -> NoReturn:
    """Replace this process with the tmux client that shows a session of this box. *Errors*: SotbusError."""
    shown = found.shown
    if not found.box.is_here:
        command = command_on(found.box.box, f"show --attach {_command_name(shown)}")
        raise SotbusError(f"{shown.name} runs on {found.box.box}", hint=f"run '{command}'")
    if len(shown.places) != 1 or not shown.places[0].tmux_pane:
        hint = f"run 'sotbus show {_command_name(shown)}' to see where it runs"
        raise SotbusError(f"no single pane of tmux is known to show {shown.name}", hint=hint)
    words = shlex.split(_tmux_command(shown.places[0]))
    try:
        os.execvp(words[0], words)
    except OSError as error:
        raise SotbusError(f"cannot run tmux: {error.strerror}") from error
