"""The Python API: ``async with sotbus.open_bus() as bus`` (trio).

    async with sotbus.open_bus(name="worker") as bus:
        await bus.send("@api-vm", "ready")
        async for message in bus.messages():
            print(message.sender, message.text)

Whatever can block (a lock, a disk, a mount) runs in worker threads, at most three for a bus: one sends, one reads, one
keeps the handle live. ``docs/python-api.md`` has the details.
"""

from __future__ import annotations

import logging
import weakref
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.bus.correspondence import Correspondence
from sotbus.bus.mail import Mail
from sotbus.bus.node_connection import NodeClient
from sotbus.bus.program import client_maker
from sotbus.bus.values import Agent, Message, Sent, agent_of
from sotbus.bus.workers import Reader, Sender, keep_live
from sotbus.comm import addresses, own_daemon
from sotbus.comm.own_mail import Mailboxes, mailboxes, merged
from sotbus.comm.sending import touch
from sotbus.comm.session import membership
from sotbus.errors import BadRequest, FolderError, MountHung, SotbusError
from sotbus.runtime.mount_limits import DISK_S, Worker, limiter_of
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.watch import MailWatch, Watches

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence
    from contextlib import AbstractAsyncContextManager

    from sotbus.comm.client import Client
    from sotbus.comm.own_mail import Mailbox

    Filings = list[tuple[str, SotbusError | None]]
    Agents = list[Agent]

TOUCH_EVERY_S = 5.0
"""Least time between two stamps of ``last_seen``: each writes the whole registry, and keeps a handle live for 600 s."""

HEARTBEAT_S = 120.0
"""How often an idle bus stamps its handle: well within the 600 s for which a stamp keeps it live."""

NOT_TRIO = (
    "sotbus is trio-native: call it from a trio task; docs/python-api.md, 'Beside asyncio', shows how to run it there"
)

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
    """A bus for the block of an ``async with``.

    :param name: join as this handle, in a session of the program's own. Without it the program acts as the session that
        it runs in, which must have joined (``sotbus join``).
    :param comm_home: the comm folder; default ``$SOT_COMM_HOME``, the config's, or ``~/.sot-comm``.
    :param config: the configuration file; default ``$SOTBUS_CONFIG`` or the usual paths.
    :param project: a folder in the project to act for; default the working directory.
    :param expertise: what this program knows about, for the registry.
    :param notify: receives notes and warnings for the person; may be called in any thread.

    The handle is live while the block runs, and for ten minutes more. It stays this program's after the block, so that
    mail waits for the next run; ``sotbus leave --name`` gives it back.

    *Errors*: ConfigError, PluginError, FolderError, BadHandle; NotJoined without a name; SlotTaken where another live
    process of this box has the name; the registry's (RegistryUnreadable, RegistryWriteFailed).
    """
    make = client_maker(name=name, comm_home=comm_home, config=config, project=project, notify=notify)
    return open_bus_over(make, join=name, expertise=expertise)


@asynccontextmanager
async def open_bus_over(
    make: Callable[[], Client], *, join: str | None = None, expertise: Sequence[str] = ()
) -> AsyncIterator[Bus]:
    """:func:`open_bus` with given clients.

    :param make: makes clients of one session, one for each thread; called in a worker thread.
    :param join: the handle to join as.
    """
    _check_trio()
    alone = trio.CapacityLimiter(1)
    clients = await run_in_thread(lambda: [make() for _ in range(3)], alone)
    sending, reading, keeping = clients
    folder, settings = sending.folder, sending.settings
    try:
        limiter = await limiter_of(folder.root)
    except OSError as error:
        raise FolderError(f"the comm folder {folder.root} cannot be read: {error.strerror or error}") from error
    entering_s = settings.lock_wait_s + settings.touch_wait_s
    worker = Worker(limiter, entering_s + DISK_S, entering_s + settings.mount_wait_s)
    handle = await worker.run(partial(_enter, sending, join, expertise))
    boxes = await worker.run(partial(mailboxes, reading, handle))
    bus = Bus(handle, limiter, sending, boxes, keeping)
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
    """*Errors*: RuntimeError outside of a trio task."""
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        raise RuntimeError(NOT_TRIO) from None


