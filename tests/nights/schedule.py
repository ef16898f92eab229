"""The schedule of a night: its generation from a seed, and its text, which can be replayed.

The first line names the layout and each agent's box. Each other line has a time, a method of
:class:`nights.night.Night`, and that method's arguments. Numbers are seconds.
"""

import random
from typing import NamedTuple

from nights.journal import time_of
from nights.layouts import LAYOUTS

AGENTS = ("api", "web", "train")

ACTIONS = {
    "send": 3,
    "reply": 1,
    "expect": 5,
    "job": 4,
    "subagent": 2,
    "person": 2,
    "pause": 1,
    "prune": 1,
    "clear": 2,
    "exit": 2,
    "resume": 0,  # it follows an exit or a death
}
"""The weight of each action."""

AGENT_FAULTS = {
    "fail_model": "heal_model",
    "dialog": "approve",
    "kill_agent": "resume",
    "close_window": "resume",
    "terminate_agent": "resume",
    "suspend_agent": "continue_agent",
    "kill_watcher": "type",
    "suspend_watcher": "continue_watcher",
}
BOX_FAULTS = {
    "kill_node": None,
    "power_off": "boot",
    "shut_down": "boot",
    "sleep": "wake",
    "cut": "connect",
    "fill_disk": "free_disk",
    "set_date": None,
}
FAULTS = AGENT_FAULTS | BOX_FAULTS
"""Each fault, and the event that heals it."""

GAPS_S, LENGTHS_S = (1, 3, 10, 20, 45, 120), (15, 90, 400, 900)


class Event(NamedTuple):
    at: int
    name: str
    arguments: tuple


class Schedule(NamedTuple):
    layout: str
    places: dict[str, str]
    events: list[Event]

    def __str__(self):
        head = " ".join([self.layout, *map("@".join, self.places.items())])
        lines = (" ".join(map(str, (time_of(at), name, *arguments))) for at, name, arguments in self.events)
        return "\n".join([head, *lines, ""])


def parse(text):
    (layout, *places), *rows = (line.split() for line in text.splitlines() if line.strip() and line[0] != "#")
    events = []
    for at, name, *words in rows:
        minutes, seconds = map(int, at.split(":"))
        arguments = tuple(int(word) if word.lstrip("-").isdigit() else word for word in words)
        events.append(Event(minutes * 60 + seconds, name, arguments))
    return Schedule(layout, dict(place.split("@") for place in places), events)


def generate(seed):
    """Make a night of about a dozen actions and up to five faults. One night in eight has no fault."""
    chance = random.Random(seed)
    layout = chance.choice(list(LAYOUTS))
    boxes = chance.sample(LAYOUTS[layout].boxes, len(LAYOUTS[layout].boxes))
    places = {name: boxes[at % len(boxes)] for at, name in enumerate(AGENTS[: chance.choice((2, 2, 3))])}
    names = chance.choices(list(ACTIONS), ACTIONS.values(), k=chance.randint(9, 13))
    faults = [name for name in FAULTS if name != "cut" or len(boxes) > 1]
    for fault in chance.choices(faults, k=chance.choice((0, 2, 3, 3, 4, 4, 5, 5))):
        names.insert(chance.randint(1, len(names)), fault)
    at, events = 60, []
    for name in names:
        at += chance.choice(GAPS_S)
        who, other = chance.sample(list(places), 2)
        who = chance.choice(boxes) if name in (*BOX_FAULTS, "prune") else who
        events.append(Event(at, name, (who, *_details(chance, name, other))))
        if (cure := {**FAULTS, "pause": "unpause", "exit": "resume"}.get(name)) and chance.random() < 0.85:
            later = at + chance.choice(LENGTHS_S)
            moves = cure == "resume" and LAYOUTS[layout].shares_home
            events.append(Event(later, cure, (who, chance.choice(boxes)) if moves else (who,)))
            if cure == "wake":
                events.append(Event(later + chance.choice((2, 20, 40)), "go_online", (who,)))
            for agent, box in places.items():
                if cure == "boot" and box == who and chance.random() < 0.5:
                    events.append(Event(later + chance.choice(LENGTHS_S), "resume", (agent,)))
    return Schedule(layout, places, sorted(events, key=lambda event: event.at))


def _details(chance, name, other):
    answer = chance.choice((0, 40, 200, "never", "screen"))
    choices = {
        "send": ((other, other, "human"), [answer]),
        "expect": ([other], [answer], (120, 480, 900)),
        "subagent": ([other], [answer], (0, 480), (10, 100)),
        "job": ((5, 100, 400), (0, 1), (0, 0, 240)),
        "person": ([answer],),
        "fail_model": (("limit", "outage", "login"),),
        "set_date": ((-7200, -300, 300, 7200),),
    }
    return map(chance.choice, choices.get(name, ()))
