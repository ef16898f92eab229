"""The cells of the matrix: each kind of mail, from each box of a layout to each other one.

It does not know how boxes are made, so it runs both in namespaces and on real NFS.
"""

import itertools
import json
import re
from contextlib import ExitStack
from typing import NamedTuple

from layouts.layouts import People
from layouts.mail import BETWEEN_PEOPLE, MAIL, TO_SOT_COMM, Everybody, Mail, not_found
from layouts.sessions import Agent, Box, SotCommBox
from netns.boxes import wait_until

EVERYBODY = "everybody"
"""The recipient in the cell of a message to many."""


class Cell(NamedTuple):
    mail: Mail
    sender: str
    recipient: str

    def __str__(self):
        return f"{self.mail.name}:{self.sender}>{self.recipient}"


def cells(layout):
    kinds = BETWEEN_PEOPLE if isinstance(layout, People) else MAIL
    pairs = layout.pairs()
    others = itertools.product(TO_SOT_COMM, layout.homes, layout.sot_comm)
    to_everybody = [(EVERYBODY, sender) for sender in layout.homes]
    own = [
        Cell(mail, sender, to)
        for mail in kinds
        for to, sender in (to_everybody if mail.is_to_many else pairs)
        if mail.applies(layout, sender, to)
    ]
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
        self.layout.set_up(self._shells)
        with ExitStack() as stack:
            self.boxes = {name: Box(name, self._shells[name], self._timeout_s) for name in self.layout.homes}
            for box in self.boxes.values():
                stack.callback(box.close)
            for box in self.boxes.values():
                box.hub = self.boxes[self.layout.find_hub(box.name)]
                box.lab = [other for other in self.boxes.values() if other.user == box.user]
                box.overseen = [other for other in box.lab if other is box or other.name not in self.layout.dialling]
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
        """Fail a job on every box. On each, paste the commands that ``top`` prints for those and for unread mail."""
        for box in self.boxes.values():
            box.terminal.run("run", "--name", f"job-of-{box.node}", "--", "sh", "-c", f"echo job-of-{box.node}; false")
        for box in self.boxes.values():
            listing = ("jobs", "--json", "--node", box.node)
            wait_until(lambda box=box, words=listing: "failed" in box.terminal.run(*words), "its end", self._timeout_s)
        for box in self.boxes.values():
            self._paste_commands(box)
        for box in self.boxes.values():
            box.terminal.read(f"job-of-{box.node}")

    def check_dismissal(self):
        """End an agent that has a job, and dismiss it from another box. This does not wait a minute for its entry."""
        box = next(box for box in reversed(self.boxes.values()) if box.hub is not box)
        agent = Agent(box.hub, "dismissed")
        agent.hook("start")
        job = json.loads(agent.run("run", "--json", "--", "sleep", "600"))
        agent.hook("end")
        on_hub = f"sotbus on {box.hub.node}"
        wait_until(
            lambda: "kept: 1 unfinished job" in box.shell.run(f"{on_hub} human dismiss {agent.handle}", status=None),
            "the dismissal",
            self._timeout_s,
        )
        box.hub.terminal.run("jobs", "cancel", str(job["id"]))
        box.shell.run(f"{on_hub} jobs forget {job['id']}")
        assert "dismissed" not in str(json.loads(box.terminal.run("top", "--json"))["needs"])

    def _paste_commands(self, box):
        hub = box.hub
        own = [other.node for other in self.boxes.values() if other.user == box.user]
        expected = {("job", node): f"job-of-{node}" for node in own}
        expected["mail", hub.node] = f"read-on-{box.node}"
        hub.agent.run("send", "human", expected["mail", hub.node])

        found = json.loads(box.terminal.run("top", "--json"))
        assert sorted((need["kind"], need["node"]) for need in found["needs"]) == sorted(expected), found["needs"]
        assert found["boxes"] == len(own)
        for row in found["sessions"]:
            is_own = row["address"].partition("@")[2] in own
            assert row.get("local") or ("unread" in row) == is_own, row

        commands = re.findall(r"^ +(sotbus .*)", box.terminal.run("top", "--once"), re.MULTILINE)
        assert commands == [line for need in found["needs"] for line in (need["command"], need["dismiss"]) if line]
        for need in found["needs"]:
            command = need["command"]
            assert need["dismiss"] == (command.replace(" log ", " forget ") if need["kind"] == "job" else "")
            output = box.shell.run(f"{command} 2>errors || ! cat errors")  # notes there tell of the other boxes
            assert expected[need["kind"], need["node"]] in output, f"{box.node}$ {command}\n{output}"

    def _batch(self, cell):
        names = [*self.boxes, *self._sot_comm, EVERYBODY]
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
        everybody = Everybody(list(self.boxes.values()), list(self._sot_comm.values()))
        recipients = self.boxes | self._sot_comm | {EVERYBODY: everybody}
        mail, sender, recipient = cell.mail, self.boxes[cell.sender], recipients[cell.recipient]
        exchange = mail.exchange if mail.reaches(self.layout, cell.sender, cell.recipient) else not_found
        return exchange(
            sender, recipient, mail.target.format(to=recipient), f"{mail.name}/{sender.name}/{recipient.name}/"
        )
