"""``sotbus doctor --probe``: a test with two real processes that the inbox lock works on the comm folder's mount.

They use a temporary comm folder inside ``inbox/``, which is on the same mount; no real inbox or lock is touched. The
result holds only for processes on this box.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

from sotbus.admin.doctor import checkup
from sotbus.admin.doctor.check import Check, CheckStatus, ok
from sotbus.admin.doctor.place import PROBE_FILES, Place
from sotbus.admin.doctor.prove import proofs
from sotbus.admin.doctor.prove.pair import Pair

STEP_S = 90.0
"""Time limit of one probe. Exceeding it suggests a hung mount."""

Steps = Sequence[tuple[str, Callable[[Pair], Check]]]

PROOFS: Steps = (
    ("probe-exclusion", proofs.exclusion),
    ("probe-readers", proofs.readers),
    ("probe-append", proofs.append),
    ("probe-death", proofs.death),
    ("probe-clock", proofs.clock),
)
"""The probes in output order. The names are stable, because programs read them."""


def run(place: Place) -> Generator[Check]:
    """Run every probe and yield each result when it is ready. This takes about 3 s; every wait has a time limit.

    *Cancellation*: an exception such as KeyboardInterrupt, or closing the generator, stops the processes and removes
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
    """Run the setup step ``begin``, then the probes in ``steps``, and yield the results.

    :param begin: the setup step's name and function. If it fails, the probes are skipped. If its name is ``""``, its
        success is not reported, and its failure is reported under the name of the first probe.
    :param wait_s: extra time for ``begin``, on top of a probe's time limit.

    *Errors*: NoThread.
    """
    [begun] = checkup.run(pair, [begin], wait_s + STEP_S)
    names = [name for name, _ in steps]
    if not begun.name and begun.status != CheckStatus.OK:
        begun = replace(begun, name=names.pop(0))
    if begun.name:
        yield begun
    if begun.status != CheckStatus.OK:
        yield from (
            Check(name, CheckStatus.SKIPPED, f"not run, because {begun.name} did not complete") for name in names
        )
        return
    yield from checkup.run(pair, [(name, partial(Pair.prove, proof=proof)) for name, proof in steps], STEP_S)
    # Meet once more, so that neither side removes the files before the other has read the last result.
    list(checkup.run(pair, [("", partial(Pair.prove, proof=lambda _: ok("")))], STEP_S))
