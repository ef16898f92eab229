"""``sotbus doctor``: a report on whether sotbus works on this box, with a remedy for each fault."""

from __future__ import annotations

import json
import os
import sys
from argparse import Namespace
from collections.abc import Generator, Sequence
from contextlib import closing, suppress

from sotbus.admin.doctor import checkup, signals
from sotbus.admin.doctor.check import Check, CheckStatus
from sotbus.admin.doctor.checks.box import loadable
from sotbus.admin.doctor.place import Place
from sotbus.admin.doctor.prove import peer, probe, round_trip
from sotbus.cli import arguments, layout, output, sandbox
from sotbus.cli.context import this_box
from sotbus.cli.parser import Parser
from sotbus.cli.watchdog import watchdog
from sotbus.config import loader as configuration
from sotbus.errors import EX_FAILED, ConfigError, FolderError, SotbusError, UsageError
from sotbus.folder.settings import Topology
from sotbus.machine.box import Box
from sotbus.machine.text import counted
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.defaults import DefaultFolder
from sotbus.plugin.faults import PluginFaults

LEAST_ROOM = 20
"""Minimum number of terminal columns that must remain beside the check names for the checks' texts to be wrapped."""

BRIEF = ("node",)
"""The checks that a terminal shows even if they pass."""

COLOURS = {
    CheckStatus.OK: output.GREEN,
    CheckStatus.WARNING: output.YELLOW,
    CheckStatus.SKIPPED: output.DIM,
    CheckStatus.FAULT: output.RED,
}


def declare_doctor(parser: Parser) -> None:
    parser.describe(
        "Check this box's installation, and print a remedy for each fault. The checks change nothing and do not wait "
        "for locks. --probe also tests file locking with real processes, on temporary files. --peer tests locking "
        "between two boxes that share the comm folder; run it on both at the same time. --all asks each of your "
        "linked boxes whether it can file mail and reply.",
        "  sotbus doctor\n"
        "  sotbus doctor --all              one line for each of your boxes\n"
        "  sotbus doctor --probe\n"
        "  sotbus doctor --probe --peer     run on both boxes within a minute\n"
        "  sotbus doctor --json | jq '.[] | select(.status == \"fault\")'\n\n"
        "exit status: 0 no faults, 1 at least one fault",
    )
    parser.flag("--all", "check all your linked boxes instead, through this box's node")
    parser.flag("--json", "print one JSON array of {name, status, text, remedy}, or with --all of the boxes")
    parser.flag("--verbose", "at a terminal, also list the checks that passed; a pipe always gets all")
    parser.flag("--probe", "test file locking with real processes, and mail through the node; takes about 3 s")
    parser.flag("--peer", "test file locking against another box; implies --probe")
    parser.add(
        "--wait", "how long --peer waits for the other box (default: 1m)", type=arguments.seconds, metavar="DURATION"
    )


def run_doctor(given: Namespace) -> int:
    sandbox.refuse_diagnosis()
    if given.wait is not None and not given.peer:
        raise UsageError("sotbus doctor: --wait requires --peer")
    if given.all and (given.probe or given.peer):
        raise UsageError("sotbus doctor: --all cannot be combined with --probe or --peer, which test only this box")
    place = place_here()
    watchdog.stop()  # checks and probes have their own time limits, and waiting for the other box takes long
    if given.all:
        from sotbus.cli.doctor_all import report_all

        return report_all(place, as_json=given.json)
    checks = list(checkup.run(place, checkup.checks_for(place)))
    verdict = ""
    with signals.raised():
        if given.probe or given.peer:
            checks.append(round_trip.run(place))
            checks += _run_probes(probe.run(place))
        if given.peer:
            wait_s = peer.WAIT_S if given.wait is None else given.wait
            _report(
                f"waiting up to {wait_s:g}s for the other box; run 'sotbus doctor --probe --peer' there now, on "
                "the same comm folder"
            )
            proved = _run_probes(peer.run(place, checks, wait_s))
            verdict = peer.verdict(proved)
            checks += proved
    if given.json:
        rows = [{key: getattr(check, key) for key in ("name", "status", "text", "remedy")} for check in checks]
        output.out(json.dumps(rows, ensure_ascii=True))
        if verdict:
            output.err(output.shown(verdict))
    else:
        _print(place, checks, is_brief=os.isatty(1) and not (given.verbose or given.probe or given.peer))
        if verdict:
            output.out(output.colour(output.shown(verdict), output.BOLD))
    return EX_FAILED if any(check.status == CheckStatus.FAULT for check in checks) else 0


