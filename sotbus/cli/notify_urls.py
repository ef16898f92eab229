"""``sotbus notify --add`` and ``--remove``. A URL is a secret: it is in no argument, output or error."""

import getpass
import json
import os
import subprocess
import sys
from argparse import Namespace
from contextlib import suppress
from typing import Any

from sotbus.admin.link.own_boxes import OwnBoxes
from sotbus.admin.link.remote_command import SshRoute, ssh_line
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.notifier import NotifierSetup
from sotbus.cli import output
from sotbus.cli.bridge import own_node
from sotbus.cli.context import this_box
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.autostart import uses_host_node
from sotbus.errors import EX_FAILED, BadRequest, SotbusError
from sotbus.machine.text import counted, decode_text
from sotbus.wire.fields import Result

MAX_INPUT_BYTES = 16 << 10

UNCHANGED = "nothing was changed"


class UrlChange(Result):
    """The outcome on one box, and the output of ``--json``.

    ``urls`` counts those now in the file ``path``, and ``shared_with`` names the other nodes that read it.
    """

    changed: bool
    path: str
    urls: int
    shared_with: list[str]
    notes: list[str]
    problems: list[str]


def change_urls(given: Namespace) -> int:
    """Add or remove a URL here, and then on the user's other boxes if they agree."""
    node = NodeControl(box := this_box())
    if uses_host_node(node.client):
        raise BadRequest(f"this container uses its host's node; {UNCHANGED}", hint="run this command on the host")
    setup = NotifierSetup(node)
    stored = setup.stored()
    watchdog.stop()  # the user, the service and ssh may take long
    if given.add:
        setup.urls.check_installed()
        default = stored[0] if len(stored) == 1 and os.isatty(0) else ""
        choice = "or Enter for the stored one" if default else f"such as {setup.urls.example}"
        if not (url := _read_url(setup, f"Apprise URL, {choice} (hidden): ") or default):
            raise BadRequest(f"no URL was given; {UNCHANGED}", hint="type it at the prompt, or pipe it in")
        changed = setup.add(url)
    else:
        changed = setup.remove(url := _choose_url(setup, stored))
    here = UrlChange(
        changed=changed,
        path=setup.urls.path,
        urls=len(setup.stored()),
        shared_with=setup.shared_with,
        notes=setup.notes,
        problems=["; ".join(filter(None, (str(problem), problem.hint))) for problem in setup.problems],
    )
    _show(given, here)
    may_ask = os.isatty(0) and os.isatty(1) and not given.json
    others = _change_others(given, OwnBoxes(box, own_node(box)), url, here) if given.all_boxes or may_ask else {}
    if given.json:
        output.out(json.dumps({**here, "boxes": others}))
    return EX_FAILED if any(found.get("error") or found["problems"] for found in (here, *others.values())) else 0


def _read_url(setup: NotifierSetup, question: str) -> str:
    """Read one URL from a hidden prompt or from standard input. Return ``""`` if there is none."""
    try:
        if os.isatty(0):
            text = getpass.getpass(question)
        elif len(data := sys.stdin.buffer.read(MAX_INPUT_BYTES + 1) if sys.stdin else b"") > MAX_INPUT_BYTES:
            raise BadRequest(f"the input is too long for a URL; {UNCHANGED}")
        else:
            text = decode_text(data)
    except EOFError:
        return ""
    except UnicodeDecodeError as error:
        raise BadRequest(f"standard input: {error}; {UNCHANGED}") from None
    found = setup.urls.find(text)
    if len(found) > 1:
        raise BadRequest(f"expected one URL, but got {len(found)}; {UNCHANGED}", hint="run the command once for each")
    return found[0] if found else ""


def _choose_url(setup: NotifierSetup, stored: list[str]) -> str:
    """Return the URL to remove: the one that the user gives, or else the only one; ``""`` if none is stored."""
    if (len(stored) > 1 or not os.isatty(0)) and (url := _read_url(setup, "URL to remove (hidden): ")):
        return url
    if len(stored) > 1:
        hint = "give the one to remove at the prompt or on standard input"
        raise BadRequest(f"{setup.urls.path} has {len(stored)} URLs; {UNCHANGED}", hint=hint)
    return stored[0] if stored else ""


def _show(given: Namespace, change: UrlChange, prefix: str = "") -> None:
    if given.json:
        return
    if given.add:
        lines = [f"Sent a test{', and stored the URL' if change.changed else '. The URL is already'} in {change.path}."]
    elif change.changed:
        left = f"{counted(change.urls, 'URL')} left" if change.urls else "it was the last, so the plugin is off"
        lines = [f"Removed the URL from {change.path}; {left}."]
    else:
        lines = [f"{'That URL is not' if change.urls else 'No URL is'} stored in {change.path}."]
    if change.shared_with:
        lines.append(f"This also applies to {', '.join(change.shared_with)}, with the same home folder.")
    for line in (*lines, *change.notes):
        output.answer(output.shown(prefix + line))
    for problem in change.problems:
        output.err(output.shown(f"FAILED: {prefix}{problem}"))


def _change_others(given: Namespace, boxes: OwnBoxes, url: str, here: UrlChange) -> dict[str, dict[str, Any]]:
    """Offer the same change on the user's other boxes. Return each one's outcome or error."""
    done = set(here.shared_with)
    names = [name for name in boxes.names() if name not in done]
    what = "Do the same" if url else "Remove the URL"
    question = f"{what} on {output.shown(', '.join(names))}, over ssh? [y/N] "
    if not (names and (given.all_boxes or output.prompt(question, "notify") in ("y", "yes"))):
        return {}
    outcomes: dict[str, dict[str, Any]] = {}
    failures: dict[str, SotbusError] = {}
    for name in names:
        if name in done:
            continue
        try:
            outcomes[name] = change = _change_over_ssh(boxes.route(name), "--add" if given.add else "--remove", url)
        except SotbusError as error:
            failures[name] = error
        else:
            _show(given, change, f"{name}: ")
            done.update(change.shared_with)
    for name, failure in failures.items():
        if name not in done:  # a later box may share its home
            outcomes[name] = output.error_fields(failure)
            output.report(failure, f"FAILED: {output.shown(name)}: ")
    return outcomes


def _change_over_ssh(route: SshRoute, option: str, url: str) -> UrlChange:
    """Run this command on another box, with the URL on standard input. *Errors*: SotbusError."""
    line = ssh_line(route, ["notify", option, "--json"])
    try:  # ssh asks for passwords on the terminal itself
        ended = subprocess.run(line, input=f"{url}\n".encode(), capture_output=True, check=False)
    except OSError as error:
        raise SotbusError(f"cannot run ssh: {error.strerror}", hint="install an OpenSSH client") from error
    for text in reversed(ended.stdout.splitlines()):  # a login script may print too
        with suppress(ValueError, TypeError, KeyError):
            answer = json.loads(text[text.index(b'{"') :])
            if "error" in answer:
                raise SotbusError(str(answer["detail"]), hint=str(answer.get("hint", "")))
            return UrlChange.read(answer)
    errors = ended.stderr.decode(errors="replace")
    last = (errors.replace(url, "URL") if url else errors).strip().rpartition("\n")[2].removeprefix("hint: ")
    hint = f"to try again, run 'sotbus on {route.name} notify {option}'"
    raise SotbusError(last or f"ssh exited with status {ended.returncode}", hint=hint)
