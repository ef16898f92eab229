"""The story of a run, generated from a seed: its boxes, its questions and its faults."""

import math
import random
from typing import NamedTuple

LAYOUTS = {"alone": ("rig",), "linked": ("desk", "rig"), "spokes": ("desk", "tower", "rig")}
"""The boxes of each layout. The askers are on the first, and the service is on the last. A third is the hub."""

PROGRAMS = ("named", "anonymous", "notebook")
"""The askers in Python. The notebook is anonymous, and its blocking bus asks one question at a time."""

COMMANDS = ("shell", "script")
"""The askers that run ``sotbus ask``. The shell has joined, and the script is anonymous."""

DISK_FAULTS = ("fill", "use_inodes")

JAM_FAULTS = ("freeze", "stop", "reset", "use_inodes", "kill", "fill")
"""The faults of jams, which take turns from seed to seed."""

JAMS = 2

JAM_FAULT_AT, JAM_LATE_AT, JAM_END_AT, JAM_REPAIR_AT = 2, 3.5, 5.5, 8
"""The seconds into a jam at which its fault strikes, more questions are asked, all waits end, and the fault ends."""

PATIENT_S = 150
"""A wait that outlasts all faults, in seconds."""

LONG_OUTAGE_S = 35
"""The length of a rare fault, in seconds. It exceeds every timeout of a request to a node."""

HOUR_S = 3600


class Attempt(NamedTuple):
    """One ``ask``, which begins ``after_s`` seconds after the previous one has ended, or after the story's start.

    After ``cancel_after_s`` seconds it is cancelled, or gets Ctrl-C. A command gets SIGKILL instead if ``is_killed``.
    """

    after_s: float
    wait_s: float
    cancel_after_s: float | None = None
    is_killed: bool = False


class Question(NamedTuple):
    """A request, whose handler works for ``work_s`` seconds. ``result`` is ``text``, ``none`` or ``raise``.

    If ``work_s`` is infinite, the handler works until the player releases it.
    """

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
    """A fault of ``service``, a program, ``node@BOX``, ``disk@BOX``, or ``link@BOX``: the link that this box dials."""

    at: float
    name: str
    target: str
    length_s: float

    def __str__(self):
        return f"{self.at:5.1f} s: {self.name} {self.target} for {self.length_s:g} s"


class Jam(NamedTuple):
    """A scene in which every asker gives up during a fault, while its questions wait behind long requests.

    Its times count from when those requests have begun.

    :param blockers: a long request for each worker. They are released once the service must know that the waits have
        ended; or already during the fault, if ``is_released_early``, so that held questions meet an idle service.
    :param is_service_killed: the service is killed and started again just before the release.
    """

    blockers: list[Question]
    questions: list[Question]
    faults: list[Fault]
    is_released_early: bool
    is_service_killed: bool


class Story(NamedTuple):
    """``api`` is the service's variant of the Python API. ``clocks`` says by how many seconds each box is ahead.

    The jams come first, one after the other. The times of ``questions`` and ``faults`` count from their end.
    """

    seed: int
    layout: str
    api: str
    workers: int
    clocks: dict[str, int]
    jams: list[Jam]
    questions: list[Question]
    faults: list[Fault]

    @property
    def all_questions(self):
        return [question for jam in self.jams for question in jam.blockers + jam.questions] + self.questions

    @property
    def all_faults(self):
        return [fault for jam in self.jams for fault in jam.faults] + self.faults

    def __str__(self):
        lines = [f"seed {self.seed}: {self.layout}, {len(self.all_questions)} questions"]
        lines.append(f"the service uses sotbus.{self.api}, with workers={self.workers}")
        lines += [f"the clock of {box} is off by {ahead_s / HOUR_S:+g} h" for box, ahead_s in self.clocks.items()]
        for jam in self.jams:
            lines.append("a jam that is released early:" if jam.is_released_early else "a jam:")
            lines += map(str, jam.faults)
            if jam.is_service_killed:
                lines.append("  then: kill service")
        lines.append("random faults:")
        lines += map(str, self.faults)
        return "\n".join(lines)


def generate(seed, *, is_quick=False):
    """Return the story of a seed. A quick one lasts for a few seconds, has no jams, and needs no mounts."""
    chance = random.Random(seed)
    layout = list(LAYOUTS)[seed % len(LAYOUTS)]
    boxes = LAYOUTS[layout]
    length_s = 5 if is_quick else 30
    clocks = {}
    if len(boxes) > 1 and not is_quick and chance.random() < 0.5:
        for box in chance.sample(boxes, len(boxes) - 1):
            clocks[box] = chance.choice((-7, -2, 3, 11)) * HOUR_S
    starts = sorted(chance.uniform(0, length_s) for _ in range(5 * length_s))
    workers = chance.choice((1, 4))
    first_turn = seed // len(LAYOUTS) * JAMS
    turns = [] if is_quick else range(first_turn, first_turn + JAMS)
    return Story(
        seed=seed,
        layout=layout,
        api=chance.choice(("aio", "sync")),
        workers=workers,
        clocks=clocks,
        jams=[_make_jam(chance, turn, boxes, workers) for turn in turns],
        questions=[_make_question(chance, f"q{number}", at) for number, at in enumerate(starts)],
        faults=_make_faults(chance, boxes, length_s, is_quick),
    )


