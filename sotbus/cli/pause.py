"""``sotbus pause`` and ``sotbus resume``."""

from __future__ import annotations

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.comm.session.autostart import make_node_client
from sotbus.errors import UsageError
from sotbus.wire.operations import PauseRequest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace


def run_pause(given: Namespace) -> int:
    return _change("pause", given)


def run_resume(given: Namespace) -> int:
    return _change("resume", given)


def _change(action: str, given: Namespace) -> int:
    if bool(given.name) == given.all:
        raise UsageError(f"{action}: give either a session's name or --all", hint="run 'sotbus recipients' for names")
    names = make_node_client(open_client()).call(PauseRequest(action, given.name or "", given.all)).sessions
    for name in names:
        output.out(f"{action}d {name}")
    if not names:
        output.err("sotbus: no agent is running on this box")
    return 0
