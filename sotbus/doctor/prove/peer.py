"""``sotbus doctor --peer``: prove with a run on another box that two boxes may share this folder.

Both run at the same time, find each other in the folder, make the same proofs, and so get the same result. What it
proves, it proves for the two boxes and their mounts of now.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from dataclasses import asdict

from sotbus.comm.lock.managers import NONE
from sotbus.doctor.check import FAULT, OK, Check, NotChecked, NotProved, fault, ok
from sotbus.doctor.checks.folder import file_system_checks
from sotbus.doctor.place import Place
from sotbus.doctor.prove import proofs
from sotbus.doctor.prove.pair import PEER_FILES, Pair, Party
from sotbus.doctor.prove.probe import Steps, prove_all
from sotbus.machine import file_systems
from sotbus.machine.mounts import Mount
from sotbus.package import __version__

WAIT_S = 60.0
"""How long to wait for the other box, unless another time is given."""

FOUND = "peer-found"
REFUTED = {
    "peer-names": "they have the same name or ID",
    "peer-own-checks": "one of them failed its own checks",
    "peer-lock-manager": "their lock managers differ",
    "peer-exclusion": "the lock is not exclusive between them",
    "peer-readers": "shared locks do not work",
    "peer-append": "appended lines are lost, damaged or delayed",
    "peer-rename": "renames are not visible immediately",
    "peer-death": "the lock of a killed process is not released",
}
"""What a proved fault means, for the verdict."""


def bearing() -> tuple[str, ...]:
    """A box's own checks whose fault makes it unfit to share the folder, whatever the two of them prove."""
    return ("mount", *file_system_checks(), "probe-exclusion", "probe-readers", "probe-append", "probe-death")


def party_here(place: Place, own: Sequence[Check]) -> Party:
    """This box. *Errors*: :class:`NotChecked` where there is no comm folder.

    :param own: what this box's own checks found.
    """
    box = place.box
    manager = place.lock_manager
    try:
        mount = place.mount
    except NotChecked:
        mount = Mount("", "", "", (), ())
    return Party(
        version=__version__,
        host=box.declared_host,
        machine=box.machine_id or "",
        boot=box.boot_id or "",
        lock_manager=manager.identity if manager is not None else "",
        fstype=mount.fstype,
        source=mount.source,
        point=mount.point,
        client=file_systems.of_mount(mount).client_name(),
        faults=[
            (check.name, check.text, check.remedy, check.proved)
            for check in own
            if check.status == FAULT and check.name in bearing()
        ],
    )


def names(pair: Pair) -> Check:
    """Host, machine id and the name at the file server tell the two boxes apart."""
    (first, second), labels = pair.parties, pair.labels
    if first.machine and first.machine == second.machine:
        return fault(
            f"both boxes have the machine ID {first.machine}: one is a clone of the other, so dead lock holders "
            "cannot be detected reliably",
            f"generate a new ID on {labels[1]}, as root: rm /etc/machine-id && systemd-machine-id-setup",
        )
    if first.host == second.host:
        return fault(
            f"both boxes have the host name {first.host}, so their sessions would share self files",
            "rename one of them, or set SOT_SELF_HOST there",
        )
    if first.boot != second.boot and first.client and first.client == second.client:
        kind = file_systems.of_type(first.fstype)
        return fault(
            f"both boxes' {kind.name} clients have the same name ({first.client.split()[0]}), so the server "
            "confuses them after a restart and drops its locks",
            kind.client_remedy,
        )
    one_kernel = first.boot and first.boot == second.boot
    kernel = "; they share a kernel, so the result does not apply to separate machines" if one_kernel else ""
    return ok(f"{labels[0]} is machine {first.machine or '-'}, {labels[1]} is {second.machine or '-'}{kernel}")


def own_checks(pair: Pair) -> Check:
    """Neither box has a fault of its own that bears on sharing the folder.

    *Errors*: :class:`NotProved` where none of the faults is proved.
    """
    found = [
        (not proved, f"{name} failed on {label} ({text})", f"on {label}: {remedy}")
        for party, label in zip(pair.parties, pair.labels, strict=True)
        for name, text, remedy, proved in party.faults
    ]
    if not found:
        return ok(f"neither box has a fault in {', '.join(bearing())}")
    found.sort(key=lambda one: one[0])
    texts = "; ".join(text for _, text, _ in found)
    unproved, _, remedy = found[0]
    if unproved:
        raise NotProved(texts, remedy)
    return fault(texts, remedy)


