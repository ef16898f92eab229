"""``sotbus spawn`` and ``sotbus despawn``."""

from __future__ import annotations

import os
import shutil
from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import open_caller, open_client
from sotbus.cli.message_text import AmbiguousText
from sotbus.cli.parser import Parser
from sotbus.cli.watchdog import watchdog
from sotbus.client.session import register
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.client import Client
from sotbus.client.session.job_identity import without_identity
from sotbus.client.session.resume import Resumable
from sotbus.client.session.session import find_project
from sotbus.client.session.spawn import Spawn, Spawned
from sotbus.errors import EX_USAGE, SotbusError, UsageError
from sotbus.machine import terminals
from sotbus.machine.installation import without_launcher
from sotbus.plugin.defaults import harnesses
from sotbus.wire.operations import StatusRequest

START_S = 1.0
"""Time in seconds for which a spawned program must keep running for its start to count as successful."""

AGENT_START_S = 10.0
"""Time in seconds for which a spawned coding agent is watched for an early exit, unless it joins sooner.

It is longer than ``START_S`` because agents load slowly.
"""

OUTPUT_LINES = 40
"""How many lines of a failed program's output are shown."""


def declare_spawn(parser: Parser) -> None:
    parser.usage = (
        "%(prog)s [--name NAME] [--task TEXT] folder -- command ...\n"
        "       %(prog)s --resume NAME [--name NAME] [--task TEXT] [-- ARGUMENT ...]"
    )
    parser.describe(
        "Start a session in a project folder, in a new tmux window, in the configured terminal program, or else in a "
        "detached tmux session. Its handle is reserved first, so it can receive mail before it has joined.\n\n"
        "--resume brings back a closed or killed agent with its folder, conversation and handle, and tells it to go "
        "on. The options that restricted it are repeated, and no others; arguments after -- are passed to the agent.",
        "  sotbus spawn ~/src/api -- claude\n"
        "  sotbus spawn ~/src/api --name reviewer --task 'review the last commit' -- claude\n"
        "  sotbus spawn --resume reviewer\n"
        "  sotbus spawn --resume reviewer -- --allowedTools 'Bash(make *)'\n\n"
        "exit status: 0 started, 1 not started, 2 usage error, 3 the handle is held, or the conversation is running",
    )
    parser.add("folder", "the session's working directory", "directory")
    parser.add("--name", "the session's handle (default: derived from the project)")
    parser.add("--task", "send this text as its first message", metavar="TEXT")
    parser.add("--resume", "resume the agent with this handle, label or ID", "handle", metavar="NAME")
    parser.add("command", "the program and its arguments, after --", nargs="+")
    parser.read = _read_spawn


def _read_spawn(parser: Parser, words: list[str]) -> Namespace:
    """Parse the words of ``spawn``, which has no folder and no program after ``--resume``."""
    options, rest = parser.split_options(words)
    if "--resume" in map(parser.option, options) and rest[:1] in ([], ["--"]):
        given = parser.parse([*options, "--", "folder", "command"])
        given.folder, given.command = None, rest[1:]
        return given
    if "--resume" in map(parser.option, options) or (given := parser.parse_intermixed(words)).resume is not None:
        parser.error("--resume takes no folder and no program; put the agent's arguments after --")
    after = words[words.index("--") + 1 :] if "--" in words else given.command
    if len(given.command) > len(after):
        hint = "give one folder before --, and quote a task: --task 'TEXT'"
        raise AmbiguousText(f"sotbus spawn: unexpected argument {given.command[0]!r}", EX_USAGE, hint)
    return given


def run_spawn(given: Namespace) -> int:
    if given.resume is not None:
        return _resume(given)
    folder = os.path.abspath(given.folder)
    if not os.path.isdir(folder):
        raise UsageError(f"sotbus spawn: no such folder: {given.folder}")
    handle = _spawn(open_caller(), folder, given.command, given.name, given.task)
    output.answer(f"Started @{handle} in {output.shown(folder)}.")
    return 0


def _resume(given: Namespace) -> int:
    client = open_caller()
    found = Resumable(client, given.resume, given.command)
    texts = ([] if found.prompt in found.command else [found.prompt]) + ([] if given.task is None else [given.task])
    name = given.name if given.name is not None else found.handle or None
    task, is_exact = "\n\n".join(texts) if texts else None, given.name is not None
    _note_restrictions(client, found)
    handle = _spawn(client, found.folder, found.command, name, task, found, is_exact=is_exact)
    if name not in (None, handle):
        client.notify(f"note: another session now holds @{name}, and gets the mail for that handle")
    output.answer(f"Resumed @{handle} ({output.shown(found.id)}) in {output.shown(found.folder)}.")
    return 0


def _note_restrictions(client: Client, found: Resumable) -> None:
    if names := found.restrictions.names:
        client.notify(f"note: it keeps its {output.shown(', '.join(names))}")
    if not found.has_known_restrictions:
        client.notify(
            "warning: the options of its last start were not recorded. If any of them denied a tool, stop it and run "
            f"'sotbus spawn --resume {output.shown(found.id)} -- OPTIONS'"
        )
    if (kind := harnesses.named(found.harness)) and kind.harness.resume_note:
        client.notify(f"note: {kind.harness.resume_note}")


