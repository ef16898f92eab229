"""The stalls of services: requests wait while one is down, keeps dying or finishes none, or its replies wait."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.bus.values import kind_to_skip, parse_message
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.session.node_presence import NodePresence
from sotbus.client.session.service_mark import read_run, service_subject
from sotbus.client.session.status import DOWN_S, DYING_RUNS, NEVER, ObstacleKind, ServiceRun, Status, judge_service
from sotbus.core.send.held import STILL_HELD_S
from sotbus.folder.mailbox import served, shown_replies, streamed
from sotbus.folder.mailbox.reader import UnlockedMailbox
from sotbus.folder.mailbox.results import ResultFolder
from sotbus.folder.mailbox.withdrawals import Withdrawals, marks_folder
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.files import file_version
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.passed import make_token
from sotbus.supervision.expect.request_stage import RECORDED_AS_BEGUN, find_recorded_state
from sotbus.supervision.stalls.replies import UnsentReplies
from sotbus.supervision.stalls.stall import Stall
from sotbus.supervision.stalls.unread import filed_at
from sotbus.supervision.stalls.wording import WorkKind, list_counts
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.errors import ServiceDown

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.errors import SotbusError
    from sotbus.state.sessions.directory import LocalRecipients
    from sotbus.state.sessions.registry_view import RegistrySnapshot
    from sotbus.state.values import Outgoing

RECHECK_S = 60.0
"""Seconds between two reads of a service's mailbox while it has no stall, and between looks while no request waits."""


class _Found(NamedTuple):
    """A service with its mailboxes. ``process`` is a value that changes when it restarts."""

    name: str
    boxes: Sequence[SessionMailbox]
    run: ServiceRun
    process: object


class _Request(NamedTuple):
    """An unfinished request. It may begin until ``ends_at``, in seconds since the epoch.

    ``is_running`` is as its service has last recorded it, and ``has_begun`` also holds after an orderly stop.
    """

    token: str
    filed_at: float
    ends_at: float
    is_running: bool
    has_begun: bool


class _Refusals(NamedTuple):
    """When a node was first and last refused the mail that it holds for a service."""

    first_at: float
    last_at: float


@dataclass
class _Watched:
    """The state of one service, as the node last read it.

    :param lines_done: the number of its mailbox's lines that are read or finished.
    :param version: the versions of its files when they were read, at ``read_at``.
    """

    process: object
    restarts: list[float] = field(default_factory=list)
    requests: list[_Request] = field(default_factory=list)
    replies: UnsentReplies = field(default_factory=UnsentReplies)
    lines_done: int = 0
    active_at: float = 0.0
    version: object = None
    read_at: float = -NEVER
    is_stalled: bool = False

    @property
    def has_work(self) -> bool:
        return bool(self.requests or self.replies.has_any or self.is_stalled)


