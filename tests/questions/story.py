"""The story of a run, generated from a seed: its boxes, its questions and its faults."""

import random
from typing import NamedTuple

LAYOUTS = {"alone": ("rig",), "linked": ("desk", "rig"), "spokes": ("desk", "tower", "rig")}
"""The boxes of each layout. The askers are on the first, and the service is on the last. A third is the hub."""

ASKERS = ("named", "anonymous", "command")

PATIENT_S = 150
"""A wait that outlasts all faults, in seconds."""

LONG_OUTAGE_S = 35
"""The length of a rare fault, in seconds. It exceeds every timeout of a request to a node."""

HOUR_S = 3600


class Attempt(NamedTuple):
    """One ``ask``, which begins ``after_s`` seconds after the previous one has ended, or after the story's start."""

    after_s: float
    wait_s: float
    cancel_after_s: float | None = None


class Question(NamedTuple):
    """A request, whose handler works for ``work_s`` seconds. ``result`` is ``text``, ``none`` or ``raise``."""

    name: str
    asker: str
    has_key: bool
    work_s: float
    result: str
    padding: int
    attempts: tuple[Attempt, ...]

    @property
    def text(self):
        return f"{self.name} {self.work_s} {self.result} {self.padding} {'x' * self.padding}".strip()


class Fault(NamedTuple):
    """A fault of ``service``, ``named``, ``node@BOX``, ``disk@BOX``, or ``link@BOX``: the link that this box dials."""

    at: float
    name: str
    target: str
    length_s: float


class Story(NamedTuple):
    """``api`` is the service's variant of the Python API. ``clocks`` says by how many seconds each box is ahead."""

    seed: int
    layout: str
    api: str
    workers: int
    clocks: dict[str, int]
    questions: list[Question]
    faults: list[Fault]

    def __str__(self):
        lines = [f"seed {self.seed}: {self.layout}, {len(self.questions)} questions"]
        lines.append(f"the service uses sotbus.{self.api}, with workers={self.workers}")
        lines += [f"the clock of {box} is off by {ahead_s / HOUR_S:+g} h" for box, ahead_s in self.clocks.items()]
        lines += [f"{fault.at:5.1f} s: {fault.name} {fault.target} for {fault.length_s:g} s" for fault in self.faults]
        return "\n".join(lines)


def generate(seed, *, is_quick=False):
    """Return the story of a seed. A quick one lasts for a few seconds, and needs no mounts."""
    chance = random.Random(seed)
    layout = list(LAYOUTS)[seed % len(LAYOUTS)]
    boxes = LAYOUTS[layout]
    length_s = 5 if is_quick else 30
    clocks = {}
    if len(boxes) > 1 and not is_quick and chance.random() < 0.5:
        for box in chance.sample(boxes, len(boxes) - 1):
            clocks[box] = chance.choice((-7, -2, 3, 11)) * HOUR_S
    starts = sorted(chance.uniform(0, length_s) for _ in range(5 * length_s))
    return Story(
        seed=seed,
        layout=layout,
        api=chance.choice(("aio", "sync")),
        workers=chance.choice((1, 4)),
        clocks=clocks,
        questions=[_make_question(chance, f"q{number}", at) for number, at in enumerate(starts)],
        faults=_make_faults(chance, boxes, length_s, is_quick),
    )


def _make_question(chance, name, at):
    has_key = chance.random() < 0.6
    retries = chance.choice((0, 1, 1, 2)) if has_key else 0
    pauses = [chance.choice((0, 0, 0.3, 1.5)) for _ in range(retries)]
    return Question(
        name=name,
        asker=chance.choices(ASKERS, (3, 2, 1))[0],
        has_key=has_key,
        work_s=chance.choices((0, 0.05, 0.3, 1.2), (8, 6, 4, 1))[0],
        result=chance.choices(("text", "none", "raise"), (4, 1, 1))[0],
        padding=chance.choice((0, 0, 5000)),  # a short line may still fit into the last block of a full disk
        attempts=tuple(_make_attempt(chance, after_s) for after_s in (round(at, 2), *pauses)),
    )


def _make_attempt(chance, after_s):
    wait_s = chance.choice((0.05, 0.3, 1, 1, 3, PATIENT_S, PATIENT_S))
    if chance.random() < 0.15:
        return Attempt(after_s, PATIENT_S, cancel_after_s=chance.choice((0.01, 0.2, 1)))
    return Attempt(after_s, wait_s)


def _make_faults(chance, boxes, length_s, is_quick):
    """Return bursts of faults. Those of a burst overlap, as a service that is restarted while its node is down."""
    signals = ("kill", "stop", "pause")
    names = {"service": signals, "named": ("kill", "stop")}
    names |= {f"node@{box}": signals for box in boxes}
    names |= {f"link@{box}": ("reset", "freeze") for box in list_dialling(boxes)}
    if not is_quick:
        names |= {f"disk@{box}": ("fill",) for box in boxes}
    weights = [len(names) / 2 if target == "service" else 1 for target in names]
    lengths = (0.2, 0.5, 1.5) if is_quick else (0.2, 1, 2, 3, 5, 8)
    faults = []
    at = 0.5
    while at < length_s:
        burst = dict.fromkeys(chance.choices(list(names), weights, k=chance.randint(1, 4)))
        for target in burst:
            fault_s = chance.choice(lengths)
            if not is_quick and chance.random() < 0.02:
                fault_s = LONG_OUTAGE_S
            faults.append(Fault(round(at, 2), chance.choice(names[target]), target, fault_s))
            at += chance.uniform(0, min(fault_s, 3))
        at += chance.uniform(0, max(lengths))
    return faults


def list_dialling(boxes):
    """Return the boxes that dial a link: both spokes, or the first of two boxes."""
    if len(boxes) == 1:
        return []
    return [box for box in boxes if box != boxes[1]]
