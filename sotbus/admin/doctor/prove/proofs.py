"""The two-process probes. Both sides call the same function, exchange observations, and reach the same result."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from sotbus.admin.doctor.check import Check, NotProved, fault, ok
from sotbus.admin.doctor.checks.registry import SKEW_S
from sotbus.admin.doctor.prove.contender import FREE_S, Contender, counted_lines, line
from sotbus.admin.doctor.prove.pair import SIDES, Pair
from sotbus.folder.folder import touch_folder, write_synced
from sotbus.package import FOLDER
from sotbus.plugin.defaults import file_systems, shared_files

CONTEND_S = 1.0
"""How long the two test processes compete for the inbox lock in one round."""

ROUNDS = 3
"""Maximum number of rounds that a probe runs to get enough contention (``MIN_MEETINGS``) for a conclusive result."""

MIN_MEETINGS = 10
"""Minimum number of times that the two test processes must contend for a probe to be conclusive.

A probe counts either the waits for the lock, or the changes of writer between consecutive inbox lines.
"""

SEEN_LINES = 5
"""Number of lines that each test process appends to check that the other process sees them immediately."""

LINES = 50
"""Number of lines that each test process appends in one round of concurrent appends."""

APPEND_S = 8.0
"""Time limit of a round of appends. On a slow mount the round has fewer lines."""

RENAMES = 20
"""Number of renames, and of new files, in the rename probe. The two test processes take turns."""

STALE_TRIES = 3
"""Number of attempts to open a file that fails with ESTALE, as for the registry (sot-comm v1, registry.json)."""

DEATH_S = 2.0
"""How long to wait for a killed process to exit. It takes longer only on a hung mount."""

AGAIN = "try again when the box is less busy"
MODES = {True: "writing", False: "reading"}


@contextmanager
def process(pair: Pair, work: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start :mod:`sotbus.admin.doctor.prove.worker` with the task ``work``, and kill it when the block ends."""
    package = os.path.dirname(FOLDER)
    path = os.pathsep.join(filter(None, [package, os.environ.get("PYTHONPATH")]))
    place = pair.place
    facts = work, pair.root, place.folder.root, place.box.machine_id, place.box.mountinfo_path, place.plugin_names
    config = (None, "") if place.config_problem else (place.config.path, place.box.declared_host)
    child = subprocess.Popen(
        [
            sys.executable,
            "-P",
            "-m",
            "sotbus.admin.doctor.prove.worker",
            json.dumps([*facts, place.box.shared_locks, config]),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=os.environ | {"PYTHONPATH": path},
    )
    assert child.stdin is not None
    assert child.stdout is not None
    with child.stdin, child.stdout:
        try:
            yield child
        finally:
            child.kill()
            with suppress(subprocess.TimeoutExpired):
                child.wait(DEATH_S)


def exclusion(pair: Pair) -> Check:
    """Check that while one test process holds the inbox lock exclusively, the other cannot take it.

    This is tested first in turns, and then with both processes competing for the lock.
    """
    mail = pair.contender()
    wrong = _find_lock_violations(pair, mail, held=True)
    for _ in range(ROUNDS):
        pair.meet()
        both = pair.meet(**mail.contend(CONTEND_S))
        holds, waited, overlaps = (sum(side[name] for side in both) for name in ("holds", "waited", "overlaps"))
        if overlaps or waited >= MIN_MEETINGS:
            break
    if overlaps:
        wrong.append(f"{overlaps} of {holds} holds overlapped")
    if wrong:
        return fault(f"the lock is not exclusive: {', '.join(wrong)}", pair.remedy)
    if waited < MIN_MEETINGS:
        raise NotProved(f"inconclusive: too little contention for the lock ({holds} holds, {waited} contended)", AGAIN)
    return ok(
        f"the lock is exclusive and is available after release; {holds} holds, {waited} contended, none overlapped"
    )


def readers(pair: Pair) -> Check:
    """Check that a shared inbox lock admits another reader and blocks a writer."""
    if wrong := _find_lock_violations(pair, pair.contender(), held=False):
        return fault(f"shared locks do not work: {', '.join(wrong)}", pair.remedy)
    return ok("readers share the lock and block writers")


def _find_lock_violations(pair: Pair, mail: Contender, *, held: bool) -> list[str]:
    """Let each test process in turn hold the inbox lock while the other requests it.

    Return a description of each request that was wrongly granted or refused.

    :param held: true to hold the lock exclusively, false to hold it shared.
    """
    wrong = []
    for holder in SIDES:
        names = pair.labels[1 - holder], pair.labels[holder]
        for exclusive in (True, False):
            beside, after = pair.ask(mail, holder, partial(mail.lock, held), exclusive)
            if beside == (held or exclusive):
                got = "got" if beside else "did not get"
                wrong.append(f"{names[0]} {got} it for {MODES[exclusive]} while {names[1]} held it for {MODES[held]}")
            if not after:
                wrong.append(f"{names[0]} did not get it within {FREE_S:g}s after {names[1]} released it")
    return wrong


def append(pair: Pair) -> Check:
    """Check that the other test process sees an appended line at once, and that concurrent appends stay intact."""
    mail = pair.contender()
    late = written = 0
    expected = b""
    for number in range(SEEN_LINES):
        for writer in SIDES:
            expected += line(writer, number)
            if pair.role == writer:
                mail.inbox.append(line(writer, number), FREE_S)
            pair.meet()
            late += pair.role != writer and _read_inbox(mail) != expected
    for _ in range(ROUNDS):
        pair.meet()
        written += mail.append(pair.role, range(written, written + LINES), APPEND_S)
        numbers = [side["written"] for side in pair.meet(written=written)]
        found = counted_lines(_read_inbox(mail)[len(expected) :], numbers)
        both = pair.meet(late=late, **found, **mail.counts)
        wrong, turns = _describe_damage(both), min(side["turns"] for side in both)
        if wrong or turns >= MIN_MEETINGS:
            break
    lines = f"{sum(numbers)} lines"
    if wrong:
        return fault(f"of {lines} appended under the lock, {wrong}", pair.remedy)
    if any(side["late"] for side in both):
        seen = ", ".join(f"{label} {side['late']}" for label, side in zip(pair.labels, both, strict=True))
        return fault(
            f"appended lines were not visible immediately; delayed, out of {SEEN_LINES}: {seen}", _stale_remedy(pair)
        )
    if turns < MIN_MEETINGS:
        raise NotProved(f"inconclusive: too few concurrent appends ({lines}, {turns} writer changes)", AGAIN)
    return ok(f"appends are visible immediately; {lines}, {turns} writer changes, none lost, torn or duplicated")


def _stale_remedy(pair: Pair) -> str:
    return file_systems.of_type(pair.parties[0].fstype if pair.parties else "").stale_remedy


def _read_inbox(mail: Contender) -> bytes:
    """Read the test inbox under the shared lock, as a real reader does. *Errors*: OSError."""
    with mail.inbox.locked_for_reading(FREE_S):
        return _read(mail.inbox.path)


def _describe_damage(both: Sequence[dict[str, int]]) -> str:
    """Describe the lost or damaged inbox lines that the two test processes counted; return ``""`` if there are none."""
    found = {
        "were lost": max(side["lost"] for side in both),
        "were torn or duplicated": max(side["strange"] for side in both),
        "NUL bytes were inserted": max(side["nuls"] for side in both),
        "were found half written": sum(side["cut"] for side in both),
        "overlapped another append": sum(side["overlaps"] for side in both),
    }
    return ", ".join(f"{number} {what}" for what, number in found.items() if number)


def rename(pair: Pair) -> Check:
    """Check that each test process immediately sees a file that the other has replaced by a rename or newly created."""
    folder = pair.folder.inboxes
    late = missing = 0
    for number in range(RENAMES):
        text, name = f"text {number}\n".encode(), f"{folder}/name-{number}"
        writes = pair.role == number % 2
        if not writes:
            os.path.lexists(name)  # lets an NFS client cache that the name is missing
        pair.meet()
        if writes:
            write_synced(f"{name}.tmp", text)
            # keeps the inode after "text" is replaced, so a stale lookup finds old content
            os.link(f"{name}.tmp", name)
            os.rename(f"{name}.tmp", f"{folder}/text")
        pair.meet()
        late += _read(f"{folder}/text") != text
        missing += _read(name) != text
    wrong = []
    for label, side in zip(pair.labels, pair.meet(late=late, missing=missing), strict=True):
        if side["late"]:
            wrong.append(f"{label} read stale or missing content after {side['late']} of {RENAMES} renames")
        if side["missing"]:
            wrong.append(
                f"{label} did not find {side['missing']} of {RENAMES} new files whose names it had looked up earlier"
            )
    if wrong:
        return fault(f"renames are not visible immediately: {', '.join(wrong)}", _stale_remedy(pair))
    return ok(f"{RENAMES} renames and new files were visible immediately")


def _read(path: str) -> bytes:
    """Read a file as real readers do: first open its folder, so that an NFS client drops its cached listing.

    Return ``b""`` if the file is missing, or if every attempt fails with ESTALE.

    *Errors*: OSError.
    """
    for _ in range(STALE_TRIES):
        touch_folder(os.path.dirname(path))
        try:
            return shared_files.read(path)
        except FileNotFoundError:
            break
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
    return b""


def death(pair: Pair) -> Check:
    """Check that killing a process that holds the inbox lock releases the lock. Both directions are tested."""
    mail = pair.contender()
    for holder in SIDES:
        asker, owner = pair.labels[1 - holder], pair.labels[holder]
        beside, after = pair.ask(mail, holder, partial(_held_by_a_process, pair), True)
        if beside:
            raise NotProved(
                f"inconclusive: {asker} got the lock while a process started by {owner} held it", pair.remedy
            )
        if not after:
            return fault(
                f"{asker} did not get the lock within {FREE_S:g}s after its holder, a process of {owner}, was killed",
                "check whether the file server keeps locks until their lease expires; until then a dead sender "
                "blocks the mailbox",
            )
    return ok(f"the lock was released within {FREE_S:g}s after its holder was killed")


@contextmanager
def _held_by_a_process(pair: Pair) -> Iterator[None]:
    with process(pair, "hold") as child:
        if child.stdout is None or not child.stdout.read(1):
            raise OSError("the test process could not acquire the lock")
        yield


def clock(pair: Pair) -> Check:
    """Check that the file system's clock agrees with this box's, using the modification time of a new file."""
    now = time.time()
    path = f"{pair.folder.root}/time-{pair.role}"
    write_synced(path, b"\n")
    ahead = os.stat(path).st_mtime - now
    if abs(ahead) > SKEW_S:
        whose = "behind" if ahead > 0 else "ahead of"
        return fault(
            f"this box's clock is {abs(int(ahead))}s {whose} the file system's", "run: timedatectl set-ntp true"
        )
    return ok(f"within {SKEW_S}s of the file system's")