def _run_probes(proofs: Generator[Check]) -> list[Check]:
    """Run the active tests of ``doctor --probe`` or ``--peer``, and return their results.

    Progress is shown if standard error is a terminal.
    """
    made = []
    try:
        with closing(proofs):
            _progress("probing ...")
            for check in proofs:
                made.append(check)
                if check.name == peer.FOUND and check.status == CheckStatus.OK:
                    _report(f"found {check.text}; the test takes about 15 s")
                _progress(f"probing: {check.name} done ...")
    finally:
        _progress("")
    return made


def _report(text: str) -> None:
    _progress("")
    output.err(f"sotbus doctor: {output.shown(text)}")


def _progress(text: str) -> None:
    """Overwrite the progress line on standard error, if that is a terminal."""
    if sys.stderr is not None and sys.stderr.isatty():
        with suppress(OSError, ValueError):
            sys.stderr.write(f"\r\x1b[K{text}")
            sys.stderr.flush()


def place_here(box: Box | None = None) -> Place:
    """Describe the installation that ``doctor`` examines, using the environment and the config.

    An invalid config or comm folder raises no error. The problem is stored in the result, for the checks to report.

    :param box: this machine; detected by default.
    """
    environ = os.environ
    here = box or this_box()
    config, path, problem = configuration.Config(), None, None
    try:
        path = configuration.find(environ, here.declared_host)
        config = configuration.load_own(environ, here.declared_host)
    except ConfigError as error:
        problem = error
    if here.machine_id is None:
        here.machine_id = config.machine_id
    here.declare_shared(config.shared_locks)
    faults = PluginFaults()
    try:
        catalog = Catalog.of(config, environ, here.declared_host, faults)
        here.lock_managers = catalog.lock_managers(at_once=True)
    except (SotbusError, ImportError):
        here.lock_managers = ()  # use the default rules; the plugins check reports the error
    folder, why = None, ""
    if problem is not None and not environ.get("SOT_COMM_HOME"):
        why = "cannot locate the comm folder, because the config is invalid (see config)"
    else:
        try:
            folder = DefaultFolder.of(environ, config.comm_home, config.trust_owner)
        except FolderError as error:
            why = str(error).removeprefix("FAILED: ")
    topology = Topology.of(environ, config.hub, config.own_folder)
    return Place(
        folder,
        here,
        config_path=path,
        config_problem=problem,
        folder_problem=why,
        plugin_names=config.plugins,
        plugins=lambda: loadable(config, faults),
        faults=faults,
        topology=topology.at(folder.root, here) if folder else topology,
    )


def _print(place: Place, checks: Sequence[Check], *, is_brief: bool) -> None:
    """Print the checks that passed, then warnings and faults with their remedies, then a summary line.

    :param is_brief: leave out the checks that passed or were skipped, except for the node's.
    """
    where = place.named_folder.root if place.named_folder is not None else "no comm folder"
    output.out(output.colour(output.shown(f"{where} on {place.box.declared_host}"), output.BOLD))
    listed = [
        check
        for check in checks
        if not is_brief or _level(check) in (CheckStatus.WARNING, CheckStatus.FAULT) or check.name in BRIEF
    ]
    width = max((len(check.name) for check in listed), default=0)
    indent = len(CheckStatus.SKIPPED) + width + 6
    listed.sort(key=lambda check: (_level(check) == CheckStatus.FAULT, _level(check) == CheckStatus.WARNING))
    for check in listed:
        status = output.colour(_level(check).ljust(len(CheckStatus.SKIPPED)), COLOURS[_level(check)])
        output.out(f"  {status}  {check.name:<{width}}  {_wrap_indented(output.shown(check.text), indent)}")
        if check.remedy:
            output.out(f"{'':<{indent}}-> {_wrap_indented(output.shown(check.remedy), indent + 3)}")
    faults = sum(check.status == CheckStatus.FAULT for check in checks)
    skipped = sum(check.status == CheckStatus.SKIPPED for check in checks)
    summary = counted(faults, "fault") if faults else "no faults"
    summary = output.colour(summary, output.RED if faults else output.GREEN)
    if warnings := sum(_level(check) == CheckStatus.WARNING for check in checks):
        summary += f" and {counted(warnings, 'warning')}"
    output.out(f"{summary} in {counted(len(checks) - skipped, 'check')}, {skipped} skipped")
    if is_brief:
        output.out("'sotbus doctor --verbose' lists every check.")


def _level(check: Check) -> CheckStatus:
    return CheckStatus.WARNING if check.status == CheckStatus.OK and check.remedy else check.status


def _wrap_indented(text: str, indent: int) -> str:
    """Wrap text to fit the terminal to the right of column ``indent``."""
    room = output.terminal_width(1) - indent
    return layout.wrapped(text, room).replace("\n", "\n" + " " * indent) if room >= LEAST_ROOM else text
