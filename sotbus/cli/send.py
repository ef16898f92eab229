"""``sotbus send`` and ``sotbus reply``. They print exactly one result line per recipient, even if interrupted.

This module avoids slow imports (docs/adr/0002-cold-start.md).
"""

from __future__ import annotations

import json
import os
import sys
import time
from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.bus.mailer import Mailer, may_be_plain
from sotbus.cli import arguments, context, output
from sotbus.cli.context import open_client
from sotbus.cli.message_arguments import (
    ALL_HELP,
    MESSAGE_FORMS,
    add_audience,
    add_message,
    add_options,
    check_one_sender,
    check_target_first,
    find_selections,
    is_quoted_text,
    not_sent,
    read_addressed,
    read_many,
    read_options,
    split_targets,
)
from sotbus.cli.parser import InvalidArguments
from sotbus.cli.watchdog import EX_INTERRUPTED, interrupts, watchdog
from sotbus.errors import (
    EX_FAILED,
    EX_TRY_AGAIN,
    FILE_HINT,
    BadRequest,
    NeedsNode,
    NotHere,
    Refused,
    RegistryUnreadable,
    SotbusError,
    UsageError,
)
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import UndecodableTextError, decode_text, did_you_mean, quoted, similar_names
from sotbus.wire import message
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind, SendOutcome
from sotbus.wire.sending import SendRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Sequence

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client
    from sotbus.client.session.outbox import Outbox
    from sotbus.wire.sending import RecipientNote, SendResult

UNKNOWN = "the outcome is unknown"
"""The phrase that an error uses if a message was submitted, but no result came back."""

NOTHING_SENT = "nothing was sent"

BROADCAST_NOTE = (
    "note: a broadcast wakes nobody, and stays in this comm folder; to wake every agent on your boxes, use --all"
)

ID_HINT = "run 'sotbus serve' to start the node and send again, or omit --id"
"""The hint for plain mail with an ID, whose error has none of its own."""

SLOW_INPUT_S = 0.1
"""Seconds of input after which the command pins its code, since a pipe may stay open until after an upgrade."""

NAMED_AT_MOST = 20
"""Maximum number of skipped handles that a broadcast's note lists."""

STDIN = "standard input"

READ_BYTES = 1 << 16

COUNT_AT_MOST = 1 << 26
"""Number of bytes at which to stop reading standard input, which may be endless.

Input that is too large for a message is read up to this limit only to report its size.
"""

NO_TARGET = "no target; use @name or --broadcast"
"""The wording of sot-comm, which scripts may look for."""


def declare_send(parser: Parser) -> None:
    parser.describe(
        "Send a message, and print one result line per recipient: 'delivered' (it is on disk), 'queued' (the "
        "recipient is parked), 'held' (its node is unreachable; see 'sotbus held') or 'FAILED'. At a terminal that "
        "has not joined, you send as 'human', and 'sotbus poll' shows the answer. A script is anonymous. "
        "To send to several recipients, list them before --. "
        "Options go before the target, or after a text of one argument, so quote the text.\n\n"
        "@handle is sot-comm's form of a target. Its result is 'filed' or 'FAILED', and it is never queued or held. "
        "It also works without a node, for a sender that has joined or gives --from; the message then has no ID.",
        "  sotbus send api-vm 'the build is red'\n"
        "  sotbus send --expect 10m guard@gpu 'may I deploy?'\n"
        "  sotbus send guard api-vm -- 'the build is green again'\n"
        "  sotbus send --all 'stop and commit'\n"
        "  sotbus send --topic cryostat 'above 4 K'\n"
        "  git diff | sotbus send review-vm -\n"
        "  sotbus send --from cron @api-vm 'the backup is done'\n\n"
        "exit status: 0 on disk for every recipient, 1 failure, 2 --id with --broadcast, 75 try again",
    )
    add_message(parser, "TARGET", arguments.TARGET_HELP, "handle")
    add_options(parser, in_ask=False)
    parser.add("--from", "send anonymously under this name, without joining", dest="sender", metavar="NAME")
    parser.flag("--all", ALL_HELP)
    add_audience(parser)
    parser.flag("--broadcast", "send a copy to every other live handle in this comm folder; it wakes nobody")
    parser.usage = (
        "%(prog)s [OPTION ...] TARGET TEXT ...\n"
        "       %(prog)s [OPTION ...] TARGET TARGET ... -- TEXT ...\n"
        "       %(prog)s [OPTION ...] --all|--topic TOPIC TEXT ...\n"
        "       %(prog)s [--json] --broadcast TEXT ..."
    )
    parser.read = _read_send
    parser.read_script = _read_comm_send


