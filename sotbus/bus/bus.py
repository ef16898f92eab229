"""The Python API: ``async with sotbus.open_bus() as bus`` (trio).

    async with sotbus.open_bus(name="worker") as bus:
        await bus.send("@api-vm", "ready")
        async for message in bus.messages():
            print(message.sender, message.text)

Blocking calls (locks, disks, mounts) run in at most three worker threads per bus: one sends, one reads, and one
keeps the handle live. See ``docs/python-api.md`` for examples.
"""

from __future__ import annotations

import logging
import math
import os
import time
import weakref
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, TypeVar, Unpack

import trio

from sotbus.bus.arguments import read_flag, read_seconds, read_whole_seconds
from sotbus.bus.asks import Ask, Asks
from sotbus.bus.blocking import (
    MailboxReader,
    mark_shown,
    open_mailboxes,
    pass_over_returned,
    update_presence,
    warn_if_outranked,
)
from sotbus.bus.keywords import read_keywords, takes_options
from sotbus.bus.mail import Mail
from sotbus.bus.mailer import Mailer, may_be_plain
from sotbus.bus.program import client_maker, not_joined
from sotbus.bus.refusals import classify
from sotbus.bus.server import Server, is_served_here
from sotbus.bus.service import ServeOptions, Service, read_options
from sotbus.bus.service_reader import ServiceReader
from sotbus.bus.values import (
    Agent,
    JobInfo,
    Message,
    MessageReceipt,
    Outcome,
    Recipient,
    Replier,
    Sent,
    make_agent,
    make_outcome,
    make_sent,
    parse_message,
)
from sotbus.client.asking import SentQuestion, question_s
from sotbus.client.connection import is_stopping
from sotbus.client.ended_waits import WaitEnder
from sotbus.client.fan_out import gather_replies, send_copies
from sotbus.client.kept import KeptConnections, ReplyWaits
from sotbus.client.session import join as membership
from sotbus.client.session import register
from sotbus.client.session.anonymous import default_name
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.client import NO_HANDLE
from sotbus.client.session.mail import Mailboxes, mailboxes, merged
from sotbus.client.session.outbox import touch
from sotbus.client.session.record import own_record_path
from sotbus.client.session.selection import select
from sotbus.client.waiting import POLL_S, no_reply_note
from sotbus.client.watch import MailWatch
from sotbus.errors import BadRequest, FolderError, MountHung, NeedsNode, NotJoined, Refused, SotbusError
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.threads import DISK_S, Worker, mount_limiter, run_in_thread
from sotbus.wire.fan_out import SendManyRequest
from sotbus.wire.message import check_text, stamp, to_valid_unicode, wrong_type
from sotbus.wire.operations import AckRequest, MessageRequest, SendRequest, TrackRequest
from sotbus.wire.sending import AskKeywords, GatherKeywords, PublishKeywords, ReplyKeywords, SendKeywords
from sotbus.wire.subcodes import NO_WAY_BACK
from sotbus.wire.topics import read_topic

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager

    from sotbus.client.fan_out import CopyAnswer, TakeCopy
    from sotbus.client.session.client import Client
    from sotbus.wire.fan_out import CopyResult
    from sotbus.wire.results import SendResult

Filings = list[tuple[str, SotbusError | None]]
Agents = list[Agent]
Outcomes = list[Outcome]

R = TypeVar("R", bound=MailboxReader)

TOUCH_EVERY_S = 5.0
"""Minimum seconds between two updates of the handle's ``last_seen`` time in the registry.

Each update rewrites the registry file, and keeps the handle live for 600 s.
"""

HEARTBEAT_S = 120.0
"""Seconds between two updates of the handle's ``last_seen`` time in the registry while the bus is idle.

This is well within the 600 s after which a handle counts as stale.
"""

NODE_RETURN_S = 60.0
"""Maximum seconds for which ``ask`` waits for a node that has stopped, before its question is sent."""

NOT_TRIO = "sotbus.open_bus needs trio; use sotbus.aio.open_bus with asyncio, or sotbus.sync.open_bus without either"

CLOSED = "this bus is closed; open a new one"

FORKED = "this bus belongs to the parent process; open a new one after a fork"

log = logging.getLogger("sotbus.bus")


