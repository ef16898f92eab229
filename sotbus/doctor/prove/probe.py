"""``sotbus doctor --probe``: prove with two real processes that the inbox lock excludes on this folder's mount.

They use the lock of an inbox in a small comm folder of their own, in ``inbox/`` and so on its mount; no real inbox or
lock is touched. What it proves, it proves for the processes of this box.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

from sotbus.doctor import checkup
from sotbus.doctor.check import OK, SKIPPED, Check, ok
from sotbus.doctor.place import PROBE_FILES, Place
from sotbus.doctor.prove import proofs
from sotbus.doctor.prove.pair import Pair

STEP_S = 90.0
"""No step takes longer than this; one that does hangs on a mount that does not answer."""

Steps = Sequence[tuple[str, Callable[[Pair], Check]]]

PROOFS: Steps = (
    ("probe-exclusion", proofs.exclusion),
    ("probe-readers", proofs.readers),
    ("probe-append", proofs.append),
    ("probe-death", proofs.death),
    ("probe-clock", proofs.clock),
)
"""The names are for programs and do not change."""


def run(place: Place) -> Generator[Check]:
    """Every proof, each as soon as it is made, in about three seconds; each wait is bounded.

    *Cancellation*: an exception that arrives meanwhile (KeyboardInterrupt), and closing, end the processes and remove
    the files. *Errors*: NoThread.
    """
    pair = Pair(place)
    with closing(pair), ExitStack() as stack:

        def start(pair: Pair) -> Check:
            pair.contender()
            pair.make(PROBE_FILES)
            pair.other = stack.enter_context(proofs.process(pair, "prove"))
            return ok("")

        yield from prove_all(pair, ("", start), PROOFS)


def prove_all(
    pair: Pair, begin: tuple[str, Callable[[Pair], Check]], steps: Steps, wait_s: float = 0
) -> Generator[Check]:
    """Begin, which is a check of its own where it has a name, then make every proof of the steps.

    :param wait_s: how much longer than a step the beginning may take.

    *Errors*: NoThread.
    """
    [begun] = checkup.run(pair, [begin], wait_s + STEP_S)
    names = [name for name, _ in steps]
    if not begun.name and begun.status != OK:
        begun = replace(begun, name=names.pop(0))
    if begun.name:
        yield begun
    if begun.status != OK:
        yield from (Check(name, SKIPPED, f"not run, because {begun.name} did not complete") for name in names)
        return
    yield from checkup.run(pair, [(name, partial(Pair.prove, proof=proof)) for name, proof in steps], STEP_S)
    list(checkup.run(pair, [("", partial(Pair.prove, proof=lambda _: ok("")))], STEP_S))  # both have read the last