class ServiceStalls:
    """The source of the stalls of this node's registered services, and of the marked handles that it answers for.

    :param clients: the folder client for each kind of mailbox.
    :param read_registry: returns a recent snapshot.
    """

    def __init__(
        self,
        recipients: LocalRecipients,
        clients: Mapping[RecipientKind, Client],
        read_registry: Callable[[], Awaitable[RegistrySnapshot]],
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._recipients = recipients
        self._processes = recipients.instances.processes
        self._clients = clients
        self._read_registry = read_registry
        self._clock = clock
        self._watched: dict[str, _Watched] = {}
        self._refused: dict[tuple[str, str], _Refusals] = {}  # by the subject, and the node that holds the mail
        self._stalls: list[Stall] = []
        self._check_at = -NEVER
        self._thread = trio.CapacityLimiter(1)

    def failed(self, new: Outgoing, error: SotbusError) -> None:
        """Note a failed send, which may show that another node holds mail for a service that is down."""
        if message.FROM_SERVICE in new.fields:  # its reply may wait now
            self._check_at = -NEVER
        if isinstance(error, ServiceDown) and message.HELD_FOR in new.fields:
            key = service_subject(error.service), new.sender.node
            now = self._clock()
            earlier = self._refused.get(key)
            self._refused[key] = _Refusals(earlier.first_at if earlier else now, now)

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        since = self._clock() - STILL_HELD_S
        self._refused = {key: seen for key, seen in self._refused.items() if seen.last_at > since}
        has_work = any(watched.has_work for watched in self._watched.values())
        if has_work or self._refused or trio.current_time() >= self._check_at:
            snapshot = await self._read_registry()
            self._stalls = await run_in_thread(partial(self._look, snapshot, dict(self._refused)), self._thread)
            self._check_at = trio.current_time() + RECHECK_S
        return self._stalls

    def _look(self, snapshot: RegistrySnapshot, refused: Mapping[tuple[str, str], _Refusals]) -> list[Stall]:
        """Look at each service. This blocks on files."""
        now = self._clock()
        stalls = []
        watched_now = {}
        for service in (*self._registered(), *self._marked(snapshot, now)):
            subject = service_subject(service.name)
            if subject in watched_now:  # the registered service of this name gets the requests
                continue
            watched = self._watched.get(subject) or _Watched(service.process)
            watched_now[subject] = watched
            _follow(watched, service, now)
            holders = {node: seen.first_at for (about, node), seen in refused.items() if about == subject}
            stall = _judge(service, watched, holders, now)
            watched.is_stalled = bool(stall.cause)
            if watched.has_work or not service.run.is_up:
                stalls.append(stall)
        self._watched = watched_now
        return stalls

    def _registered(self) -> Iterator[_Found]:
        """Yield the registered services, except those of agents, whose unread mail is a stall of their session."""
        services = self._recipients.services
        agents = [session.process for session in self._recipients.instances.running() if session.harness]
        for service in services.listed():
            registration = services.registered(service.name)
            if registration is None or services.is_inbox(service.name):
                continue
            if not (service.is_live and registration.process in agents):
                box = SessionMailbox(self._clients[RecipientKind.SERVICE], service.name.lower())
                yield _Found(
                    service.name, [box], ServiceRun(is_up=service.up, is_paused=service.is_paused), registration.process
                )

    def _marked(self, snapshot: RegistrySnapshot, now: float) -> Iterator[_Found]:
        """Yield the marked handles of this host. The comm folder's owner adds those of hosts that run no node."""
        client = self._clients[RecipientKind.HANDLE]
        for handle, entry in Entry.items(snapshot.agents):
            run = read_run(entry, self._processes, now)
            if run is None or not is_handle(handle):
                continue
            is_here = entry.is_on(client.box.declared_host)
            if is_here or not (snapshot.guest or NodePresence(client, entry.host).runs):
                boxes = [SessionMailbox(client, handle)]
                if is_here and self._recipients.instances.knows(entry.instance):
                    boxes.append(SessionMailbox(self._clients[RecipientKind.INSTANCE], entry.instance))
                yield _Found(handle, boxes, run, entry.slot)


def _follow(watched: _Watched, service: _Found, now: float) -> None:
    """Note a restart of a service, and read its mailboxes again if that is due."""
    if service.process != watched.process:
        watched.process = service.process
        _note_restart(watched.restarts, now)
    watched.replies.look((ResultFolder(box.client.folder, box.key) for box in service.boxes), now)
    is_due = watched.is_stalled or not 0 <= now - watched.read_at < RECHECK_S
    request_files: list[str] = []
    progress_files: list[str] = []
    for box in service.boxes:
        folder = box.client.folder
        key = box.key
        request_files += box.path, marks_folder(folder, key)
        progress_files += folder.cursor(key), folder.served_record(key), streamed.position_path(folder, key)
    version = [file_version(path) for path in (*request_files, *progress_files)]
    active_at = min(now, max(map(_modified_at, progress_files)))
    is_sound = service.run.is_up and not watched.is_stalled and not watched.restarts
    if is_sound and now - active_at < RECHECK_S:  # it has no stall, whatever its backlog
        watched.active_at = active_at
    elif is_due and version != watched.version:
        found = [_read_requests(box, now) for box in service.boxes]
        lines_done = sum(done for done, _ in found)
        watched.requests = [request for _, requests in found for request in requests]
        if lines_done != watched.lines_done:
            watched.restarts = []
        watched.lines_done = lines_done
        watched.active_at = active_at
        watched.version = version
        watched.read_at = now
    if not watched.requests:
        watched.restarts = []


def _note_restart(restarts: list[float], now: float) -> None:
    """Add a restart to a series of them, or begin a new series after a long run."""
    if restarts and now - restarts[-1] >= DOWN_S:
        restarts.clear()
    del restarts[1:-DYING_RUNS]  # only the first and the latest matter
    restarts.append(now)


def _modified_at(path: str) -> float:
    try:
        return os.stat(path).st_mtime
    except FileNotFoundError:
        return 0.0


def _read_requests(box: SessionMailbox, now: float) -> tuple[int, list[_Request]]:
    """Return the number of a mailbox's lines that are read or finished, and its unfinished requests."""
    running: Sequence[shown_replies.LineSpan] = ()
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        seen = mailbox.unread()
        with suppress(FileNotFoundError), open(shared_files.open(box.path), "rb") as file:
            running = mailbox.find_running(file.fileno())
            seen.marks = streamed.find_settled(box.client.folder, box.key, mailbox, file.fileno())
    withdrawals = Withdrawals(box.client.folder, box.key)
    steps = served.read(box.client.folder, box.key)
    requests = []
    for number, (line, is_done) in enumerate(seen.flagged_lines(), start=seen.offset + 1):
        mail = None if is_done else parse_message(line, box.key)
        if mail is not None and not kind_to_skip(mail):
            is_running = any(span.before < number <= span.last for span in running)
            token = make_token(line, is_move=False)
            ends_at = now + withdrawals.left_s(mail.stored)
            has_begun = find_recorded_state(steps, number) in RECORDED_AS_BEGUN
            requests.append(_Request(token, filed_at(mail.ts), ends_at, is_running, has_begun))
    lines_done = seen.offset + sum(span.last - span.before for span in seen.marks)
    return lines_done, requests


def _judge(service: _Found, watched: _Watched, holders: Mapping[str, float], now: float) -> Stall:
    """Return a service's stall, which has only a subject if there is nothing to report.

    :param holders: the other nodes that hold mail for it, and since when that is known.
    """
    run = service.run
    unexpired = [request for request in watched.requests if request.ends_at > now]
    waiting = [request for request in unexpired if not (run.is_up and request.is_running)]
    if run.is_up:
        holders = {}
    replies = watched.replies.waiting
    if not (waiting or holders or replies):
        return Stall(service_subject(service.name))
    run.waiting_since = min(now, *(request.filed_at for request in waiting), *holders.values(), *replies.values())
    run.unsent_since = watched.replies.since
    run.active_at = watched.active_at
    run.restarts = watched.restarts
    status = judge_service(run, now)
    if status.obstacle in ("", ObstacleKind.PAUSED):  # its owner knows why requests wait
        return Stall(service_subject(service.name))
    if status.obstacle == ObstacleKind.UNSENT:
        return _build_stall(service, status, [], holders, replies, mark=min(replies.values()))
    oldest_at = min([*(request.filed_at for request in unexpired), *replies.values()], default=0.0)
    return _build_stall(service, status, waiting, holders, replies, mark=oldest_at)


def _build_stall(
    service: _Found,
    status: Status,
    waiting: Sequence[_Request],
    holders: Collection[str],
    replies: Collection[str],
    mark: float,
) -> Stall:
    interrupted = sum(request.has_begun for request in waiting)
    counts = {
        "request": len(waiting) - interrupted,
        WorkKind.INTERRUPTED: interrupted,
        WorkKind.UNSENT_REPLY: len(replies),
    }
    waits = [list_counts(counts), *(f"mail that {node} holds" for node in sorted(holders))]
    return Stall(
        subject=service_subject(service.name),
        cause=status.obstacle,
        name=f"the service {service.name}",
        why=status.sentence(),
        remedy=status.remedy(service.name),
        patience_s=status.patience_s,
        waits=", ".join(filter(None, waits)),
        since=status.since,
        counts_from=max(status.since, service.run.waiting_since) if status.since else 0.0,
        family=status.obstacle if status.obstacle in (ObstacleKind.STUCK, ObstacleKind.UNSENT) else ObstacleKind.DOWN,
        mark=mark,
        is_marked_by_mail=True,
        target=service.name,
        work=frozenset([*(request.token for request in waiting), *holders, *replies]),
    )
