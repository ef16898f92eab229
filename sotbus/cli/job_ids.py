"""The IDs by which commands name jobs: ``7`` and ``slurm:4711`` on this box, and ``gpu:7`` on another."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from sotbus.bus.feed.scope import is_agent
from sotbus.bus.jobs import source
from sotbus.cli import caller
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import BadRequest, Refused
from sotbus.machine.text import quoted
from sotbus.plugin.own_node import own_node_name

if TYPE_CHECKING:
    from sotbus.admin.link.own_boxes import OwnBoxes
    from sotbus.admin.link.remote_command import SshRoute
    from sotbus.client.session.client import Client
    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.wire.oversight import OwnBox


class JobIds:
    """The reader and writer of job IDs for one command. *Errors*: SotbusError."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._routes: dict[str, SshRoute] = {}

    @cached_property
    def schedulers(self) -> dict[str, GuardedScheduler]:
        from sotbus.bus.jobs.submission import load_schedulers  # slow to import, and a plain number does not need it

        return load_schedulers(self._client)

    @cached_property
    def _boxes(self) -> OwnBoxes:
        from sotbus.admin.link.own_boxes import OwnBoxes  # slow to import, and a plain number does not need it

        return OwnBoxes(self._client.box, make_node_client(self._client))

    @cached_property
    def _own_node(self) -> str:
        return own_node_name(self._client)

    def format(self, number: int, box: OwnBox | None = None) -> str:
        """Return the ID of a job of this box or another, as the caller would type it."""
        if box is not None and not box.is_here:
            return source.id_prefix(box.box, box.node, self.schedulers) + str(number)
        if caller.called_as:
            return source.id_prefix(caller.called_as, self._own_node, self.schedulers) + str(number)
        return str(number)

    def locate(self, typed: str) -> tuple[str, str]:
        """Return the box that an ID names, or ``""`` for this one, and the job's ID there."""
        box, colon, job = typed.partition(":")
        if not colon or source.is_kind(box, self.schedulers):
            return "", typed
        if self.is_this_box(box):
            return "", job
        if box not in self._routes:
            self._routes[box] = self._boxes.route(box)
        return box, job

    def is_this_box(self, name: str) -> bool:
        """Check whether a name means this box. *Errors*: Refused if an agent names another."""
        if name == caller.called_as or self._boxes.is_this_box(name):
            return True
        if is_agent(self._client):  # a permission rule may allow it every form of these commands
            why = f"an agent reaches only the jobs of its own box, and {quoted(name)} is not that"
            raise Refused(why, "op_denied", hint="ask your user, or an agent on that box")
        return False

    def build_ssh_line(self, box: str, words: list[str]) -> list[str]:
        """Return the command that runs ``sotbus WORDS`` on a box that :meth:`locate` has returned."""
        from sotbus.cli.on import build_line

        return build_line(self._routes[box], words)

    def find_number(self, name: str) -> int:
        """Return the number of a job of this box, given that or the name under which it is tracked.

        Of several with that name, it is the latest of the unfinished ones, or else the latest.
        """
        if (number := source.parse_number(name)) is not None:
            return number
        kind, typed = source.split(name, self.schedulers)
        scheduler = self.schedulers.get(kind)
        jobs = make_node_client(self._client).jobs()
        name = source.join(kind, scheduler.assume(typed).id) if scheduler else name
        is_other_name = scheduler and not source.cluster_of(kind) and all(job.source != name for job in jobs)
        if scheduler and is_other_name and (status := scheduler.find(typed)):  # 'track' has stored this ID
            name = source.join(kind, status.id)
        if found := [(not job.outcome, job.id) for job in jobs if job.source == name]:
            return max(found)[1]
        hint = (
            "run 'sotbus jobs' to list jobs; to cancel a part of one, use the batch system's own command, and for its "
            "log, add --task to the whole job's ID"
        )
        raise BadRequest(f"no job is tracked as {quoted(name)}", hint=hint)
