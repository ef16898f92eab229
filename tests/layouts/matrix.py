"""The cells of the matrix: each kind of mail, from each box of a layout to each other one.

It does not know how boxes are made, so it runs both in namespaces and on real NFS.
"""

import itertools
import json
from contextlib import ExitStack
from typing import NamedTuple

from layouts.mail import MAIL, TO_SOT_COMM, Mail, not_found
from layouts.sessions import Box, SotCommBox
from netns.boxes import wait_until
from netns.examples import follow_examples


class Cell(NamedTuple):
    mail: Mail
    sender: str
    recipient: str

    def __str__(self):
        return f"{self.mail.name}:{self.sender}>{self.recipient}"


def cells(layout):
    pairs = list(itertools.permutations(layout.homes, 2))
    others = itertools.product(TO_SOT_COMM, layout.homes, layout.sot_comm)
    own = [Cell(mail, sender, to) for mail in MAIL for to, sender in pairs if mail.applies(layout, sender, to)]
    return own + list(itertools.starmap(Cell, others))


class Matrix(ExitStack):
    """A layout that has been set up, with its sessions.

    :param shells: the user's shell on each of the layout's boxes, where sotbus is installed and was never run.
    :param timeout_s: how long mail may take.
    """

    def __init__(self, layout, shells, timeout_s=30):
        super().__init__()
        self.layout, self._shells, self._timeout_s, self._errors = layout, shells, timeout_s, {}

    def __enter__(self):
        if self.layout.examples:
            follow_examples(dict(zip(map(self._shells.get, self.layout.homes), self.layout.examples, strict=True)))
        for name, step in self.layout.steps:
            self._shells[name].run(step)
        with ExitStack() as stack:
            self.boxes = {name: Box(name, self._shells[name], self._timeout_s) for name in self.layout.homes}
            for box in self.boxes.values():
                stack.callback(box.close)
            for box in self.boxes.values():
                box.open_sessions()
            for box in self.boxes.values():
                box.wait_for_links()
            self._sot_comm = {
                name: SotCommBox(self._shells[name], self.layout.hub, SOT07_REDIAL_S=0.1)
                for name in self.layout.sot_comm
            }
            for box in self._sot_comm.values():
                box.wait_for("linked")
            self.push(stack.pop_all())
        return self

    def check(self, cell):
        """Raise the cell's error, if it has one. The first call runs its whole batch."""
        if cell not in self._errors:
            self._run([other for other in cells(self.layout) if self._batch(other) == self._batch(cell)])
        if error := self._errors[cell]:
            raise error

    def check_needs(self):
        """Fail a job on the last box, and check that ``top`` on each other one shows it, and has asked every box."""
        *others, last = self.boxes.values()
        last.terminal.run("run", "--", "false")
        wait_until(lambda: "failed" in last.terminal.run("jobs", "--json"), "the end of the job", self._timeout_s)
        for box in others:
            found = json.loads(box.terminal.run("top", "--json"))
            commands = [need["command"] for need in found["needs"] if need["kind"] in ("job", "unchecked")]
            assert (commands, found["boxes"]) == ([f"sotbus on {last.name} jobs"], len(self.boxes)), found["needs"]
            assert all("unread" in row or row["local"] for row in found["sessions"])
        last.terminal.run("poll", "--wait", "30s")

    def _batch(self, cell):
        names = [*self.boxes, *self._sot_comm]
        return cell.mail, cell.mail.batch(names.index(cell.sender), names.index(cell.recipient), len(self.boxes))

    def _run(self, batch):
        running = {cell: self._exchange(cell) for cell in batch}
        while running:
            actions = set()
            for cell, exchange in list(running.items()):
                try:
                    actions.add(next(exchange))
                except Exception as end:
                    self._errors[cell] = None if isinstance(end, StopIteration) else end
                    del running[cell]
            for action in actions - {None}:
                action()
        if any(map(self._errors.get, batch)):  # the run has failed, so do not let hundreds of cells wait as long
            for box in self.boxes.values():
                box.timeout_s = self._timeout_s / 4

    def _exchange(self, cell):
        mail, sender, recipient = cell.mail, self.boxes[cell.sender], (self.boxes | self._sot_comm)[cell.recipient]
        exchange = mail.exchange if mail.reaches(self.layout, cell.sender, cell.recipient) else not_found
        return exchange(
            sender, recipient, mail.target.format(to=recipient), f"{mail.name}/{sender.name}/{recipient.name}/"
        )
