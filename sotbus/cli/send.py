"""``sotbus send``: one result line per recipient, ``filed`` or ``FAILED`` (sot-comm v1, The wire; facts 8.2)."""

from __future__ import annotations

import os
import sys

from sotbus.cli import output
from sotbus.cli.main import ADDRESS_OPTIONS, is_script, open_client, options_of_address
from sotbus.cli.results import NOTHING_SENT, Results
from sotbus.cli.watchdog import watchdog
from sotbus.comm.sending import Outbox, touch
from sotbus.comm.session.handles import is_handle
from sotbus.errors import EX_FAILED, BadRequest, NotHere, RegistryUnreadable, SotbusError, UsageError
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.machine.box import Box

USAGE = """\
usage: sotbus send @handle TEXT ...
       sotbus send --broadcast TEXT ...
       sotbus send --id ID @handle TEXT ...
       sotbus send [OPTION ...] ADDRESS TEXT ...
       sotbus send [OPTION ...] ADDRESS ADDRESS ... -- TEXT ...

File a message in another session's mailbox. The words of TEXT are joined by one space; '-' alone reads the text from \
standard input, byte for byte. Prints one line per recipient: 'filed -> @handle' once the line is safe on disk, or \
'FAILED -> @handle: reason' (on standard error). Nothing is queued and nothing is tried twice.

A target without '@' is an address: a session's ID, a service, a label ('sotbus recipients' lists them). This box's \
node finds the recipient, and the line says 'delivered', or 'queued' for a conversation that is parked.

  --key KEY     the same under a key of your own, for an address; --json prints an address's result as one object
  --as CHILD    it comes from a subagent of this session, by its name or ID; for an address
  --expires 2h  it is old news after this time; --quiet: it wakes nobody; both for an address
  --id ID       file it once, however often it is sent under this ID; needs this box's node; not with --broadcast
  --broadcast   a copy to every other live handle; a broadcast copy is shown but never counted as unread
  --            what follows is the text, even if it is an option's name or '-'
  -h, --help    this text

Options go before the target. The text may begin with '-'.

examples:
  sotbus send @api-vm 'the schema is in docs/schema.md'
  sotbus send @api-vm '- a list item'
  git diff | sotbus send @review-vm -
  sotbus send --broadcast 'rebooting in five minutes'

exit status: 0 filed (a broadcast: to every live handle), 1 FAILED or refused, 2 --id with --broadcast"""

NAMED_AT_MOST = 20
"""Rows that a broadcast left out, in the line that names them."""

READ_BYTES = 1 << 16

COUNT_AT_MOST = 1 << 26
"""Where the count of an endless standard input ends; the refusal then has "more than"."""


def run_send(words: list[str], box: Box | None) -> int:
    """Send; nothing after the results changes the exit status."""
    if words and words[0] in ("-h", "--help"):
        from sotbus.cli.layout import wrapped

        output.out(wrapped(USAGE, output.width_of(1) or 120))
        return 0
    several = recipients(words)
    if several:
        from sotbus.cli.send_address import send_to_several

        at, end = options_of_address(words), words.index("--")
        return send_to_several(words[:at], several, box, lambda to: run_send([*words[:at], to, *words[end:]], box))
    if names_address(words):
        from sotbus.cli.send_address import send_to_address

        at = options_of_address(words)
        return send_to_address(
            words[: at + 1], box, lambda max_bytes: text_after(words[at], words[at + 1 :], max_bytes)
        )
    target, message_id, text = _parse(words)
    with Results(target) as results:
        _send(target, message_id, text, box, results)
    return results.status


def recipients(words: list[str]) -> list[str]:
    """The recipients before ``--``, where there are several. Each gets a message, and a line, of its own."""
    if "--" not in words or is_script():
        return []
    found = words[options_of_address(words) : words.index("--")]
    if len(found) < 2 or found[0].startswith("@") or any(word.startswith("-") for word in found):
        return []  # behind a handle every word is text
    return found