def _read_send(parser: Parser, words: list[str], *, script: bool = False) -> Namespace:
    """Parse the arguments of ``sotbus send``: options, a target and a text.

    The target may also be an option that selects recipients, or several recipients before ``--``.

    :param script: true for ``sotbus comm send``. In that case a leading ``--`` is not reported as a misplaced target,
        because :func:`_read_comm_send` inserted it, not the user.
    """
    options, rest = parser.split_options(words)
    if find_selections(parser, options):
        given = read_many(parser, "send", options, rest)
    else:
        if not script:
            check_target_first(parser, rest)
        if rest in ([], [""]) or rest[0].startswith("-") or (is_quoted_text(rest) and not rest[0].startswith("@")):
            parser.parse([*options, "", ""])  # prints the help, or names an invalid option
            raise _no_target(parser, rest, script=script)
        given = read_addressed(parser, "send", options, *split_targets(rest))
    check_one_sender(parser, given)
    return given


def _no_target(parser: Parser, words: list[str], *, script: bool) -> UsageError:
    from sotbus.folder.registry.handles import is_handle

    word = [*words, "", ""][words[:1] == ["--"]]
    if words and words[0].startswith("-") and words[0] not in ("-", "--"):
        hint = "" if script else "run 'sotbus send NAME TEXT'; 'sotbus send --help' lists the options"
        return not_sent(parser, f"unknown option {word.partition('=')[0]}", hint)
    if not script:
        return InvalidArguments(NO_TARGET, EX_FAILED, MESSAGE_FORMS["send"])
    hint = "run 'sotbus send @handle TEXT' or 'sotbus send --broadcast TEXT'"
    if word[:1] not in ("", "-", "@"):
        hint = f"to send to the handle, write @{word}; " if is_handle(word) else ""
        hint += "run 'sotbus list' to list handles, or 'sotbus recipients' to list addresses"
    return InvalidArguments(NO_TARGET, EX_FAILED, hint)


def _read_comm_send(parser: Parser, words: list[str]) -> Namespace:
    at = 0
    while words[at:] and parser.option(words[at]) == "--config":
        at += 1 if "=" in words[at] else 2
    options, text = _from_comm_send(words[at:])
    if text[:1] == ["--file"] and len(text) != 2:
        raise not_sent(parser, "--file takes one path, and no other text", "run 'sotbus comm send @HANDLE --file PATH'")
    literal = text if text in ([], ["-"]) else ["--", *text]
    given = _read_send(parser, [*parser.config_first(words[:at]), *options, *literal], script=True)
    given.file = text[1] if text[:1] == ["--file"] else None
    return given


def _from_comm_send(words: list[str]) -> tuple[list[str], list[str]]:
    """Split the arguments of sot-comm's ``comm-send.sh`` into the options and target of ``sotbus send``, and the text.

    ``--broadcast`` is recognized anywhere. An ``@word`` before any text is the target. Every other word is text,
    including ``--``.

    ``--help`` and ``--id ID`` are recognized only as the first arguments. The original script has neither option, but
    it sends nothing if one of them comes first. So no command line that works with that script changes its meaning.
    """
    if words[:1] in (["-h"], ["--help"]):
        return words[:1], []
    first = 2 if words[:1] == ["--id"] else 0
    target: list[str] = []
    text: list[str] = []
    for word in words[first:]:
        if word == "--broadcast" or (word.startswith("@") and not (target or text)):
            target = [word]
        elif word or text:
            text.append(word)
    return [*words[:first], *target], text


def run_send(given: Namespace) -> int:
    """Send to each recipient, print the results, and only then refresh the sender's ``last_seen``.

    Nothing that happens after the results are printed changes the exit status.
    """
    with Results(given) as results:
        client = open_client()
        mailer = Mailer(client)
        if given.script or _is_broadcast(given):
            _send_as_sot_comm(client, mailer, given, results)
        else:
            _send_to_each(client, mailer, given, results)
        mailer.touch()
    return results.status


