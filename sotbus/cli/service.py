"""``sotbus service``: list, register, run or release named services (docs/addressing.md)."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.mail import SERVICE_VARIABLE, read_claim
from sotbus.client.session.record import OwnRecordEditor
from sotbus.client.state_folder import find_state_folder
from sotbus.errors import EX_FAILED, SotbusError, UsageError
from sotbus.machine.processes import start_ticks
from sotbus.wire.actions import ServiceAction
from sotbus.wire.listing import service_state
from sotbus.wire.operations import ServiceRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Mapping

    from sotbus.cli.parser import Parser


def declare_service(parser: Parser) -> None:
    parser.describe(
        "List this node's services, or register one. A service is a name that can receive mail. The name and its "
        "mailbox are kept until the service is released. A Python program that calls 'serve' is a service without "
        "registering.",
        "  sotbus service                               list services, and whether each is up\n"
        "  sotbus service run guard -- ./guard.py       hold the name while the command runs\n"
        "  sotbus service register guard                hold the name while this session runs\n"
        "  sotbus service register guard --token        print a token for HTTP access\n"
        "  sotbus service release guard\n\n"
        "exit status: 0 success, 1 refused or node not running; 'run' exits with the command's status",
    )
    parser.add("action", "the action (default: list the services)", nargs="?", choices=("run", "register", "release"))
    parser.add("name", "the service name: 1 to 32 characters from A-Za-z0-9_-", nargs="?")
    parser.add("command", "with 'run': the program and its arguments, after --", nargs="*")
    parser.flag(
        "--token", "with 'register': print a new token for HTTP access; anyone who has it can act as the service"
    )


def run_service(given: Namespace) -> int:
    import shlex

    if given.action is not None and given.name is None:
        raise UsageError(
            f"sotbus service {given.action}: missing service name", hint=f"run 'sotbus service {given.action} NAME'"
        )
    if (given.action == "run") != bool(given.command):
        raise UsageError(
            "sotbus service: a command is required with 'run', and not allowed otherwise",
            hint="run 'sotbus service --help' for usage",
        )
    if given.token and given.action != "register":
        raise UsageError(
            "sotbus service: --token is only valid with 'register'", hint="run 'sotbus service register NAME --token'"
        )
    client = open_client()
    node = make_node_client(client)
    if given.token:
        answer = node.call(ServiceRequest(ServiceAction.REGISTER, given.name, token=True))
        output.out(f"{answer.address}\n{answer.token}")
        return 0
    if given.action is None:
        for service in node.call(ServiceRequest(ServiceAction.LIST)).services:
            pause = ", paused" if service.paused else ""
            output.out(f"{service.name:<32}  {service_state(is_up=service.up)}{pause}")
        return 0
    if given.action == "release":
        node.call(ServiceRequest(ServiceAction.RELEASE, given.name))
        with OwnRecordEditor(client) as record:
            record.services.pop(given.name.lower(), None)
        output.out(f"released {given.name}")
        return 0
    client.session.check_named()
    pid, start = client.session.running_in.pid, client.session.running_in.start
    if given.action == "run":  # the command has the pid of this process
        pid, start = os.getpid(), int(start_ticks(os.getpid(), client.box.proc) or 0)
    elif not pid:
        raise SotbusError(
            "cannot tie the service to a process: the parent of this command has exited or is not visible",
            hint=f"start the service with 'sotbus service run {shlex.quote(given.name)} -- COMMAND'",
        )
    answer = node.call(ServiceRequest(ServiceAction.REGISTER, given.name, pid, start))
    if given.action == "run":
        from sotbus.machine.installation import without_launcher

        return _exec(given.command, {**without_launcher(os.environ), SERVICE_VARIABLE: given.name})
    with OwnRecordEditor(client) as record:
        record.services[given.name.lower()] = read_claim(find_state_folder(client)[0], given.name) or ""
    output.out(answer.address)
    return 0


def _exec(command: list[str], environ: Mapping[str, str]) -> int:
    """Replace this process with a command.

    This returns only if the command cannot be run. The result is then the exit status.
    """
    import shlex

    watchdog.stop()
    output.flush()
    try:
        os.execvpe(command[0], command, environ)
    except OSError as error:
        output.err(f"sotbus service: cannot run {shlex.join(command)}: {error.strerror}")
        return EX_FAILED