def names_address(words: list[str]) -> bool:
    """Whether the target is an address: the first word after its options, with a text behind it, and no ``@``.

    The scripts of sot-comm know handles only.
    """
    at = options_of_address(words)
    return len(words) > at + 1 and not words[at].startswith(("@", "-")) and not is_script()


def text_after(address: str, rest: list[str], max_bytes: int) -> str:
    """The text behind an address, as behind a handle. *Errors*: UsageError; those of :func:`_from_stdin`."""
    if name := _option_in(rest[0]):
        raise _usage(f"{name} goes before {address}", f"for a text that begins with {name}, put -- before it")
    if rest == ["--"]:
        raise _usage(f"there is no text for {address}")
    if rest[0] == "--":
        return " ".join(rest[1:])
    _note_options(rest, address)
    return " ".join(rest) if rest != ["-"] else _from_stdin(max_bytes)


def _parse(words: list[str]) -> tuple[str, str | None, str | None]:
    """Target (``@handle`` or ``--broadcast``), message ID, and text; None for standard input. *Errors*: UsageError.

    Option words count only before the target and the text.
    """
    broadcast, target, literal = False, "", False
    message_id: str | None = None
    rest = list(words)
    while rest and not literal:
        word = rest[0]
        if word == "--broadcast" and not target and not broadcast:
            broadcast = True
        elif word.startswith("@") and not target:
            if broadcast:
                raise _usage("give a target or --broadcast, not both; a text that begins with @ goes after --")
            target = word
        elif word == "--id" and not target:
            if len(rest) == 1 or rest[1].startswith(("@", "--")):
                raise _usage("--id needs an ID, then the target and the text")
            rest.pop(0)
            message_id = rest[0]
        elif word.startswith("--id=") and not target:
            message_id = word.removeprefix("--id=")
        elif word == "--":
            literal = True
        else:
            break
        rest.pop(0)
    if broadcast and message_id is not None:
        raise UsageError(
            "sotbus send: --id and --broadcast do not go together: an ID is one message's to one handle, and a "
            "broadcast is a copy for each; nothing was sent",
            hint="leave out --id, or send to each handle: sotbus send --id ID @handle TEXT",
        )
    if not target and not broadcast:
        if rest and not literal and rest[0].startswith("-") and rest[0] != "-":
            name = rest[0].partition("=")[0]
            raise _usage(f"send has no option {name}" + " for a handle" * (name in ADDRESS_OPTIONS))
        raise _no_target(rest)
    to = target or "--broadcast"
    if not rest:
        raise _usage(f"there is no text for {to}", f"sotbus send {to} TEXT; '-' reads the text from standard input")
    if not literal:
        _note_options(rest, to)
    return to, message_id, " ".join(rest) if literal or rest != ["-"] else None


def _usage(text: str, hint: str = "sotbus send --help") -> UsageError:
    """A usage error of send, which is exit 1 (facts 14)."""
    error = UsageError(f"{text}; nothing was sent", hint=hint)
    error.exit_status = EX_FAILED
    return error


def _note_options(text: list[str], to: str) -> None:
    if name := next(filter(None, map(_option_in, text)), ""):
        output.err(f"note: {name} is sent as text; options go before {output.shown(to)}")


def _option_in(word: str) -> str:
    """The option of this command that a word names, or ``""``."""
    name = word.partition("=")[0]
    return name if name in (*ADDRESS_OPTIONS, "--broadcast", "--config", "--help", "-h") else ""


def _no_target(rest: list[str]) -> UsageError:
    """The error for a text without a target; its hint has the target where the first word is a handle without ``@``."""
    if not rest or not rest[0] or rest[0].startswith(("-", "@")):
        hint = "sotbus send @handle TEXT, or sotbus send --broadcast TEXT"
    else:
        first = f"for the session @{rest[0]} write @{rest[0]}; " if is_handle(rest[0]) else ""
        hint = f"{first}'sotbus list' shows the handles, 'sotbus recipients' the addresses"
    error = UsageError("no target; use @name or --broadcast", hint=hint)
    error.exit_status = EX_FAILED
    return error