def declare_reply(parser: Parser) -> None:
    parser.describe(
        "Reply to a message that you received. The reply goes to the session or subagent that sent it, even if its "
        "handle has changed.",
        "  sotbus reply 01JFN0X5ZC8Q4T2V7W9YKMB3AD 'it is fixed'\n\nexit status: 0 on disk, 1 failure, 75 try again",
    )
    add_message(parser, "ID", "the message ID from 'sotbus poll', or its ending")
    add_options(parser, in_ask=False)


run_reply = run_human = run_send


def _send_to_each(client: Client, mailer: Mailer, given: Namespace, results: Results) -> None:
    choose_sender(client, given)
    if len(given.targets) > 1:
        _check_recipients(client, given)
    text = read_text(client, given)
    if any(to.startswith("@") for to in given.targets):
        _wait_for_folder(client)
    filed: list[SendResult] = []

    def send(to: str) -> str:
        sent = _send_to(client, mailer, given, to, text)
        filed.append(sent)
        if given.json:
            shown = {name: value for name, value in sent.items() if name != "recipient"}
            return json.dumps(shown | {"id": sent.id or None})
        if _is_for_handle(given, to):
            return _format_filed(to, is_here=not sent.forwarded)
        return format_result(client, sent)

    results.attempt(given.targets, send)
    for sent in filed:
        for note in _list_notes(client, given, sent):
            output.err(output.shown(f"note: {note}"))
    if given.expect_s and filed and not given.json:
        from sotbus.client.session import advice

        output.err(f"note: {advice.for_answer(client, is_subagent=bool(given.child))}")


