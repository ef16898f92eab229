"""``sotbus doctor --peer``: a test, together with a run on another box, that two boxes can share the comm folder.

Both runs find each other in the folder, run the same probes, and get the same result. The result holds only for these
two boxes and their current mounts. A mount that has no lock manager for several machines is tested as if
``[comm] shared_locks`` declared it.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from copy import copy
from dataclasses import asdict, replace

from sotbus.admin.doctor.check import Check, CheckStatus, NotChecked, NotProved, fault, ok, warning
from sotbus.admin.doctor.checks.folder import file_system_checks
from sotbus.admin.doctor.place import Place
from sotbus.admin.doctor.prove import proofs
from sotbus.admin.doctor.prove.pair import PEER_FILES, BoxDescription, Pair
from sotbus.admin.doctor.prove.probe import Steps, prove_all
from sotbus.folder.lock import declared
from sotbus.folder.lock.managers import NONE, declared_manager, is_fallback
from sotbus.machine.mounts import Mount
from sotbus.package import __version__
from sotbus.plugin.defaults import file_systems

WAIT_S = 60.0
"""Default time to wait for the other box."""

IF_PROVED = "if all peer checks pass, "
"""The start of a remedy that must wait for the verdict."""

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
"""The explanation that the final summary of ``doctor --peer`` gives for each check that fails conclusively."""


def required_checks() -> tuple[str, ...]:
    """Return the names of the local checks that a box must pass before it can share the folder."""
    return ("mount", *file_system_checks(), "probe-exclusion", "probe-readers", "probe-append", "probe-death")


def party_here(place: Place, own: Sequence[Check]) -> BoxDescription:
    """Describe this box for the other one. *Errors*: :class:`NotChecked` if there is no comm folder.

    :param own: the results of this box's local checks.
    """
    box = place.box
    manager = place.lock_manager
    try:
        mount = place.mount
    except NotChecked:
        mount = Mount("", "", "", (), ())
    return BoxDescription(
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
            if check.status == CheckStatus.FAULT and check.name in required_checks()
        ],
        obstacle=file_systems.of_mount(mount).local_locks(mount),
    )


def _with_declaration(place: Place) -> Place:
    """Return a copy of ``place`` that declares its mount's locks as shared, or ``place`` if that changes nothing."""
    with suppress(NotChecked):
        box = copy(place.box)
        box.shared_locks = place.mount.name
        if is_fallback(place.identity or "") and (manager := declared_manager(place.mount, box)):
            place = copy(place)
            place.box, place.lock_manager = box, manager
    return place


def names(pair: Pair) -> Check:
    """Check that the two boxes have different host names and machine IDs.

    Also check that they identify themselves to the file server by different client names, unless they share a kernel.
    """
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
    """Check that both boxes passed those of their own doctor checks that matter for sharing the comm folder.

    *Errors*: :class:`NotProved` if some of those checks failed, but all of them inconclusively, as by a timeout.
    """
    found = [
        (not proved, f"{name} failed on {label} ({text})", f"on {label}: {remedy}")
        for party, label in zip(pair.parties, pair.labels, strict=True)
        for name, text, remedy, proved in party.faults
    ]
    if not found:
        return ok(f"neither box has a fault in {', '.join(required_checks())}")
    found.sort(key=lambda item: item[0])
    texts = "; ".join(text for _, text, _ in found)
    unproved, _, remedy = found[0]
    if unproved:
        raise NotProved(texts, remedy)
    return fault(texts, remedy)


def lock_managers(pair: Pair) -> Check:
    """Check that both boxes lock the files in ``inbox/`` by the same mechanism (sot-comm v1, The lock manager)."""
    parties = list(zip(pair.parties, pair.labels, strict=True))
    if not _share_lock_manager(pair.parties):
        both = (f"{label} has {_describe_locks(party)}" for party, label in parties)
        return fault(f"the lock managers differ: {', '.join(both)}", pair.remedy)
    manager = pair.parties[0].lock_manager
    lacking = " and ".join(label for party, label in parties if party.on_trial)
    if not lacking:
        return ok(f"{manager} on both")
    setting = declared.setting(declared.named_in(file_systems, manager))
    remedy = (
        f"set {setting} in the config of {lacking}; then run 'sotbus init' on "
        "the box that wrote the lock record, and restart the nodes and agents"
    )
    if pair.parties[0].boot == pair.parties[1].boot:
        remedy += ". These two share a kernel, so test again before a separate machine uses the folder"
    return warning(f"testing {manager}, which is not yet declared on {lacking}", IF_PROVED + remedy)


def _describe_locks(party: BoxDescription) -> str:
    """Describe a box's lock manager and its mount."""
    manager = f"{NONE}@{party.machine}" if party.on_trial else party.lock_manager or "an unknown lock manager"
    if not party.fstype:
        return f"{manager} (unknown mount)"
    return f"{manager} ({party.fstype} {party.source} on {party.point}{party.obstacle and ', which ' + party.obstacle})"