def lock_managers(pair: Pair) -> Check:
    """Both have one lock manager for ``inbox/`` (sot-comm v1, The lock manager)."""
    if _is_one(pair.parties):
        return ok(f"{pair.parties[0].lock_manager} on both")
    both = (
        f"{label} has {party.lock_manager or 'an unknown lock manager'} "
        + (f"({party.fstype} {party.source} on {party.point})" if party.fstype else "(unknown mount)")
        for party, label in zip(pair.parties, pair.labels, strict=True)
    )
    return fault(f"the lock managers differ: {', '.join(both)}", pair.remedy)


def _is_one(parties: Sequence[Party]) -> bool:
    first, second = parties
    return first.lock_manager == second.lock_manager and first.lock_manager not in ("", NONE)


def mounting(parties: Sequence[Party], labels: Sequence[str]) -> str:
    """What to mount how, so that the lock of the one may exclude the other."""
    source = parties[0].source
    if _is_one(parties):
        return f"file mail into this folder from only one box until the locks of {parties[0].lock_manager} work"
    steps, usual = [], file_systems.for_sharing()
    for party, label in zip(parties, labels, strict=True):
        kind = file_systems.of_type(party.fstype)
        if file_systems.of_lock(party.lock_manager).network:
            continue
        if kind.mount_options:
            steps.append(f"on {label}, mount {party.source} on {party.point} with {kind.mount_options}")
        elif kind.own_disk:
            steps.append(
                f"on {label}, where the folder is local, mount the export as the other box does and use that mount"
            )
        else:
            steps.append(
                f"on {label}, put the folder on {usual.shared_as} instead of "
                f"{party.fstype or 'its current file system'}"
            )
    return (
        "; ".join(steps)
        or f"use the same server and export names on both: on {labels[1]}, mount {source} as {labels[0]} does"
    )


STEPS: Steps = (
    ("peer-names", names),
    ("peer-own-checks", own_checks),
    ("peer-lock-manager", lock_managers),
    ("peer-exclusion", proofs.exclusion),
    ("peer-readers", proofs.readers),
    ("peer-append", proofs.append),
    ("peer-rename", proofs.rename),
    ("peer-death", proofs.death),
)
"""What follows when the other box is found. The names are for programs and do not change."""


def run(place: Place, own: Sequence[Check], wait_s: float = WAIT_S) -> Generator[Check]:
    """Find the other box and make every proof with it, in about 15 s once it is there; each wait is bounded.

    :param own: what this box's own checks found.
    :param wait_s: how long to wait for the other box, in seconds.

    *Cancellation*: an exception that arrives meanwhile (KeyboardInterrupt), and closing, remove the files; the other
    box's run then ends by itself. *Errors*: NoThread.
    """

    def find(pair: Pair) -> Check:
        pair.make(PEER_FILES)
        pair.find(wait_s)
        return _introduced(pair, party_here(place, own))

    with closing(Pair(place)) as pair:
        yield from prove_all(pair, (FOUND, find), STEPS, wait_s)


def _introduced(pair: Pair, mine: Party) -> Check:
    """Who the two are. *Errors*: :class:`NotProved` where they cannot prove anything together."""
    given = pair.meet(**asdict(mine))
    with suppress(NotProved):
        pair.meet()  # neither removes the files before the other has read them
    versions = [one["version"] for one in given]
    if versions[0] != versions[1]:
        raise NotProved(
            f"{given[0]['host']} runs sotbus {versions[0]}, but {given[1]['host']} runs {versions[1]}",
            "install the same version of sotbus on both boxes, then try again",
        )
    first, second = pair.parties = [Party(**one) for one in given]
    if (first.machine, first.boot) == (second.machine, second.boot):
        raise NotProved(
            f"both runs are on the same box ({first.host}: same machine ID and boot ID); the test needs two boxes",
            "run 'sotbus doctor --probe --peer' on the other box at the same time",
        )
    alike = first.host == second.host
    pair.labels = [f"{one.host} ({one.machine[:8] or one.boot[:8]})" if alike else one.host for one in pair.parties]
    pair.remedy = mounting(pair.parties, pair.labels)
    return ok(" and ".join(pair.labels))


def verdict(checks: Sequence[Check]) -> str:
    """The result of all checks of a run, in one sentence that a person can act on."""
    found, *proved = checks
    if found.status != OK:
        return f"verdict: inconclusive: {found.text}" + (f"; {found.remedy}" if found.remedy else "")
    refuted = [check for check in proved if check.status == FAULT and check.proved]
    if refuted:
        reasons = ", ".join(REFUTED[check.name] for check in refuted)
        return f"verdict: do NOT let {found.text} share this folder: {reasons}; {refuted[0].remedy}"
    for check in sorted(proved, key=lambda check: check.status != FAULT):
        if check.status != OK:
            return (
                f"verdict: could not verify that {found.text} may share this folder: see {check.name}; {check.remedy}"
            )
    return (
        f"verdict: {found.text} may share this folder: the lock is exclusive between them, and appends and "
        "renames are visible immediately"
    )