def _wait_for_folder(client: Client) -> None:
    """Open the registry, so that a mount that hangs does so while it is certain that nothing was sent."""
    try:
        os.close(os.open(client.folder.registry, os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        pass  # the send reports it, if it needs the registry


def _send_as_sot_comm(client: Client, mailer: Mailer, given: Namespace, results: Results) -> None:
    """Send the plain mail of ``sotbus comm send`` or ``--broadcast``, exactly as sot-comm specifies."""
    text = read_text(client, given)
    try:
        outbox = mailer.outbox()  # before attempt(), so that an interrupt still means "nothing was sent"
    except SotbusError as error:
        if given.broadcast and isinstance(error.__cause__, RegistryUnreadable):
            raise RegistryUnreadable(f"the registry could not be read; {NOTHING_SENT}", hint=error.hint) from error
        raise

    def send(to: str) -> str:
        try:
            is_here = outbox.send(to[1:], text, broadcast=given.broadcast, message_id=given.id)
        except SotbusError as error:
            if isinstance(error, NeedsNode):
                error.hint = error.hint or ID_HINT
            elif error.code == NotHere.code and not given.broadcast:
                error.hint = error.hint or _suggest_handles(client, to[1:])
            raise
        if given.json:
            filed = {"kind": RecipientKind.HANDLE, "address": to, "live": True}
            return json.dumps({"outcome": SendOutcome.DELIVERED, "id": None, "to": filed})
        return _format_filed(to, is_here=is_here)

    if not given.broadcast:
        results.attempt(given.targets, send)
        return
    _broadcast(outbox, results, send, as_json=given.json)
    if not given.script and wants_state(client, given):
        output.err(BROADCAST_NOTE)


def choose_sender(client: Client, given: Namespace) -> None:
    """Check the name from ``--from``, or else find out whether the person sends. *Errors*: SotbusError.

    The result is in ``client.as_person``.
    """
    if given.sender is None:
        client.as_person = given.subcommand == "human" or context.is_person(client)
        return
    from sotbus.wire.label import clean_script_name

    given.sender = clean_script_name(given.sender)
    client.session.check_named()


def _is_broadcast(given: Namespace) -> bool:
    return getattr(given, "broadcast", False)


def wants_state(client: Client, given: Namespace) -> bool:
    """Return whether to tell the sender what the recipient is doing.

    Agents and terminals are told. Programs are told only if nothing can wake the recipient, or it is down.
    """
    if given.subcommand == "human":
        return True
    return not given.json and (os.isatty(2) or (given.sender is None and bool(client.session.harness)))


def _is_for_handle(given: Namespace, to: str) -> bool:
    """Return whether this is ``sotbus send`` to an ``@handle``, or a broadcast to all handles.

    The result of such a send is printed in the format that sot-comm specifies.
    """
    return given.subcommand == "send" and (given.broadcast or to.startswith("@"))


def _send_to(client: Client, mailer: Mailer, given: Namespace, to: str, text: str) -> SendResult:
    """Send one message, anonymously if the caller is in no session. *Errors*: as :func:`send_request`."""
    try:
        return send_request(client, given, to, text, mailer=mailer)
    except NeedsNode as error:
        if client.as_person or not may_be_plain(build_request(given, to, text)):
            error.hint = _hint_without_node(client, given, to, error.hint)
        error.hint = error.hint or ID_HINT
        raise
    except Refused as error:
        if error.no_session and given.subcommand == "reply" and not client.session.harness:
            error.hint = f"{error.hint}; 'sotbus human reply' answers mail in your own inbox"
        if not error.no_session or client.as_person or given.subcommand != "send" or given.child or given.expect_s:
            raise
    return _send_as_script(client, given, to, text)


def _list_notes(client: Client, given: Namespace, sent: SendResult) -> list[str]:
    """Return what the sender should know about a message that was sent."""
    notes = []
    if sent.unreachable and not given.json:
        notes.append(f"{', '.join(sent.unreachable)} could not be asked, and may also have this ID")
    if sent.recipient is not None:
        notes.append(sent.recipient.note)
    elif not sent.id:
        notes.append(_describe_holder(client, sent.to.address[1:], only_unwakeable=not wants_state(client, given)))
    if given.expect_s and sent.no_reply:
        from sotbus.client.waiting import no_reply_note

        notes.append(no_reply_note(sent))
    return list(filter(None, notes))


def _describe_holder(client: Client, handle: str, *, only_unwakeable: bool) -> str:
    """Describe the recipient of plain mail by the comm folder, or return ``""``. This never raises."""
    try:
        entry = client.registry.find(handle)
        if entry is None or (only_unwakeable and not (entry.harness or entry.is_service)):
            return ""
        from sotbus.client.session.recipient_note import handle_note

        return handle_note(client, handle, entry, only_unwakeable=only_unwakeable)
    except (SotbusError, OSError):
        return ""  # the message is filed


def _format_filed(to: str, *, is_here: bool) -> str:
    """Return the result line for a handle, which is indented if this box's folder took the message (sot-comm v1)."""
    return f"  filed -> {to}" if is_here else f"filed -> {to}"


def format_result(client: Client, sent: SendResult) -> str:
    """Return the result line of a message to an address. A person at a terminal sees a session's name for its ID."""
    address = sent.to.address
    name = sent.recipient.name if sent.recipient is not None and sent.to.kind == RecipientKind.INSTANCE else ""
    if name and os.isatty(1) and not client.session.harness:
        address = f"{name}@{address.rpartition('@')[2]}"
    return output.shown(f"{sent.outcome} -> {address}" + (f": {sent.waits}" if sent.waits else ""))


def _send_as_script(client: Client, given: Namespace, to: str, text: str) -> SendResult:
    """Send anonymously for a caller that is in no session and has not chosen a name, and say so."""
    from sotbus.client.session.anonymous import default_name

    name = default_name(client)
    sent = send_request(client, given, to, text, name)
    output.err(f"note: this command is in no session, so it sent anonymously as '{name}'; --from NAME sets the name")
    if os.isatty(2) and not client.session.harness:
        output.err("note: an answer will not reach 'sotbus poll'; 'sotbus human send' sends as you")
    return sent


def _own_handle(client: Client) -> str:
    try:
        return client.identity().handle
    except (SotbusError, OSError):
        return ""


def _hint_without_node(client: Client, given: Namespace, to: str, start_hint: str) -> str:
    """Return the hint for a send that failed because no node runs: how to start one, or how to send without one.

    A box that was never set up, such as a cluster's compute node, is not told to start a node for another box's handle.
    """
    from sotbus.client.session.anonymous import handle_for
    from sotbus.folder.registry.entry import Entry

    agents = client.entries()
    if not is_handle(handle := handle_for(to, agents)):
        return start_hint
    option = "" if given.sender is None and _own_handle(client) else "--from NAME "
    direct = f"without a node, run 'sotbus send {option}@{handle} TEXT'"
    is_here = Entry.find_or_empty(agents, handle).is_on(client.box.declared_host)
    return f"{start_hint}; {direct}" if is_here or os.path.exists(client.settings.setup_record or "") else direct


def build_request(given: Namespace, to: str, text: str, sender: str | None = None, *, wait_s: float = 0) -> SendRequest:
    """Build the request for a message with the command's options. See :func:`send_request` for the parameters."""
    return SendRequest(to, text, sender=sender or given.sender, describe=True, wait_s=wait_s, **read_options(given))


def send_request(
    client: Client,
    given: Namespace,
    to: str,
    text: str,
    sender: str | None = None,
    *,
    wait_s: float = 0,
    mailer: Mailer | None = None,
) -> SendResult:
    """Send a message or a reply with :meth:`Mailer.send`, and return its result.

    :param sender: send anonymously under this name, as with ``--from``.
    :param wait_s: how long the caller will wait for the reply, in seconds.

    *Errors*: SotbusError. Nothing was sent, unless the error's ``outcome_unknown`` is set.
    """
    request = build_request(given, to, text, sender, wait_s=wait_s)
    try:
        if getattr(given, "action", given.subcommand) == "reply":
            from sotbus.cli.message_ids import whole_id

            request = replace(request, to="", re=whole_id(client, to))
        sent = (mailer or Mailer(client)).send(request)
    except SotbusError as error:
        from sotbus.cli import hints

        if error.code == "not_found" and "@" not in to:
            error.hint = hints.find(given.subcommand, [to], hints.UNKNOWN_NAMES) or error.hint
        elif error.code == NotHere.code:
            error.hint = error.hint or _suggest_handles(client, to[1:])
        raise
    if sent.recipient is not None and not (is_out_of_reach(sent.recipient) or wants_state(client, given)):
        del sent["recipient"]
    return sent


def is_out_of_reach(recipient: RecipientNote) -> bool:

    return bool(recipient.unwakeable) or recipient.state == Activity.DOWN


def _check_recipients(client: Client, given: Namespace) -> None:
    """Check that every recipient exists before anything is sent.

    All words before ``--`` are recipients. Without this check, an unquoted text that contains ``--`` would be sent to
    those of its first words that happen to be addresses. A recipient that a hub must look up is not checked.
    """
    from sotbus.client.session.autostart import make_node_client
    from sotbus.wire.operations import ResolveRequest

    if given.id is not None:
        raise BadRequest(f"--id cannot be used with several recipients; {NOTHING_SENT}")
    hint = "every word before -- is a recipient; quote a text that contains --"
    for to in given.targets:
        is_listed = to.startswith("@") and to[1:] in client.entries()
        if not is_listed and (found := make_node_client(client).call(ResolveRequest(to)).resolution).error:
            advice = "; ".join(filter(None, (found.hint, hint)))
            raise Refused(f"{found.detail}, so nothing was sent to any recipient", found.error, hint=advice)


def _suggest_handles(client: Client, to: str) -> str:
    """Return the hint for an unknown handle, suggesting similar handles if there are any."""
    similar = [f"@{name}" for name in similar_names(to, client.entries())]
    return did_you_mean(similar, "run 'sotbus list' to list handles")


def _broadcast(outbox: Outbox, results: Results, send: Callable[[str], str], *, as_json: bool) -> None:
    """Send a copy to each live handle. Other handles are listed in a note, and do not count as failures."""
    others = outbox.others()
    recipients = list(filter(outbox.expects, others))
    live = set(recipients)
    idle = [to for to in others if to not in live]
    results.attempt([f"@{to}" for to in recipients], send)
    if idle:
        more = f" and {len(idle) - NAMED_AT_MOST} more" if len(idle) > NAMED_AT_MOST else ""
        named = ", ".join(f"@{handle}" for handle in idle[:NAMED_AT_MOST])
        output.err(output.shown(f"note: skipped handles that are not live: {named}{more}"))
        output.err("hint: run 'sotbus prune --rows' to remove handles that have not been seen for a week")
    of_all = f"{results.filed}" if results.filed == len(recipients) else f"{results.filed} of {len(recipients)}"
    if not as_json:
        output.answer(f"Broadcast to {of_all} agent(s).")


def read_text(client: Client, given: Namespace) -> str:
    """Return the validated message text, from the arguments, a file or the input. *Errors*: BadRequest, TooLarge."""
    max_bytes = client.settings.max_text_bytes
    text: str | None = given.text
    # Sot-comm sends "-" as text, so here "-" means standard input only if that has data.
    if given.script and given.file is not None:
        text = _from_file(given.file, max_bytes)
    elif text is None and given.script:
        text = "-" if sys.stdin is None or os.isatty(0) else _from_stdin(max_bytes) or "-"
    elif text is None:
        text = _from_stdin(max_bytes)
    message.check_text(text, max_bytes)
    return text


def _from_stdin(max_bytes: int) -> str:
    return _read_whole(0, STDIN, max_bytes)


def _from_file(path: str, max_bytes: int) -> str:
    """Return the text of the file that ``--file`` names, or of standard input for ``-``. *Errors*: as for the text."""
    name = STDIN if path == "-" else f"the file {quoted(path)}"
    watchdog.pause()  # a FIFO opens only when it has a writer
    try:
        fd = os.dup(0) if path == "-" else os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise _unreadable(name, error) from error
    try:
        text = _read_whole(fd, name, max_bytes)
    finally:
        os.close(fd)
    if not text:
        raise BadRequest(f"{name} is empty; {NOTHING_SENT}")
    return text


def _read_whole(fd: int, name: str, max_bytes: int) -> str:
    """Read and decode a file with its line ends unchanged. Keep no more in memory than can be a text of ``max_bytes``.

    *Errors*: BadRequest if it cannot be read or decoded; TooLarge.
    """
    most = max_bytes if context.is_script else 2 * max_bytes + 2  # UTF-16 has two bytes for ASCII, and for its mark
    parts: list[bytes] = []
    size = 0
    slow_at = time.monotonic() + SLOW_INPUT_S
    while part := _read_part(fd, name, slow_at):
        size += len(part)
        if size <= most:
            parts.append(part)
        elif size > COUNT_AT_MOST:
            raise message.too_large(COUNT_AT_MOST, max_bytes, at_least=True)
    if size > most:
        raise message.too_large(size, max_bytes)
    data = b"".join(parts)
    try:
        return data.decode() if context.is_script else decode_text(data)  # sot-comm sends the bytes as they are
    except UndecodableTextError as error:
        raise BadRequest(f"{name}: {error}; {NOTHING_SENT}", hint="" if error.is_cut else FILE_HINT) from error
    except UnicodeDecodeError as error:
        hint = message.advise_on_bytes(data)
        raise BadRequest(f"{name} is not UTF-8 at byte {error.start + 1}; {NOTHING_SENT}", hint=hint) from error


def _read_part(fd: int, name: str, slow_at: float) -> bytes:
    from select import select

    try:
        left_s = slow_at - time.monotonic()
        if left_s <= 0 or not select([fd], [], [], left_s)[0]:
            from sotbus.plugin.pinned_code import pin_code

            pin_code()
        watchdog.pause()
        return os.read(fd, READ_BYTES)
    except OSError as error:
        raise _unreadable(name, error) from error
    finally:
        watchdog.progress()


def _unreadable(name: str, error: OSError) -> BadRequest:
    return BadRequest(f"{name} cannot be read ({error.strerror}); {NOTHING_SENT}")


class Interrupted(SotbusError):
    code = "interrupted"
    exit_status = EX_INTERRUPTED


class Results:
    """A reporter for the results of one send command. It prints at most one line per recipient, in order.

    Use it as a context manager around the whole send: it reports an interrupt or error for each recipient that has no
    result yet. After the block, Ctrl-C is deferred until the command ends. ``status`` is the combined exit status.
    """

    def __init__(self, given: Namespace) -> None:
        self._given = given
        self._open = [" ".join(given.targets)]  # before attempt(), a failure prints one line for all recipients
        self._handed_over = False
        self._hints = {""}
        self.filed = 0
        self.status = 0
        self._expect()

    def __enter__(self) -> Results:
        interrupts.begin()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> bool:
        interrupts.hold()
        try:
            if isinstance(error, KeyboardInterrupt):
                if self._handed_over:
                    self.fail(Interrupted(f"interrupted while waiting for the result; {UNKNOWN}", outcome_unknown=True))
                error = Interrupted(f"interrupted; {NOTHING_SENT}")
            if isinstance(error, (SotbusError, OSError)):
                while self._open:
                    self.fail(error)
            elif error is not None:
                return False
        except KeyboardInterrupt:  # a second Ctrl-C, during a blocked write; the exit status is already set
            output.silence()
        return True

    def attempt(self, recipients: Sequence[str], send: Callable[[str], str]) -> None:
        """Send to each recipient, and print any line or error from ``send``. *Errors*: KeyboardInterrupt."""
        self._open = list(recipients)
        self._expect()
        while self._open:
            self._handed_over = True
            self._expect()
            try:
                line = send(self._open[0])
            except (SotbusError, OSError) as error:
                interrupts.hold()
                self.fail(error)
            else:
                interrupts.hold()
                with watchdog:
                    self._next()
                    self.filed += 1
                    if line:
                        output.answer(line)
            interrupts.allow()

    def fail(self, error: SotbusError | OSError) -> int:
        """Print a failure for the next recipient that has no result yet, and return the exit status.

        An OSError is reported as "nothing was sent".
        """
        from sotbus.cli import sandbox

        cause = error
        if not isinstance(error, SotbusError):
            error = SotbusError(f"{output.describe_os_error(error)}; {NOTHING_SENT}")
        error = sandbox.explained(error, cause, is_script=self._given.script)
        with watchdog:
            status = self._exit_status(self._open[0], error)
            self.status = max(self.status, status)
            self._print_failure(self._next(), error)
        return status

    def _exit_status(self, to: str, error: SotbusError) -> int:
        """Return the exit status of a failure. For a handle it is sot-comm's 1, unless the node says to retry."""
        is_sot_comm = self._given.script or _is_broadcast(self._given)
        may_retry = error.exit_status == EX_TRY_AGAIN and not is_sot_comm
        return EX_FAILED if _is_for_handle(self._given, to) and not may_retry else error.exit_status

    def add_failure(self, to: str, error: SotbusError) -> None:
        """Print a failure for one of the recipients or boxes that ``--all`` or ``--topic`` stands for."""
        self.status = max(self.status, error.exit_status)
        self._print_failure(to, error)

    def _print_failure(self, to: str, error: SotbusError) -> None:
        hint = "; ".join(filter(None, (error.hint, self._retry_hint() if error.outcome_unknown else "")))
        if self._given.json:
            output.json_error(error, target=to, **({"hint": hint} if hint else {}))
            return
        write = output.err if self._given.body or _is_for_handle(self._given, to) else output.answer
        write(output.shown(f"FAILED -> {to}: {str(error).removeprefix('FAILED: ')}"))
        if hint not in self._hints:
            self._hints.add(hint)
            output.err(f"hint: {output.shown(hint)}")

    def _retry_hint(self) -> str:
        """Return advice on how to retry a send whose outcome is unknown.

        Return ``""`` for a broadcast, ``comm send`` or ``human send``, which have no ``--key`` to make a retry safe.
        """
        if self._given.id is not None or self._given.key is not None:
            return "it is safe to run the same command again: the message is filed only once"
        if self._given.script or _is_broadcast(self._given) or self._given.subcommand == "human":
            return ""
        return "sending again may file a second copy; to make a retry safe, pass --key KEY on the first attempt"

    def _next(self) -> str:
        """Remove and return the next recipient that has no result yet.

        Call this before printing the result, so that an interrupt cannot cause a second result for the same recipient.
        """
        to = self._open.pop(0)
        self._handed_over = False
        self._expect()
        return to

    def _expect(self) -> None:
        """Update the message that the watchdog thread prints if the file system hangs, to match the send's progress."""
        if not self._open:
            watchdog.expect("the results above are still valid", "note: ", self.status)
            return
        outcome = UNKNOWN if self._handed_over else NOTHING_SENT
        later = len(self._open) - 1
        if later:
            outcome += f", and nothing was sent to the remaining {later}"
        hint = self._retry_hint() if self._handed_over else ""
        watchdog.expect(outcome, f"FAILED -> {output.shown(self._open[0])}: ", hint=hint)