def _make_question(chance, name, at):
    has_key = chance.random() < 0.6
    retries = chance.choice((0, 1, 1, 2)) if has_key else 0
    pauses = [chance.choice((0, 0, 0.3, 1.5)) for _ in range(retries)]
    return Question(
        name=name,
        asker=chance.choices(("named", "anonymous", *COMMANDS), (6, 4, 1, 1))[0],
        has_key=has_key,
        work_s=chance.choices((0, 0.05, 0.3, 1.2), (8, 6, 4, 1))[0],
        result=chance.choices(("text", "none", "raise"), (4, 1, 1))[0],
        padding=chance.choice((0, 0, 5000)),  # a short line may still fit into the last block of a full disk
        attempts=tuple(_make_attempt(chance, after_s) for after_s in (round(at, 2), *pauses)),
    )


def _make_attempt(chance, after_s):
    wait_s = chance.choice((0.05, 0.3, 1, 1, 3, PATIENT_S, math.inf))
    if chance.random() < 0.15:
        return _make_abandoned_attempt(chance, after_s, cancel_after_s=chance.choice((0.01, 0.2, 1)))
    return Attempt(after_s, wait_s)


def _make_abandoned_attempt(chance, after_s, cancel_after_s):
    wait_s = chance.choice((PATIENT_S, math.inf))
    return Attempt(after_s, wait_s, cancel_after_s, is_killed=chance.random() < 0.5)


def _make_jam(chance, turn, boxes, workers):
    fault = _make_jam_fault(chance, turn, boxes)
    faults = [fault]
    own_node = f"node@{boxes[0]}"
    if fault.target != own_node and chance.random() < 0.3:  # it must remember the ends of the waits
        faults.append(Fault(JAM_END_AT + 1, chance.choice(("kill", "stop")), own_node, 0.2))
    questions = []
    for asker in (*PROGRAMS, *COMMANDS):
        ending = chance.choice(("cancel", "cancel", "kill", "stop")) if asker in PROGRAMS else "cancel"
        if ending != "cancel":
            faults.append(Fault(JAM_END_AT, ending, asker, 0.2))
        for at in chance.sample((0, JAM_LATE_AT), 1 if asker == "notebook" else 2):
            attempt = _make_abandoned_attempt(chance, at, JAM_END_AT - at if ending == "cancel" else None)
            has_key = chance.random() < 0.25
            questions.append(Question(f"jam{turn}.{len(questions)}", asker, has_key, 0, "text", 0, (attempt,)))
    blockers = [
        Question(f"jam{turn}.long{number}", "named", False, math.inf, "text", 0, (Attempt(0, math.inf),))
        for number in range(workers)
    ]
    is_severed = fault.name == "reset" or (fault.target.startswith("node@") and fault.target != own_node)
    is_released_early = is_severed and chance.random() < 0.4
    return Jam(blockers, questions, faults, is_released_early, is_service_killed=turn % 5 == 1)


def _make_jam_fault(chance, turn, boxes):
    targets = {name: [f"link@{box}" for box in list_dialling(boxes)] for name in ("reset", "freeze")}
    targets |= {name: [f"node@{box}" for box in boxes] for name in ("kill", "stop")}
    targets |= {name: [f"disk@{box}" for box in boxes] for name in DISK_FAULTS}
    names = [name for name in JAM_FAULTS if targets[name]]
    name = names[turn % len(names)]
    return Fault(JAM_FAULT_AT, name, chance.choice(targets[name]), JAM_REPAIR_AT - JAM_FAULT_AT)


def _make_faults(chance, boxes, length_s, is_quick):
    """Return bursts of faults. Those of a burst overlap, as a service that is restarted while its node is down."""
    signals = ("kill", "stop", "pause")
    names = {"service": signals, "named": ("kill", "stop"), "anonymous": ("kill", "stop")}
    names |= {f"node@{box}": signals for box in boxes}
    names |= {f"link@{box}": ("reset", "freeze") for box in list_dialling(boxes)}
    if not is_quick:
        names |= {f"disk@{box}": DISK_FAULTS for box in boxes}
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