def _share_lock_manager(parties: Sequence[BoxDescription]) -> bool:
    first, second = parties
    return first.lock_manager == second.lock_manager and first.lock_manager not in ("", NONE)


def mount_advice(parties: Sequence[BoxDescription], labels: Sequence[str]) -> str:
    """Return advice on how to mount the folder so that locks work between the two boxes."""
    source = parties[0].source
    if _share_lock_manager(parties):
        if name := declared.named_in(file_systems, parties[0].lock_manager):
            return (
                f"leave [comm] shared_locks unset until the locks of {name} work between machines; meanwhile, run "
                "'sotbus link' to send all mail through one box"
            )
        return f"file mail into this folder from only one box until the locks of {parties[0].lock_manager} work"
    steps, usual = [], file_systems.for_sharing()
    for party, label in zip(parties, labels, strict=True):
        kind = file_systems.of_type(party.fstype)
        if declared.named_in(file_systems, party.lock_manager):
            if parties[0].fstype == parties[1].fstype:
                continue
        elif file_systems.of_lock(party.lock_manager).network:
            continue
        if kind.shared_as or (kind.mount_options and party.obstacle):
            steps.append(f"on {label}, mount {party.source} on {party.point} with {kind.mount_options}")
        elif party.obstacle:
            steps.append(f"on {label}, mount {party.source} on {party.point} with locks that reach all machines")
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
"""The checks that run once the other box is found. The names are stable, because programs read them."""


def run(place: Place, own: Sequence[Check], wait_s: float = WAIT_S) -> Generator[Check]:
    """Find the other box, run every probe with it, and yield the results. The probes take about 15 s.

    Every wait has a time limit.

    :param own: the results of this box's local checks.
    :param wait_s: how long to wait for the other box, in seconds.

    *Cancellation*: an exception such as KeyboardInterrupt, or closing the generator, removes the files; the other box's
    run then ends by itself. *Errors*: NoThread.
    """

    def find(pair: Pair) -> Check:
        pair.make(PEER_FILES)
        pair.find(wait_s)
        return _introduce(pair, replace(party_here(tested, own), on_trial=tested is not place))

    tested = _with_declaration(place)
    with closing(Pair(tested)) as pair:
        yield from prove_all(pair, (FOUND, find), STEPS, wait_s)


def _introduce(pair: Pair, mine: BoxDescription) -> Check:
    """Send this box's description to the other box, and receive the other's.

    *Errors*: :class:`NotProved` if the boxes run different versions of sotbus, or if both runs are on the same box.
    """
    given = pair.meet(**asdict(mine))
    with suppress(NotProved):
        pair.meet()  # neither removes the files before the other has read them
    versions = [side["version"] for side in given]
    if versions[0] != versions[1]:
        raise NotProved(
            f"{given[0]['host']} runs sotbus {versions[0]}, but {given[1]['host']} runs {versions[1]}",
            "install the same version of sotbus on both boxes, then try again",
        )
    first, second = pair.parties = [BoxDescription(**side) for side in given]
    if (first.machine, first.boot) == (second.machine, second.boot):
        raise NotProved(
            f"both runs are on the same box ({first.host}: same machine ID and boot ID); the test needs two boxes",
            "run 'sotbus doctor --probe --peer' on the other box at the same time",
        )
    alike = first.host == second.host
    pair.labels = [
        f"{side.host} ({side.machine[:8] or side.boot[:8]})" if alike else side.host for side in pair.parties
    ]
    pair.remedy = mount_advice(pair.parties, pair.labels)
    return ok(" and ".join(pair.labels))


def verdict(checks: Sequence[Check]) -> str:
    """Summarize the results of a run in one sentence, with the remedy if there is one."""
    found, *proved = checks
    if found.status != CheckStatus.OK:
        return f"verdict: inconclusive: {found.text}" + (f"; {found.remedy}" if found.remedy else "")
    refuted = [check for check in proved if check.status == CheckStatus.FAULT and check.proved]
    if refuted:
        reasons = ", ".join(REFUTED[check.name] for check in refuted)
        return f"verdict: do NOT let {found.text} share this folder: {reasons}; {refuted[0].remedy}"
    for check in sorted(proved, key=lambda check: check.status != CheckStatus.FAULT):
        if check.status != CheckStatus.OK:
            return (
                f"verdict: could not verify that {found.text} may share this folder: see {check.name}; {check.remedy}"
            )
    steps = "".join(f"; {check.remedy.removeprefix(IF_PROVED)}" for check in proved if check.remedy)
    return (
        f"verdict: {found.text} may share this folder: the lock is exclusive between them, and appends and "
        f"renames are visible immediately{steps}"
    )
