"""``sotbus send ADDRESS`` and ``sotbus reply``: one result line (decisions, What an address send prints)."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from sotbus.cli import options, output
from sotbus.cli.main import open_client
from sotbus.comm.addresses import agent_client
from sotbus.comm.session.handles import is_handle
from sotbus.errors import BadRequest, NeedsNode, NotHere, Refused, SotbusError
from sotbus.wire.agent_operations import RESOLVE, SEND
from sotbus.wire.message import check_text

if TYPE_CHECKING:
    from argparse import ArgumentParser, Namespace
    from collections.abc import Callable, Mapping

    from sotbus.comm.client import Client
    from sotbus.machine.box import Box

    TextOf = Callable[[int], str]
    """Returns the text, of so many bytes at most."""


TO_NOBODY = ", so nothing was sent to anybody"
QUOTED = "before -- there are recipients only; a text that has -- in it goes into quotes"


def add_options(made: ArgumentParser) -> None:
    """The options of everything that is sent to an address. They go before it."""
    made.add_argument("--id", help="file it once, however often it is sent under this ID")
    made.add_argument("--key", help="the same, under a key of your own for this address")
    made.add_argument("--as", dest="child", metavar="CHILD", help="it comes from this subagent of yours")
    made.add_argument(
        "--expires", type=options.whole_seconds, metavar="DURATION", help="it is old news after this time: 2h"
    )
    made.add_argument("--quiet", action="store_true", help="it wakes nobody, and holds no turn")
    made.add_argument("--json", action="store_true", help="print one JSON object")


def send_to_address(words: list[str], box: Box | None, text_of: TextOf) -> int:
    """Send; the exit status says whether it is on disk. :param words: the options and the address."""
    made = options.parser(
        "send", "Send a text to an address.", "  sotbus send guard 'the build is red'", usage_status=1
    )
    add_options(made)
    made.add_argument("address")
    given = options.parse(made, words)
    return report(given, box, text_of, {"to": given.address})


def send_to_several(given: list[str], recipients: list[str], box: Box | None, send_one: Callable[[str], int]) -> int:
    """Send a message to each recipient, if there is each of them; the highest exit status.

    A text that has ``--`` as a word of its own would else be taken for recipients, and the rest of it be sent.

    :param given: the options.
    """
    try:
        if any(word.partition("=")[0] == "--id" for word in given):
            raise BadRequest("an ID is one message's, so --id does not go with several recipients; nothing was sent")
        client = open_client(box)
        for to in recipients:
            if to.startswith("@") and to[1:] not in client.entries():
                raise NotHere(f"no such handle: {to}{TO_NOBODY}", hint=QUOTED)
            found = {} if to.startswith("@") else agent_client(client).ask(RESOLVE, {"to": to})["resolution"]
            if "error" in found:
                raise Refused(f"{found['detail']}{TO_NOBODY}", found["error"], hint=QUOTED)
    except (SotbusError, OSError) as error:
        return failed(" ".join(recipients), error, as_json="--json" in given)
    return max(map(send_one, recipients))


def report(given: Namespace, box: Box | None, text_of: TextOf, where: Mapping[str, str]) -> int:
    """Send a text, and print what came of it. :param where: ``to``, an address, or ``re``, a message's ID."""
    (named,) = where.values()
    try:
        client = open_client(box)
        try:
            sent = send(client, given, text_of, where)
        except NeedsNode as error:
            if is_handle(named) and named in client.entries():
                error.hint = f"{error.hint}; or write to the handle: sotbus send @{named} 'TEXT'"
            raise
    except (SotbusError, OSError) as error:
        return failed(named, error, as_json=given.json)
    if given.json:
        output.answer(json.dumps({key: value for key, value in sent.items() if key != "ok"}))
    else:
        waits = f": {sent['waits']}" if "waits" in sent else ""
        output.answer(f"{sent['outcome']} -> {sent['to']['address']}{waits}")
    return 0


def send(client: Client, given: Namespace, text_of: TextOf, where: Mapping[str, str]) -> Mapping[str, Any]:
    """Have the node send a text; what it says. *Errors*: SotbusError: nothing was sent, unless ``outcome_unknown``."""
    bound = client.settings.max_text_bytes
    text = text_of(bound)
    check_text(text, bound)
    named = {"id": given.id, "key": given.key, "child": given.child, "expires_s": given.expires}
    asked = {key: value for key, value in named.items() if value is not None}
    quiet = {"quiet": True} if given.quiet else {}
    return agent_client(client).ask(SEND, {"to": "", "text": text, **where, **asked, **quiet})


def failed(address: str, error: SotbusError | OSError, *, as_json: bool) -> int:
    """Print why nothing was sent; the exit status."""
    if not isinstance(error, SotbusError):
        error = SotbusError(f"{output.reason_of(error)}; nothing was sent")
    if not as_json:
        text = str(error).removeprefix("FAILED: ")
        output.answer(output.shown(f"FAILED -> {address}: {text}"))  # the one result line, as the others are
        if error.hint:
            output.err(f"hint: {output.shown(error.hint)}")
        return error.exit_status
    output.json_error(error)
    return error.exit_status
