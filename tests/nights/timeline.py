"""The true course of a night, from its journal. A period is a set of whole seconds."""

import re
from collections import defaultdict

ERRORS = ("limit", "outage", "login")
GONE = ("died", "ended", "closed")
WHILE_RUNNING = (*ERRORS, "suspended", "blocked", "deaf", "paused")
OBSTACLES = (*GONE, *WHILE_RUNNING)

CHANGES = {
    "started": ((), (*GONE, *ERRORS, "deaf")),
    "exit": (["closed"], WHILE_RUNNING),
    "turn": (["busy"], ["deaf"]),
    "idle": ((), ("busy", "deaf")),
    "output": ((), ERRORS),
    "typed": ((), (*ERRORS, "paused")),
    "dialog": (["blocked"], ()),
    "approved": ((), ["blocked"]),
}
"""The conditions that each entry of an agent begins and ends."""

EVENTS = {
    "kill_agent": (["died"], (*WHILE_RUNNING, "busy")),
    "close_window": (["ended"], (*WHILE_RUNNING, "busy")),
    "terminate_agent": (["ended"], (*WHILE_RUNNING, "busy")),
    "suspend_agent": (["suspended"], ()),
    "continue_agent": ((), ["suspended"]),
    "kill_watcher": (["deaf"], ()),
    "suspend_watcher": (["deaf"], ()),
    "continue_watcher": ((), ["deaf"]),
    "pause": (["paused"], ()),
    "unpause": ((), ["paused"]),
    "fail_model": (["no model"], ()),
    "heal_model": ((), ["no model"]),
    "power_off": (["off"], ()),
    "shut_down": (["off"], ()),
    "boot": ((), ["off"]),
    "sleep": (["off", "offline"], ()),
    "wake": ((), ["off"]),
    "go_online": ((), ["offline"]),
    "cut": (["cut"], ()),
    "connect": ((), ["cut"]),
    "fill_disk": (["full"], ()),
    "free_disk": ((), ["full"]),
}
"""The same for the events of a schedule."""

HALTS = {"power_off": "kill_agent", "shut_down": "terminate_agent"}
"""The events that end all processes of a box, and what each does to its agents."""

NEVER = 10**9


def has_word(text, word):
    return re.search(rf"(?<![\w/]){word}\b", text) is not None


def after_total(period, length_s):
    """Return the second at which a period has added up to a length."""
    return sorted(period)[length_s] if len(period) > length_s else NEVER


def after_unbroken(period, length_s):
    """Return the first second at which a period has lasted for a length without a break."""
    seconds = sorted(period)
    return next(
        (end for start, end in zip(seconds, seconds[length_s:], strict=False) if end - start == length_s), NEVER
    )


class Timeline:
    def __init__(self, layout, entries):
        self.layout, self.entries = layout, sorted(entries, key=lambda entry: entry.at)
        self.dawn, self._spans = int(self.entries[-1].at), defaultdict(list)
        self.agents = sorted({entry.who for entry in self.find("started")})
        for entry in self.entries:
            if entry.kind == "failed":
                self._change(entry.who, entry.at, [entry.error], set(ERRORS) - {entry.error})
            elif change := EVENTS.get(entry.name) or CHANGES.get(entry.kind):
                self._change(entry.who, entry.at, *change)
            if entry.kind == "started":
                self._change(entry.who, entry.at, [entry.box], set(layout.boxes) - {entry.box})
            for name in self.agents if entry.name in HALTS else ():
                if self.place(name, entry.at) == entry.who and int(entry.at) not in self.when(name, *GONE):
                    self._change(name, entry.at, *EVENTS[HALTS[entry.name]])

    def _change(self, who, at, begun, ended):
        if "ended" in begun and int(at) in self.when(self.place(who, at), "full"):
            begun = ["died"]  # its end hook can record nothing
        for condition in (*begun, *ended):
            spans = self._spans[who, condition]
            is_open = spans and spans[-1][1] == NEVER
            if condition in begun and not is_open:
                spans.append([at, NEVER])
            elif condition in ended and is_open:
                spans[-1][1] = at

    def find(self, kind, who=None, word=None, **fields):
        return [
            entry
            for entry in self.entries
            if entry.kind == kind and who in (None, entry.who) and fields.items() <= entry.items()
            if word is None or has_word(entry.text, word)
        ]

    def between(self, start, end=NEVER):
        return set(range(int(start), min(int(end), self.dawn) + 1))

    def episodes(self, who, *conditions):
        return [self.between(*span) for condition in conditions for span in self._spans[who, condition]]

    def when(self, who, *conditions):
        return set().union(*self.episodes(who, *conditions))

    def last_start(self, name, at):
        return [entry for entry in self.find("started", name) if entry.at < int(at) + 1][-1]

    def place(self, name, at):
        return self.last_start(name, at).box

    def connected(self, *boxes):
        """Return the period in which these boxes run, can write, and reach each other."""
        route = self.layout.route(*boxes)
        faults = ("off", "full", "cut", "offline") if len(route) > 1 else ("off", "full")
        return self.between(0).difference(*(self.when(box, *faults) for box in route))

    def reachable(self, name, *boxes):
        """Return the same for these boxes and that of an agent, which may change."""
        return set().union(*(self.when(name, box) & self.connected(box, *boxes) for box in self.layout.boxes))

    def online(self, box):
        return self.between(0) - self.when(box, "off", "offline")
