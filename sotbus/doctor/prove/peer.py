"""``sotbus doctor --peer``: prove with a run on another box that two boxes may share this folder.

Both run at the same time, find each other in the folder, make the same proofs, and so get the same result. What it
proves, it proves for the two boxes and their mounts of now.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from dataclasses import asdict

from sotbus.doctor.check import FAULT, OK, Check, NotProved, ok
from sotbus.doctor.place import Place
from sotbus.doctor.prove import party, proofs
from sotbus.doctor.prove.pair import PEER_FILES, Pair, Party
from sotbus.doctor.prove.party import party_here
from sotbus.doctor.prove.probe import Steps, prove_all

WAIT_S = 60.0
"""How long to wait for the other box, unless another time is given."""

FOUND = "peer-found"
STEPS: Steps = (
    ("peer-names", party.names),
    ("peer-own-checks", party.own_checks),
    ("peer-lock-manager", party.lock_managers),
    ("peer-exclusion", proofs.exclusion),
    ("peer-readers", proofs.readers),
    ("peer-append", proofs.append),
    ("peer-rename", proofs.rename),
    ("peer-death", proofs.death),
)
"""What follows when the other box is found. The names are for programs and do not change."""

REFUTED = {
    "peer-names": "they have one name",
    "peer-own-checks": "one of them is unfit by its own checks",
    "peer-lock-manager": "they do not have one lock manager",
    "peer-exclusion": "the lock does not exclude between them",
    "peer-readers": "the lock does not work for readers",
    "peer-append": "lines that both append are not all there",
    "peer-rename": "what one renames is not there for the other at once",
    "peer-death": "the lock of a killed process is not free for the other",
}
"""What a proved fault means, for the verdict."""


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
            f"{given[0]['host']} runs sotbus {versions[0]}, {given[1]['host']} {versions[1]}",
            "install one version of sotbus on both boxes, then run it again on both",
        )
    first, second = pair.parties = [Party(**one) for one in given]
    if (first.machine, first.boot) == (second.machine, second.boot):
        raise NotProved(
            f"the other run is on this same box ({first.host}: one machine id, one boot id), and one box cannot show "
            "what two do",
            "run it on the other box at the same time: sotbus doctor --probe --peer",
        )
    alike = first.host == second.host
    pair.labels = [f"{one.host} ({one.machine[:8] or one.boot[:8]})" if alike else one.host for one in pair.parties]
    pair.remedy = party.mounting(pair.parties, pair.labels)
    return ok(" and ".join(pair.labels))


def verdict(checks: Sequence[Check]) -> str:
    """The result of all checks of a run, in one sentence that a person can act on."""
    found, *proved = checks
    if found.status != OK:
        return f"verdict: nothing is proved: {found.text}" + (f"; {found.remedy}" if found.remedy else "")
    refuted = [check for check in proved if check.status == FAULT and check.proved]
    if refuted:
        reasons = ", ".join(REFUTED[check.name] for check in refuted)
        return f"verdict: do NOT let {found.text} share this folder: {reasons}; {refuted[0].remedy}"
    for check in sorted(proved, key=lambda check: check.status != FAULT):
        if check.status != OK:
            return (
                f"verdict: it is not proved that {found.text} may share this folder: see {check.name}; {check.remedy}"
            )
    return (
        f"verdict: {found.text} may share this folder: the lock excludes between them, and each sees at once what the "
        "other appends or renames"
    )