def _send(target: str, message_id: str | None, text: str | None, box: Box | None, results: Results) -> None:
    """Verify the sender, file, report the results, and only then touch.

    *Errors*: SotbusError, OSError, KeyboardInterrupt: for the recipients that have no result yet.
    """
    client = open_client(box)
    if text is None:
        text = (_piped_or_dash if is_script() else _from_stdin)(client.settings.max_text_bytes)
    message.check_text(text, client.settings.max_text_bytes)
    client.ensure()
    is_broadcast = target == "--broadcast"
    try:
        outbox = Outbox(client)
    except SotbusError as error:
        if is_broadcast and isinstance(error.__cause__, RegistryUnreadable):
            raise RegistryUnreadable(f"the registry could not be read; {NOTHING_SENT}", hint=error.hint) from error
        raise
    if is_broadcast:
        _broadcast(outbox, text, results)
    else:
        _directed(outbox, target[1:], text, message_id, results)
    touch(client, outbox.sender.handle, outbox.agents)


def _directed(outbox: Outbox, to: str, text: str, message_id: str | None, results: Results) -> None:
    results.hand_over()
    try:
        here = outbox.send(to, text, message_id=message_id)
    except SotbusError as error:
        if error.code == NotHere.code and not error.hint:
            error.hint = _close_to(to, outbox)
        results.report_failed(error)
    else:
        results.report_filed(here)


def _close_to(to: str, outbox: Outbox) -> str:
    """The hint for an unknown handle."""
    from difflib import get_close_matches

    close = get_close_matches(to, outbox.agents, n=3)
    if not close:
        return "'sotbus list' shows the handles"
    return f"close to it: {', '.join(f'@{name}' for name in close)}; 'sotbus list' shows every handle"


def _broadcast(outbox: Outbox, text: str, results: Results) -> None:
    """Send a copy to each live handle. The others are named, and are no failure."""
    others = outbox.others()
    recipients = list(filter(outbox.expects, others))
    live = set(recipients)
    idle = [to for to in others if to not in live]
    results.among(recipients)
    for to in recipients:
        results.hand_over()
        try:
            here = outbox.send(to, text, broadcast=True)
        except (SotbusError, OSError) as error:
            results.report_failed(error)
        else:
            results.report_filed(here)
    if idle:
        more = f" and {len(idle) - NAMED_AT_MOST} more" if len(idle) > NAMED_AT_MOST else ""
        named = ", ".join(f"@{handle}" for handle in idle[:NAMED_AT_MOST])
        output.err(output.shown(f"note: not live, so left out: {named}{more}"))
        output.err("hint: 'sotbus prune --rows' removes the rows that were not seen for a week")
    of_all = f"{results.filed}" if results.filed == len(recipients) else f"{results.filed} of {len(recipients)}"
    output.answer(f"Broadcast to {of_all} agent(s).")


def _piped_or_dash(max_bytes: int) -> str:
    """The scripts of sot-comm send ``-`` as text, so it means standard input only if something is piped in."""
    return "-" if sys.stdin is None or os.isatty(0) else _from_stdin(max_bytes) or "-"


def _from_stdin(max_bytes: int) -> str:
    """Standard input, byte for byte.

    *Errors*: BadRequest for bytes that are not UTF-8; TooLarge, before more than the bound is kept in memory.
    """
    parts: list[bytes] = []
    size = 0
    while part := _read_stdin():
        size += len(part)
        if size <= max_bytes:
            parts.append(part)
        elif size > COUNT_AT_MOST:
            raise message.too_large(COUNT_AT_MOST, max_bytes, at_least=True)
    if size > max_bytes:
        raise message.too_large(size, max_bytes)
    try:
        return b"".join(parts).decode("utf-8")
    except UnicodeDecodeError as error:
        raise BadRequest(f"standard input is not UTF-8 at byte {error.start + 1}; nothing was sent") from error


def _read_stdin() -> bytes:
    watchdog.pause()
    try:
        return os.read(0, READ_BYTES)
    except OSError as error:
        raise BadRequest(f"standard input cannot be read ({error.strerror}); nothing was sent") from error
    finally:
        watchdog.progress()