def _check_texts(**texts: object) -> None:
    """*Errors*: TypeError for an argument that is no str, before anything is done."""
    for name, value in texts.items():
        if not isinstance(value, str):
            raise TypeError(f"{name} is {type(value).__name__}; expected str; nothing was sent")


def _enter(client: Client, join: str | None, expertise: Sequence[str]) -> str:
    """In a thread: the folder, the handle, the first stamp."""
    client.ensure()
    if join is not None:
        asked = partial(own_daemon.held_by_row, client)
        handle = membership.join(client, name=join, expertise=expertise, ask=asked).handle
        addresses.register(client, handle)
        return handle
    agents = client.registry.agents()
    handle = client.identity(agents, adopt=True).handle
    touch(client, handle, agents)
    return handle


class Bus(Correspondence):
    """An open bus; :func:`open_bus` makes it. ``handle`` is this program's, without the ``@``.

    Any task of the trio run may call it. Sends wait for each other, and so do reads. Messages that the node has to file
    do not: many are under way at a time, over one connection that is kept until the bus is closed.

    *Errors* of every method: RuntimeError outside of a trio task; TypeError for an argument that is no text;
    :class:`BadRequest` once the block is left; :class:`MountHung` where the folder's file system does not answer within
    the wait for its lock and ``comm.mount_wait_s`` (10 s).
    """

    def __init__(
        self, handle: str, limiter: trio.CapacityLimiter, sending: Client, boxes: Sequence[Mailbox], keeping: Client
    ) -> None:
        settings = sending.settings
        self.handle = handle
        self._sender = Sender(sending, handle)
        self._boxes = boxes if isinstance(boxes, Mailboxes) else Mailboxes(boxes)
        self._reading = boxes[0].client
        self._keep_live_once = partial(keep_live, keeping, handle)

        def worker(wait_s: float) -> Worker:
            return Worker(limiter, wait_s + DISK_S, wait_s + settings.mount_wait_s)

        self._send_worker = worker(settings.inbox_lock_wait_s)
        self._node = NodeClient(self._sender, self._send_worker)
        self._read_worker = worker(settings.inbox_read_wait_s)
        self._keep_worker = worker(settings.touch_wait_s)
        self._polling = trio.Lock()
        self._used = trio.Event()
        self._mail: weakref.WeakSet[Mail] = weakref.WeakSet()
        self._open = True

    def __repr__(self) -> str:
        state = "" if self._open else " (closed)"
        return f"<Bus @{self.handle} in {self._reading.folder.root}{state}>"

    async def send(self, to: str, text: str) -> Sent:
        """File a message in a session's mailbox.

        :param to: ``@`` and the recipient's handle.

        *Durability*: when this returns, the line is on disk.
        *Errors*: BadRequest, TooLarge, BadHandle; NotHere, NoLiveSession; NotJoined where the handle is no longer this
        session's; InboxLockHeld past ``inbox_lock_wait_s`` (2 s); FilingFailed; NeedsNode for an address (no ``@``);
        Refused by the node. In each case nothing was filed, unless the error says ``outcome_unknown``.
        *Cancellation*: a send that has not begun files nothing. One that has begun is waited for, and this returns its
        result. Only where the mount hangs for longer than the lock's bound and 5 s is Cancelled raised; the message may
        have been filed then, whole.
        """
        self._check_open()
        _check_texts(to=to, text=text)
        try:
            if not to.startswith("@"):
                return await self._send_worker.run(partial(self._sender.send_to_address, to, text))
            return await self._file(to[1:], text)
        finally:
            self._used.set()

    async def _file(self, to: str, text: str, *, broadcast: bool = False) -> Sent:
        """File one line: in the folder where this process may, else by the node."""
        found = self._sender.recent(to, text, broadcast=broadcast)
        if found is None:
            found = await self._send_worker.run(partial(self._sender.send, to, text, broadcast=broadcast))
        receipt, alone = found
        if alone is not None:
            await self._node.file(to, text, alone, broadcast=broadcast)
        return receipt

    async def broadcast(self, text: str) -> Filings:
        """File a copy for every other handle. Returns each handle with None, or with the error of its copy.

        *Errors*: BadRequest, TooLarge, NotJoined: nothing was filed for anybody.
        *Cancellation*: between two recipients; those before have their copy.
        """
        self._check_open()
        _check_texts(text=text)
        filings: Filings = []
        try:
            for to in await self._send_worker.run(partial(self._sender.others, text)):
                try:
                    await self._file(to, text, broadcast=True)
                except SotbusError as error:
                    filings.append((to, error))
                else:
                    filings.append((to, None))
        finally:
            self._used.set()
        return filings

    @asynccontextmanager
    async def poll(self) -> AsyncIterator[Sequence[Message]]:
        """The new messages, oldest first, for the block of an ``async with``; does not wait for any.

        The cursor moves past them when the block ends without an exception. Otherwise the messages come again: each is
        handled at least once.

        *Errors*: InboxBusy past ``inbox_read_wait_s`` (3 s): poll again; NotJoined; SotbusError where the inbox cannot
        be read or, at the end of the block, the cursor cannot be written.
        *Cancellation*: the cursor does not move.
        """
        self._check_open()
        async with self._polling:
            readers = self._readers()
            try:
                read = [await self._read_worker.run(reader.read) for reader in readers]
                found = list(merged((messages for _, messages in read), lambda message: message.raw))
                if self._boxes.missing:  # the state folder may be back
                    self._boxes.missing = (
                        await self._read_worker.run(partial(mailboxes, self._reading, self.handle))
                    ).missing
                    self._boxes.check(self._reading.notify, has_mail=bool(found))
                yield [replace(message, bus=self) for message in found]
                for reader, (seen, _) in zip(readers, read, strict=True):
                    await self._read_worker.run(partial(reader.advance, seen))
            finally:
                self._used.set()

    def messages(self) -> Mail:
        """The new messages and those still to come, one by one, without end: ``async for m in bus.messages()``.

        The cursor moves past a message when the next one is asked for. A program that dies, raises or leaves the loop
        while it handles a message gets that one again, and only that one: each is handled at least once.

        *Errors* of an iteration: NotJoined where the handle is no longer this session's; SotbusError where the inbox
        cannot be read or the cursor cannot be written. The iteration may be continued after that.
        *Cancellation*: the message that is being handled, or the next one, comes again.
        """
        self._check_open()
        self._boxes.check(self._reading.notify, has_mail=True)
        worker = self._read_worker
        watch = Watches([MailWatch(box.client.folder, box.key, box.client.box, worker) for box in self._boxes])
        mail = Mail(self, self._readers(), worker, watch, lambda: self._used.set())
        self._mail.add(mail)
        return mail

    def _readers(self) -> list[Reader]:
        return [Reader(box, self.handle if at == 0 else None) for at, box in enumerate(self._boxes)]

    async def list(self) -> Agents:
        """Everybody in the registry, this handle included, in the registry's order.

        *Errors*: RegistryUnreadable.
        *Cancellation*: changes nothing.
        """
        self._check_open()
        registry, clock = self._reading.registry, self._reading.clock

        def entries() -> Agents:
            agents = registry.agents()
            now = clock()
            return [agent_of(handle, agents, now) for handle in agents]

        return await self._read_worker.run(entries)

    def _check_open(self) -> None:
        _check_trio()
        if not self._open:
            raise BadRequest("this bus is closed: its 'async with' block was left")

    def _close(self) -> None:
        self._open = False
        self._node.close()
        for mail in self._mail:
            mail.close()

    async def _last_touch(self) -> None:
        """Stamp the handle once more, so that a program that sends one message is seen too."""
        if self._used.is_set():
            self._used = trio.Event()
            with suppress(MountHung):  # the stamp is best effort
                await self._keep_worker.run(self._keep_live_once)

    async def _keep_live(self, scope: trio.CancelScope) -> None:
        """Stamp the handle after each use, and every ``HEARTBEAT_S``. A system task: no exception may leave it."""
        with scope:
            while True:
                with trio.move_on_after(HEARTBEAT_S):
                    await self._used.wait()
                self._used = trio.Event()
                try:
                    await self._keep_worker.run(self._keep_live_once)
                except Exception:
                    log.exception("@%s could not be kept live", self.handle)
                await trio.sleep(TOUCH_EVERY_S)