def open_bus(
    name: str | None = None,
    *,
    comm_home: str | None = None,
    config: str | None = None,
    project: str | None = None,
    expertise: Sequence[str] = (),
    notify: Callable[[str], None] = log.warning,
) -> AbstractAsyncContextManager[Bus]:
    """Open a bus, as an async context manager.

    :param name: join as this handle, in a separate session. By default the program acts as the session that it
        runs in. If that has not joined, the bus is anonymous: it can send and ask, but has no mailbox.
    :param comm_home: the comm folder; default ``$SOT_COMM_HOME``, the config's, or ``~/.sot-comm``.
    :param config: the configuration file; default ``$SOTBUS_CONFIG`` or the usual paths.
    :param project: a folder in the project to act for; default the working directory.
    :param expertise: with a name, the topics at which :meth:`Bus.publish` reaches this program.
    :param notify: receives notes and warnings for the user; may be called from any thread.

    The handle is live while the block runs, and for ten minutes more. The program keeps it after the block, so that
    mail waits for the next run; ``sotbus leave --name`` releases it.

    *Errors*: ConfigError, PluginError, FolderError, BadHandle; NotJoined if the session has lost its handle; SlotTaken
    if another live process on this box has the name, or another host of the comm folder serves it; RegistryUnreadable,
    RegistryWriteFailed.
    """
    make = client_maker(name=name, comm_home=comm_home, config=config, project=project, notify=notify)
    return open_bus_over(make, join=name, expertise=expertise)


@asynccontextmanager
async def open_bus_over(
    make: Callable[[], Client], *, join: str | None = None, expertise: Sequence[str] = ()
) -> AsyncIterator[Bus]:
    """Open a bus like :func:`open_bus`, but with a custom client factory.

    :param make: returns a new :class:`Client` for this session. It is called in a worker thread, once for each of the
        bus's three threads.
    :param join: the handle to join as, or None to use the handle that the session already has, if any.
    """
    _check_trio()
    alone = trio.CapacityLimiter(1)
    clients = await run_in_thread(lambda: [make() for _ in range(3)], alone)
    sending, reading, _ = clients
    folder, settings = sending.folder, sending.settings
    try:
        limiter = await mount_limiter(folder.root)
    except OSError as error:
        raise FolderError(f"the comm folder {folder.root} cannot be read: {error.strerror or error}") from error
    entering_s = settings.lock_wait_s + settings.touch_wait_s
    queue_s = 0.0
    if join is not None:  # allow for queueing behind other joins, so that it is not reported as a hung mount
        queue_s = await run_in_thread(partial(sending.registry.lock.extra_wait_s, membership.QUEUE_S), alone)
    worker = Worker(limiter, entering_s + DISK_S, entering_s + queue_s + settings.mount_wait_s)
    handle = await worker.run(partial(_enter, sending, join, expertise))
    if not handle:
        script = await worker.run(partial(default_name, sending))
        anonymous = Bus("", limiter, clients, Mailboxes(), script)
        try:
            yield anonymous
        finally:
            anonymous._close()
        return
    boxes = await worker.run(partial(open_mailboxes, reading, handle))
    if boxes.missing and not (boxes and boxes[0].owner == handle):
        raise boxes.missing
    bus = Bus(handle, limiter, clients, boxes)
    scope = trio.CancelScope()
    # Not a nursery: that would wrap every exception of the caller's block into a group.
    trio.lowlevel.spawn_system_task(bus._keep_live, scope, name=f"keeps @{handle} live")
    try:
        yield bus
        await bus._last_touch()
    finally:
        scope.cancel()
        bus._close()


def _check_trio() -> None:
    """Raise RuntimeError if called outside a trio task."""
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        raise RuntimeError(NOT_TRIO) from None


def _check_texts(**texts: object) -> None:
    """Raise TypeError if any argument is not a str."""
    for name, value in texts.items():
        if not isinstance(value, str):
            raise wrong_type(name, value)


def _read_wait(given: object) -> float:
    """Return the argument ``wait_s``, in seconds. *Errors*: TypeError, ValueError."""
    wait_s = read_seconds("wait_s", given, "seconds, or math.inf for no limit")
    if not wait_s >= 0:
        raise ValueError(f"wait_s must be 0 or more, not {given}")
    return wait_s


def _request(to: str, text: str, options: Mapping[str, object]) -> SendRequest:
    """Validate the arguments of :meth:`Bus.send` and build its request. *Errors*: TypeError, ValueError."""
    _check_texts(to=to, text=text)
    return SendRequest(to, text, **read_keywords(options))


def build_question(address: str, text: str, wait_s: float, options: Mapping[str, object]) -> SendRequest:
    """Validate the arguments of :meth:`Bus.ask` and build its request. *Errors*: TypeError, ValueError."""
    _check_texts(address=address)
    wait_s = _read_wait(wait_s)
    request = _request(address, text, options)
    request.wait_s = question_s(wait_s)
    return request