def _spawn(
    client: Client,
    folder: str,
    command: list[str],
    name: str | None,
    task: str | None,
    resumed: Resumable | None = None,
    *,
    is_exact: bool = True,
) -> str:
    """Reserve a handle, file the task and start the program. Return the handle.

    :param resumed: the conversation that the program resumes.
    :param is_exact: see :meth:`Spawn.announce`.
    """
    has_tmux = client.environ.get("TMUX") or shutil.which("tmux", path=client.environ.get("PATH"))
    if not has_tmux and client.settings.terminal is None:
        raise SotbusError(
            "FAILED: no terminal is available for the new session, and tmux is not on PATH; nothing was started",
            hint="install tmux, or set [spawn] terminal in the config",
        )
    # The caller has not chosen a resumed session's folder, so a relative item of PATH must not point into it.
    program = terminals.find_program(command[0], os.getcwd() if resumed else folder, client.environ)
    spawn = Spawn(client, find_project(folder))
    try:
        spawn.announce(name, resumed.id if resumed else "", is_exact=is_exact)
        if task is not None:
            spawn.give_task(task)
        variables = resumed.restrictions.variables if resumed else {}
        _start(client, spawn, program, command, folder, variables, has_task=task is not None or bool(resumed))
    except BaseException:
        spawn.undo()
        raise
    return spawn.handle


def _start(
    client: Client,
    spawn: Spawn,
    program: str,
    command: list[str],
    folder: str,
    variables: dict[str, str],
    *,
    has_task: bool,
) -> None:
    """Start the program of a spawned session in a new tmux window, terminal program or detached tmux session.

    :param variables: further environment variables for the program.

    *Errors*: SotbusError, OSError. After an error, the program is not running.
    """
    agent = harnesses.named(harnesses.recognise_harness(command[:1]))
    if agent:
        command = list(agent.harness.spawn_command(command, has_task=has_task, has_node=_has_node(client)))
    environ = without_launcher(without_identity(harnesses, client.environ)) | {
        "SOT_COMM_SELF_FILE": spawn.self_file,
        "PWD": folder,
    }
    terminal: terminals.NewTerminal
    if environ.get("TMUX"):
        terminal = terminals.TmuxWindow(spawn.handle)
    elif client.settings.terminal is not None:
        terminal = terminals.TerminalProgram(client.settings.terminal, folder, environ)
    else:
        terminal = terminals.TmuxSession(spawn.handle, folder, without_identity(harnesses, client.environ))
    with terminal:
        try:
            terminal.open()
            spawn.record(terminal.pid, terminal.start)
            spawn.describe_program(terminal.pid, terminal.start, agent.name if agent else "", terminal.tmux)
            terminal.run(program, command, folder, environ | variables)
            if agent:
                terminals.wait_until(lambda: terminal.has_exited() or spawn.has_joined(), AGENT_START_S - START_S)
            if terminals.wait_until(terminal.has_exited, START_S):
                _check_exit(terminal, spawn, command[0])
            elif agent and not spawn.has_joined():
                client.notify(
                    f"note: @{spawn.handle} has not joined yet; it may still be starting, or waiting for input. "
                    "If its hooks are not installed, run 'sotbus setup'"
                )
        except BaseException:
            terminals.end(terminal.pid, terminal.start)
            raise
        if isinstance(terminal, terminals.TmuxSession) and not terminal.has_exited():
            note = (
                f"note: to attach, run this on {client.box.declared_host}: {terminals.attach_command(*terminal.tmux)}"
            )
            output.err(output.shown(note), wrap=False)


def _check_exit(terminal: terminals.NewTerminal, spawn: Spawn, name: str) -> None:
    """Report a spawned program that exited right after its start: print its last output, and raise SotbusError.

    Do nothing if the program joined the bus and then exited successfully.
    """
    terminals.wait_until(lambda: terminal.status() is not None, terminals.REPORT_S)
    status = terminal.status()
    if not status and spawn.has_joined():
        return
    for line in terminal.output().splitlines()[-OUTPUT_LINES:]:
        output.err(f"  | {output.shown(line)}")
    raise SotbusError(
        f"FAILED: {name} exited immediately{f' with status {status}' if status else ''}; @{spawn.handle} was not "
        "started",
        hint="check that the command runs in that folder, then spawn it again",
    )


def _has_node(client: Client) -> bool:
    try:
        make_node_client(client).call(StatusRequest(), register.WAIT_S)
    except SotbusError:
        return False
    return True


def declare_despawn(parser: Parser) -> None:
    parser.describe(
        "Stop a session that was spawned on this machine, and release its handle. Its mailbox is kept.",
        "  sotbus despawn reviewer\n\nexit status: 0 stopped, 1 the session was not spawned on this machine",
    )
    parser.add("name", "the session's handle", "handle")


def run_despawn(given: Namespace) -> int:
    spawned = Spawned(open_client(), given.name.removeprefix("@"))
    spawned.note_closed()
    watchdog.pause()  # the program may take its time
    for pid, start in spawned.processes():
        terminals.end(pid, start)
    watchdog.progress()
    spawned.note_closed()  # it may have registered meanwhile
    spawned.check_stopped()
    spawned.forget()
    output.answer(f"Stopped @{spawned.handle}.")
    return 0