def _enter(client: Client, join: str | None, expertise: Sequence[str]) -> str:
    """Create the folder of inboxes if needed, mark the session's handle as live, and return the handle. This blocks.

    If ``join`` is given, join under that handle. Otherwise use the handle that the session already has, or return
    ``""`` if it has none.
    """
    client.ensure()
    if join is not None:
        asked = partial(register.held_by_row, client)
        if isinstance(expertise, str):
            expertise = register.parse_expertise(expertise)
        is_new_run = not os.path.exists(own_record_path(client))
        handle = membership.join(client, name=join, expertise=list(expertise), ask=asked).handle
        register.register(client, handle)
        if is_new_run:  # otherwise another bus of this process may be reading
            pass_over_returned(client, handle)
        return handle
    agents = client.registry.agents()
    try:
        handle = client.identity(agents, adopt=True).handle
    except NotJoined as error:
        if error.subcode != NO_HANDLE:
            raise
        return ""
    touch(client, handle, agents)
    return handle


class Bus(Replier):
    """An open bus, returned by :func:`open_bus`. ``handle`` is this program's handle, without the ``@``.

    An anonymous bus has the handle ``""``. It gets replies only from :meth:`ask` and :meth:`gather`. The methods that
    need a mailbox or a handle raise NotJoined.

    Any task in the trio run may use it. Plain mail is serialised, and so are reads. Sends through the node run
    concurrently, over one connection that stays open until the bus is closed.

    *Errors* of every method: RuntimeError outside of a trio task; TypeError for an argument of the wrong type;
    :class:`BadRequest` after the bus is closed; :class:`MountHung` if the folder's file system does not respond within
    the lock timeout plus ``comm.mount_wait_s`` (10 s).
    """

    def __init__(
        self,
        handle: str,
        limiter: trio.CapacityLimiter,
        clients: Sequence[Client],
        boxes: Mailboxes,
        script: str | None = None,
    ) -> None:
        sending, reading, keeping = clients
        settings = sending.settings
        self.handle = handle
        self._script = script  # an anonymous bus's name, which is the ``sender`` of each of its requests
        self._mailer = Mailer(sending, handle)
        self._boxes = boxes
        self._reading = reading
        self._update_presence = partial(update_presence, keeping, handle, partial(is_served_here, keeping, handle))

        def worker(wait_s: float) -> Worker:
            return Worker(limiter, wait_s + DISK_S, wait_s + settings.mount_wait_s)

        self._send_worker = worker(settings.inbox_lock_wait_s)
        self._node = make_node_client(sending, handle)
        self._kept = KeptConnections(self._node, self._send_worker.run)
        self._read_worker = worker(settings.inbox_read_wait_s)
        self._replies = ReplyWaits(self._node, self._read_worker.run)
        self._waits = WaitEnder(lambda: sending)
        self._keep_worker = worker(settings.touch_wait_s)
        self._polling = trio.Lock()
        self._used = trio.Event()
        self._mail: weakref.WeakSet[Mail] = weakref.WeakSet()
        self._asks = Asks()
        self._unreplied: set[str] = set()
        self._servers: set[Server] = set()
        self._pid = os.getpid()
        self._open = True

    def __repr__(self) -> str:
        state = "" if self._open else " (closed)"
        who = f"@{self.handle}" if self.handle else "anonymous"
        return f"<Bus {who} in {self._reading.folder.root}{state}>"

    @takes_options(SendKeywords)
    async def send(self, to: str, text: str, **options: Unpack[SendKeywords]) -> Sent:
        """Send a message, by filing (storing) it in the recipient's mailbox.

        :param to: ``@handle``, or an address. An address, and each of the options, needs the node.

        *Durability*: when this returns, the line is on disk.
        *Errors*: BadRequest, TooLarge, BadHandle; NotHere, NoLiveSession; NotJoined if this session has lost its
        handle; InboxLockHeld after ``inbox_lock_wait_s`` (2 s); FilingFailed; NeedsNode;
        Refused by the node. In each case nothing was filed, unless the error has ``outcome_unknown``.
        *Cancellation*: a send that has not begun files nothing. One that has begun completes and returns its
        result. Cancelled is raised only if the mount hangs for longer than the lock timeout plus 5 s; the whole message
        may then have been filed. A send to an address waits up to 20 s for the node.
        """
        self._check_open()
        return await self._send(_request(to, text, options))

    async def _send(self, request: SendRequest) -> Sent:
        ts = stamp(self._reading.clock())
        sent = await self._submit(request)
        if request.expect_s and (note := no_reply_note(sent)):
            self._reading.notify(note)
        return make_sent(sent, ts)

    async def _submit(self, request: SendRequest) -> SendResult:
        request.sender = self._script
        check_text(request.text, self._reading.settings.max_text_bytes)
        try:
            return await self._pass_on(request)
        except Refused as error:
            classify(error, request)
            raise
        finally:
            self._used.set()

    async def _pass_on(self, request: SendRequest) -> SendResult:
        """Do as :meth:`Mailer.send`. While that would only call the node, use the open connection and no thread."""
        if not may_be_plain(request):
            return await self._kept.call(request)
        send = partial(self._mailer.send, request)
        if self._mailer.prefers_node:
            try:
                return await self._kept.call(request, send)
            except Refused as error:
                self._mailer.prefers_node = False
                if not error.unattested:
                    raise
        return await self._send_worker.run(send)

    @takes_options(AskKeywords)
    async def ask(
        self, address: str, text: str, wait_s: float = math.inf, **options: Unpack[AskKeywords]
    ) -> Message | None:
        """Send a message and return the first reply; None if there is none within ``wait_s`` seconds.

        This method needs the node, even for ``@handle``. :meth:`poll` and :meth:`messages` return the reply too, with
        ``unread`` false. The reply no longer wakes the session or counts as unread. If no link can carry a reply, this
        logs a warning and returns None at once.

        A service does not begin the request after the wait has ended. After a timeout, :meth:`receipt` says whether it
        ``will not run`` or ``may have begun``. A question to anybody else stays, and its reply arrives as mail.
        The wait ends early if an agent has finished without replying. The receipt then says ``turn_ended``.

        :param id: the message's ID, for :meth:`receipt`. A repeat sends nothing.
        :param key: as for :meth:`send`. A repeat returns the reply to the first call's message, or sends a new one if
            that will not run.
        :param expires_s: let a service begin the request for this many seconds instead, however long the wait is.
        :param hold: as for :meth:`send`. The wait goes on while the message is held.

        *Errors*: as :meth:`send`. An error during the wait says that the message was sent, and has ``outcome_unknown``.
        The exception is Refused with the code ``returned``, which says that a held message was returned.
        *Cancellation*: ends the wait as a timeout does, which takes at most 5 s.
        """
        ask = Ask()
        reply = await self._fetch_reply(ask, build_question(address, text, wait_s, options))
        if reply is None:
            return None
        await self._accept_reply(ask, reply)
        return replace(reply, bus=self)

    async def _fetch_reply(self, ask: Ask, request: SendRequest) -> Message | None:
        """Send a question and wait for its reply. If there is one, the caller must accept it or end ``ask``."""
        self._check_open()
        reply = None
        send = partial(self._send_question, ask)
        self._asks.begin(ask)
        try:
            asked_at = time.monotonic()
            async with self._waits.waiting() as wait:
                request.wait_id = wait.id
                question = SentQuestion(request, await send(request), asked_at, notify=self._reading.notify)
                answer = await question.wait_for_answer(self._replies.first, send)
                wait.is_settled = answer.is_settled
            if answer.line:
                reply = parse_message(answer.line.encode(), "")
        finally:
            if reply is None:
                self._asks.end(ask)
        return reply

    async def _send_question(self, ask: Ask, request: SendRequest) -> SendResult:
        with self._asks.sending(ask):
            sent = await self._submit_question(request)
            self._asks.note_sent(ask, sent.id, request.id)
        if note := no_reply_note(sent, is_anonymous=not self.handle):
            self._reading.notify(note)
        return sent

    async def _submit_question(self, request: SendRequest) -> SendResult:
        """Send a question. If the node that this bus has used is away, spend some of the wait on its return."""
        end = trio.current_time() + request.wait_s
        last_attempt_at = min(end, trio.current_time() + NODE_RETURN_S) - POLL_S
        while True:
            try:
                return await self._submit(request)
            except SotbusError as error:
                is_away = isinstance(error, NeedsNode) or is_stopping(error)
                if not (is_away and self._kept.has_connected) or trio.current_time() > last_attempt_at:
                    raise
            await trio.sleep(POLL_S)
            self._check_open()
            request.wait_s = question_s(end - trio.current_time())

    async def _accept_reply(self, ask: Ask, reply: Message) -> None:
        """Mark a reply as returned, and end its call."""
        try:
            await self._mark_returned(reply)
        finally:
            self._asks.end(ask, reply)

    async def _mark_returned(self, reply: Message) -> None:
        """Mark a reply in its mailbox. If that fails, it stays unread. This cannot be cancelled."""
        if not self._boxes:
            return
        with suppress(SotbusError), trio.CancelScope(shield=True):
            await self._read_worker.run(partial(mark_shown, self._boxes, reply))

    @takes_options(PublishKeywords)
    async def publish(
        self, topic: str, text: str, *, node: str = "", colleagues: bool = False, **options: Unpack[PublishKeywords]
    ) -> Outcomes:
        """Send a copy to every other running session and service with a topic. Nothing is kept for later ones.

        Return an entry for each recipient and for each box that could not be asked; none if nobody listens. A failed
        copy is also logged. The other options are those of :meth:`send`, and apply to each copy.

        :param node: only on this node, given by name, nickname or host.
        :param colleagues: also on other people's boxes.

        *Errors*: BadRequest, TooLarge; NeedsNode; Refused, also if a rate limit refuses any copy. Nothing was sent,
        unless the error has ``outcome_unknown``.
        *Cancellation*: a send that has begun goes on in the node.
        """
        request = self._request_for_many(topic, node, colleagues, _request("", text, options))
        ts = stamp(self._reading.clock())
        copies: list[CopyResult] = []
        await self._send_copies(request, copies.append)
        return [make_outcome(copy, ts) for copy in copies]

    async def _send_copies(self, request: SendManyRequest, take: TakeCopy) -> None:
        """Do as :func:`send_copies`, and log the failures, since a program may ignore the results."""

        def log_and_take(copy: CopyResult) -> None:
            if copy.sent is None and not copy.roams:
                self._reading.notify(f"the message on '{request.topic}' failed for {copy.to}: {copy.detail}")
            take(copy)

        await send_copies(self._kept.call, request, log_and_take)

    @takes_options(GatherKeywords)
    async def gather(
        self,
        topic: str,
        text: str,
        wait_s: float = math.inf,
        *,
        node: str = "",
        colleagues: bool = False,
        **options: Unpack[GatherKeywords],
    ) -> Outcomes:
        """Ask every other running session and service with a topic, and wait until all have replied, or for ``wait_s``.

        The entries are those of :meth:`publish`, with the replies, in the order of arrival. As with :meth:`ask`, a
        reply no longer counts as unread, and one that reports a failure has :attr:`Message.error`.

        :param node: as for :meth:`publish`.
        :param colleagues: as for :meth:`publish`.

        *Errors*: as :meth:`publish`.
        *Cancellation*: ends the wait as a timeout does. :meth:`poll` returns all replies, those so far with ``unread``
        false.
        """
        wait_s = _read_wait(wait_s)
        request = self._request_for_many(topic, node, colleagues, build_question("", text, wait_s, options))
        ts = stamp(self._reading.clock())
        outcomes: Outcomes = []
        ask = Ask()

        async def send(request: SendManyRequest, take_copy: TakeCopy) -> None:
            def note(copy: CopyResult) -> None:
                if copy.sent is not None:
                    ask.question_ids.add(copy.sent.id)
                take_copy(copy)

            with self._asks.sending(ask):
                await self._send_copies(request, note)

        async def take(response: CopyAnswer) -> None:
            reply = parse_message(response.line.encode(), "") if response.line else None
            if reply is not None:
                await self._mark_returned(reply)
                self._asks.note_answered(ask, reply)
                reply = replace(reply, bus=self)
            outcomes.append(replace(make_outcome(response.copy, ts), reply=reply, error=response.error))

        self._asks.begin(ask)
        try:
            async with self._waits.waiting() as wait:
                request.message["wait_id"] = wait.id
                await gather_replies(send, self._replies, request, wait_s, take, notify=self._reading.notify)
                wait.is_settled = all(outcome.reply for outcome in outcomes)
        finally:
            self._asks.end(ask)
        return outcomes

    def _request_for_many(self, topic: str, node: str, colleagues: bool, message: SendRequest) -> SendManyRequest:
        self._check_open()
        _check_texts(topic=topic, node=node)
        colleagues = read_flag("colleagues", colleagues)
        topic = read_topic(topic)
        check_text(message.text, self._reading.settings.max_text_bytes)
        self._used.set()
        return SendManyRequest(replace(message, sender=self._script).payload(), topic, node, colleagues)

    @takes_options(ReplyKeywords)
    async def reply(self, message: Message, text: str, **options: Unpack[ReplyKeywords]) -> Sent:
        """Reply to the session that sent a message, or else send to its handle.

        The handle is used if the message has no ID, or if no node can carry a reply by ID, as on a compute node.

        :param expect_s: as for :meth:`send`.
        :param hold: as for :meth:`send`.

        *Durability*, *Errors* and *Cancellation*: as :meth:`send`. Also Refused with the code ``not_recipient`` if
        ``message`` was sent to another session, or ``gone`` if its sender has ended permanently. With ``gone``, the
        reply is not delivered, but is kept in the message's thread.
        """
        self._check_joined()
        handle = message.stored.format_parts().sender
        if not message.id:
            return await self.send(f"@{handle}", text, **options)
        request = _request("", text, options)
        request.re = message.id
        try:
            sent = await self._send(request)
        except (NeedsNode, Refused) as error:
            has_no_way = isinstance(error, NeedsNode) or error.unattested or error.subcode == NO_WAY_BACK
            if not (has_no_way and is_handle(handle)):
                raise
            sent = await self.send(f"@{handle}", text, **options)
        self._unreplied.discard(message.id)
        return sent

    async def ack(self, message: Message, note: str = "") -> None:
        """Acknowledge a message. Its sender sees the acknowledgement in the message's receipt, and gets no mail.

        *Durability*: on disk when this returns.
        *Errors*: BadRequest for a message without an ID; NeedsNode; Refused.
        """
        self._check_joined()
        if not message.id:
            raise BadRequest("only a message with an ID can be acknowledged; this one was sent to a handle")
        await self._kept.call(AckRequest([message.id], note))

    async def receipt(self, message_id: str) -> MessageReceipt:
        """Return the state of a message that this session has sent or received. *Errors*: NeedsNode; Refused."""
        self._check_open()
        found = await self._kept.call(MessageRequest(self._asks.first_id(message_id), self._script))
        facts = tuple((str(fact.state), fact.at, fact.by) for fact in found.facts)
        return MessageReceipt(found.id, str(found.state), found.address, facts)

    async def track(self, job: str, *, name: str = "", to: str = "", expect_s: float | None = None) -> JobInfo:
        """Track a process or a batch job. When it ends, this session gets one message, with a :attr:`Message.notice`.

        :param job: ``pid:PID``, or a scheduler's job such as ``slurm:4711`` or ``slurm:4711@hpc``.
        :param name: a label for the job.
        :param to: ``@handle`` or an address that gets the message instead of this session.
        :param expect_s: also get one notice if the job has not ended within this many seconds, or can never start. With
            it, ``job`` may be the number of a tracked job, which gets this new time.

        *Durability*: the job is stored when this returns. Tracking it again for the same recipient returns that job.
        *Errors*: NeedsNode; Refused if the job or ``to`` is unknown, or the node tracks too many jobs.
        *Cancellation*: a request that was sent waits up to 20 s for the node.
        """
        self._check_joined()
        _check_texts(job=job, name=name, to=to)
        self._used.set()
        expect_s = read_whole_seconds("expect_s", expect_s)
        request = TrackRequest(job, to_valid_unicode(name), to, needs_session=True, expect_s=expect_s)
        found = await self._kept.call(request)
        return JobInfo(found.id, found.name, found.source, found.state, found.outcome, found.log)

    async def recipients(self, *, status: str = "", name: str = "", topic: str = "") -> tuple[Recipient, ...]:
        """Return the recipients of this node and of the peers that answered, live ones first.

        A session and its handle have an entry each.

        :param status: only those that are ``live``, ``busy``, ``parked`` or ``idle``.
        :param name: only those whose name, handle, label or ID contains this text, in any case.
        :param topic: only those with this topic, in any case.

        *Errors*: NeedsNode; Refused; BadRequest for an unknown status.
        """
        self._check_open()
        _check_texts(status=status, name=name, topic=topic)
        listed = await self._read_worker.run(lambda: self._node.recipients("", status, name, topic))
        return tuple(
            Recipient(str(row.kind), row.address, row.live, row.label, str(row.state), tuple(row.topics))
            for row in listed
        )

    async def resolve(self, address: str) -> Recipient:
        """Return the recipient that an address or ``@handle`` names, without sending anything.

        *Errors*: NeedsNode; Refused if no recipient matches, or several do (see its ``candidates``).
        """
        self._check_open()
        _check_texts(address=address)
        found = await self._read_worker.run(partial(self._node.resolve, address))
        return Recipient(str(found.kind), found.address, found.live)

    async def broadcast(self, text: str) -> Filings:
        """Send a copy of a message to every other handle, as plain mail.

        Return each recipient's handle, paired with None on success or with the error that its copy failed with.

        *Errors*: BadRequest, TooLarge, NotJoined: nothing was filed.
        *Cancellation*: between recipients; copies that were already filed remain.
        """
        self._check_joined()
        _check_texts(text=text)
        check_text(text, self._reading.settings.max_text_bytes)

        def send_copy(to: str) -> None:
            self._mailer.outbox().send(to, text, broadcast=True)

        filings: Filings = []
        try:
            for to in (await self._send_worker.run(self._mailer.outbox)).others():
                try:
                    await self._send_worker.run(partial(send_copy, to))
                except SotbusError as error:
                    filings.append((to, error))
                else:
                    filings.append((to, None))
        finally:
            self._used.set()
        return filings

    @asynccontextmanager
    async def poll(self, wait_s: float = 0) -> AsyncIterator[Sequence[Message]]:
        """Yield the new messages, oldest first: ``async with bus.poll() as messages``.

        :param wait_s: how long to wait for a message if there is none.

        The messages are marked as read when the block ends without an exception. Otherwise they are returned again, so
        each is handled at least once.

        *Errors*: InboxBusy after ``inbox_read_wait_s`` (3 s): poll again; NotJoined; SotbusError if the inbox cannot
        be read or, at the end of the block, the cursor cannot be written.
        *Cancellation*: no message is marked as read.
        """
        await self._wait_for_mail(wait_s)
        async with self._polling:
            messages, confirm = await self._unread()
            yield messages
            await confirm()

    async def _wait_for_mail(self, wait_s: float) -> None:
        self._check_joined()
        if _read_wait(wait_s) != 0:
            with closing(self.messages(wait_s)) as mail:
                await anext(mail, None)  # only waits: the message stays unread

    async def _unread(self) -> tuple[Sequence[Message], Callable[[], Awaitable[None]]]:
        """Return the new messages, and a function that marks them as read."""
        self._used.set()
        readers, run = self._readers(MailboxReader), self._read_worker.run
        read = [await run(reader.read) for reader in readers]
        found = list(merged((messages for _, messages in read), lambda message: message.stored))
        if self._boxes.missing:  # the state folder was unavailable; check whether it is back
            self._boxes.missing = (await run(partial(mailboxes, self._reading, self.handle))).missing
            self._boxes.check(self._reading.notify, has_mail=bool(found))

        async def confirm() -> None:
            for reader, (seen, _) in zip(readers, read, strict=True):
                await run(partial(reader.advance, seen))

        return [await self._receive(message) for message in found], confirm

    def messages(self, wait_s: float = math.inf) -> Mail:
        """Iterate over new messages as they arrive: ``async for m in bus.messages()``.

        :param wait_s: end the iteration if the next message takes longer than this.

        A message is marked as read when the next one is requested. A program that dies, raises or leaves the loop while
        it handles a message gets that one again, and only that one: each is handled at least once.

        *Errors* of an iteration: NotJoined if this session has lost its handle; SotbusError if the inbox
        cannot be read or the cursor cannot be written. The iteration may be continued after that. RuntimeError if
        another task is waiting on the same iterator.
        *Cancellation*: the message that is being handled, or the next one, is returned again.
        """
        self._check_joined()
        wait_s = _read_wait(wait_s)
        self._boxes.check(self._reading.notify, has_mail=True)
        worker = self._read_worker
        watch = MailWatch(self._boxes, worker)
        mail = Mail(self._readers(MailboxReader), worker, watch, self._receive, wait_s)
        self._mail.add(mail)
        return mail

    async def serve(
        self, handler: Callable[[Message], Awaitable[str | None]], workers: int = 1, *, repeat: bool = False
    ) -> None:
        """Answer requests until this call is cancelled, the bus is closed, or a newer call takes over.

        :param handler: takes a request, and returns the text of its reply, or None. Then only a question gets a reply,
            which is empty. If it raises, that is logged, and the asker gets a reply with :attr:`Message.error`.
        :param workers: how many requests are handled at once.
        :param repeat: run an interrupted request again at the next start. Pass it only if the handler is safe to
            repeat. A request that was running alone at three deaths gets an error reply instead.

        Replies, broadcasts, notices and expired requests are skipped. Mail without an ID is handled, but not answered.
        Problems are logged to ``sotbus.bus``. The name of a named bus is watched as a service from now on, and is
        ``up`` while this call runs. After ``sotbus pause``, no request begins until ``sotbus resume``.

        A mailbox has one server. If this process already serves it, on any bus, this call takes over: the older one
        returns once its running handlers have finished, and this one begins then.

        *Durability*: a request begins at most once, even after a power loss. One that was interrupted gets an error
        reply at the next start, and the owner's inbox is told unless an asker waits for that. A handler's result is
        stored, and its reply is resent until it is filed or refused for good.
        *Errors*: NotJoined if this session has lost its handle or service; Conflict if another process serves it.
        *Cancellation*: begins no more requests, and gives running handlers 5 s to return. Then it cancels them, and
        their requests count as interrupted. A reply that is being sent is awaited, as in :meth:`send`.
        """
        self._check_joined()
        options = read_options(handler, workers, repeat)
        self._boxes.check(self._reading.notify, has_mail=True)
        server = Server(self._reading, self._boxes, partial(self._make_service, handler, options), self._announce)
        self._servers.add(server)
        try:
            with suppress(SotbusError, OSError):  # only advice
                await self._read_worker.run(partial(warn_if_outranked, self._reading, self.handle, self._boxes))
            await server.run()
        finally:
            self._servers.remove(server)

    def _make_service(self, handler: Callable[[Message], Awaitable[str | None]], options: ServeOptions) -> Service:
        return Service(
            handler,
            options,
            name=self.handle,
            readers=self._readers(ServiceReader),
            disk=self._read_worker,
            watch=MailWatch(self._boxes, self._read_worker),
            receive=self._receive,
            submit=self._kept.call,
            unreplied=self._unreplied,
        )

    async def _announce(self) -> None:
        """Record whether a named bus's handle is served. If that fails, :meth:`_keep_live` records it later."""
        with suppress(SotbusError):
            await self._keep_worker.run(self._update_presence)

    def _note_death(self) -> None:
        for server in self._servers:
            server.note_death()

    async def _receive(self, stored: Message) -> Message:
        """Turn a stored message into the one that the program gets."""
        self._used.set()
        message = await self._asks.settle(stored)
        return replace(message, bus=self)

    def _readers(self, kind: type[R]) -> list[R]:
        return [kind(box, self.handle if at == 0 else None) for at, box in enumerate(self._boxes)]

    async def list(self, *, status: str = "", name: str = "") -> Agents:
        """Return all registry entries, including this handle's: live ones first, otherwise in registry order.

        :param status: only those that are ``live`` or ``stale``.
        :param name: only those whose handle or project contains this text, in any case.

        *Errors*: RegistryUnreadable; BadRequest for an unknown status.
        *Cancellation*: changes nothing.
        """
        self._check_open()
        _check_texts(status=status, name=name)
        registry, clock = self._reading.registry, self._reading.clock

        def entries() -> Agents:
            agents = registry.agents()
            now = clock()
            return [make_agent(handle, agents, now) for handle in select(agents, now, status, name)[0]]

        return await self._read_worker.run(entries)

    def _check_open(self) -> None:
        if os.getpid() != self._pid:
            raise BadRequest(FORKED)
        _check_trio()
        if not self._open:
            raise BadRequest(CLOSED)

    def _check_joined(self) -> None:
        """Check that the bus is open and not anonymous."""
        self._check_open()
        if not self.handle:
            raise not_joined(self._reading)

    def _close(self) -> None:
        self._open = False
        self._kept.close()
        self._replies.close()
        for mail in self._mail:
            mail.close()
        for server in self._servers:
            server.stop()

    async def _last_touch(self) -> None:
        """Update the handle's ``last_seen`` time when the bus closes, if the bus was used since the last update.

        Without this, a program could exit before the background task has recorded its activity, and not count as live.
        """
        if self._used.is_set():
            self._used = trio.Event()
            with suppress(MountHung):  # best effort
                await self._keep_worker.run(self._update_presence)

    async def _keep_live(self, scope: trio.CancelScope) -> None:
        """Keep the handle live: update its ``last_seen`` time after the bus is used, and every ``HEARTBEAT_S``.

        This must never raise, because it runs as a trio system task, whose exception would end the whole trio run.
        """
        with scope:
            while True:
                with trio.move_on_after(HEARTBEAT_S):
                    await self._used.wait()
                self._used = trio.Event()
                try:
                    await self._keep_worker.run(self._update_presence)
                except Exception:
                    log.exception("@%s could not be kept live", self.handle)
                await trio.sleep(TOUCH_EVERY_S)
