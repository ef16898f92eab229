"""Implementations that each break one promise, and the test that must find it; run by test_suites_can_fail.py."""

from __future__ import annotations

import fcntl
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from typing import Any

import pytest
import trio
from support.memory_broker import Brokered, BrokeredContract
from support.plugins.fake_scheduler import FakeSchedulerContract
from support.plugins.leases import Leases

from sotbus.api import (
    BoxFacts,
    Destination,
    Filing,
    FlockManager,
    Folder,
    FolderDelivery,
    HarnessSession,
    Inbound,
    JobOutcome,
    JobStatus,
    LockTimeoutError,
    NotSentError,
    OutcomeUnknownError,
    Prompt,
    Receipt,
    Screen,
    WakeOutcome,
)
from sotbus.errors import BadHandle
from sotbus.testing import (
    DeliveryContract,
    Ends,
    FakeDelivery,
    FakeHarness,
    FakeScheduler,
    FakeTransport,
    FakeWaker,
    HarnessCall,
    HarnessContract,
    HarnessExamples,
    LockManagerContract,
    Mailbox,
    TransportContract,
    WakerContract,
)
from sotbus.testing.fakes import Letter

FLOCK = FlockManager("broken")

BROKEN: dict[str, list[tuple[Callable[[], Any], str, str]]] = {
    "Lock": [],
    "Lease": [],
    "LeaseOnTwoMounts": [],
    "Delivery": [],
    "Folder": [],
    "Link": [],
    "Broker": [],
    "OwnMail": [],
    "Waker": [],
    "Kind": [],
    "Batch": [],
}
"""What each suite is run on: something broken, the test that must fail, and a part of its message."""


def found_by(suite: str, *tests: str, says: str = "") -> Callable[[type], type]:
    """Marks a broken implementation with the tests that must fail on it."""

    def mark(kind: type) -> type:
        BROKEN[suite] += [(kind, test, says) for test in tests]
        return kind

    return mark


class Flock:
    """A sound lock manager, but for what a subclass breaks."""

    proves_fresh_read = True
    fences_data = True

    @property
    def identity(self) -> str:
        return "broken"

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(path, exclusive, bound_s):
            yield

    def fence(self, fd: int, bound_s: float) -> bool:
        return False


@found_by("Lock", "test_two_processes_never_hold_it_at_once", "test_two_threads_never_hold_it_at_once")
class LocksNothing(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        yield


@found_by("Lock", "test_two_threads_never_hold_it_at_once")
class LocksPerProcess(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with open(path, "a+") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            yield


@found_by("Lock", "test_only_readers_hold_the_lock_together[reader-reader]")
class ExcludesReaders(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(path, True, bound_s):
            yield


@found_by("Lock", "test_only_readers_hold_the_lock_together[writer-writer]")
class LetsWritersRead(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(path, False, bound_s):
            yield


@found_by("Lock", "test_the_lock_of_another_file_is_another_lock")
class OneLockForAll(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(os.path.join(os.path.dirname(path), "one"), exclusive, bound_s):
            yield


@found_by("Lock", "test_the_lock_file_is_opened_read_write[shared]")
class OpensForReading(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        fd = os.open(path, os.O_RDONLY | os.O_CREAT, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_SH)
            yield
        finally:
            os.close(fd)


@found_by("Lock", "test_the_lock_file_is_never_removed_or_replaced")
class RemovesTheFile(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(path, exclusive, bound_s):
            yield
            os.rename(path, f"{path}.old")


@found_by("Lock", "test_it_dies_with_a_holder_that_is_killed")
class LocksByAFile(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        try:
            os.mkdir(f"{path}.taken")
        except FileExistsError:
            raise LockTimeoutError from None
        try:
            yield
        finally:
            os.rmdir(f"{path}.taken")


@found_by("Lock", "test_it_is_released_when_its_block_raises")
class KeepsItOnAnError(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        lock = FLOCK.hold(path, exclusive, bound_s)
        yield
        lock.release()


@found_by("Lock", "test_a_held_lock_is_waited_for_to_the_bound[exclusive-0.3]")
class GivesUpAtOnce(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(path, exclusive, 0.0):
            yield


@found_by("Lock", "test_a_held_lock_is_waited_for_to_the_bound[shared-0.0]")
class RaisesAnotherError(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        try:
            lock = FLOCK.hold(path, exclusive, bound_s)
        except LockTimeoutError as error:
            raise TimeoutError from error
        with lock:
            yield


@found_by("Lock", "test_a_held_lock_is_waited_for_to_the_bound[exclusive-0.0]")
class WaitsTooLong(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with FLOCK.hold(path, exclusive, bound_s + 1.0):
            yield


@found_by("Lock", "test_a_free_lock_is_taken_with_a_bound_of_nothing")
class TriesOnlyWithTime(Flock):
    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        if bound_s <= 0:
            raise LockTimeoutError
        yield


@found_by("Lock", "test_an_exception_while_waiting_leaves_nothing_locked")
class ForgetsItsWaiter(Flock):
    """A thread waits for the lock, and keeps it though nobody waits for the thread any more."""

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if bound_s < 10:
                raise LockTimeoutError from None
            thread = threading.Thread(target=fcntl.flock, args=(fd, fcntl.LOCK_EX), daemon=True)
            thread.start()
            thread.join(bound_s)
        yield
        os.close(fd)


@found_by("Lock", "test_its_identity_is_the_same_each_time_and_in_every_process")
class NamedByProcess(Flock):
    @property
    def identity(self) -> str:
        return f"broken {os.getpid()}"


@found_by("Lock", "test_its_identity_is_one_line_of_text")
class NamedByTwoLines(Flock):
    @property
    def identity(self) -> str:
        return "two\nlines"


@found_by("Lock", "test_its_module_imports_no_trio")
class InAModuleWithTrio(Flock):
    __module__ = "sotbus.testing.fakes"


class _Lock(LockManagerContract):
    late_s = 0.5
    dead_holder_s = 0.3
    kind: Callable[[], Any]

    @pytest.fixture
    def manager(self) -> Any:
        return type(self).kind()


KEEPS = "test_a_living_holder_keeps_the_lock"
OTHER_BOX = "test_it_excludes_another_box_with_the_same_identity"
OTHER_MOUNT = "test_it_is_the_same_lock_under_another_mount_point"


@found_by("Lease", f"{KEEPS}[exclusive]", f"{KEEPS}[shared]", says="renew its lease")
class NeverRenews(Leases):
    def renew(self, key, token, done):
        pass


@found_by("Lease", OTHER_BOX, says="two boxes held the lock")
class KeyedByDevice(Leases):
    def key(self, path):
        status = os.stat(path)
        return f"{status.st_dev}:{status.st_ino}"


@found_by("Lease", OTHER_BOX, says="two boxes held the lock")
class KeyedByHost(Leases):
    def key(self, path):
        return f"{socket.gethostname()}:{super().key(path)}"


@found_by("Lease", OTHER_MOUNT, says="last two parts")
class KeyedByPath(Leases):
    def key(self, path):
        return path


@found_by("LeaseOnTwoMounts", OTHER_MOUNT, says="last two parts")
class KeyedByResolvedPath(Leases):
    def key(self, path):
        return os.path.realpath(path)


@found_by("Lease", "test_a_reader_that_leaves_does_not_release_another_reader", says="count separately")
class HasOneTokenPerProcess(Leases):
    def new_token(self):
        return str(os.getpid())


@found_by("Lease", "test_a_waiter_that_gives_up_does_not_release_the_holder", says="another's lock")
class ReleasesEverybody(Leases):
    def release(self, key, token):
        with self.holders(key) as holders:
            holders.clear()


class _Lease(LockManagerContract):
    kind: Any

    @pytest.fixture
    def manager(self, tmp_path):
        return self.kind(tmp_path / "server", lease_s=1.0)


class _LeaseOnTwoMounts(_Lease):
    @pytest.fixture
    def other_lock_path(self, tmp_path):
        folder = tmp_path / "mount" / tmp_path.name
        folder.mkdir(parents=True)
        return str(folder / "contract.lock")


@found_by("Delivery", "test_it_says_without_io_whether_it_reaches_a_mailbox", says="do no I/O")
class LooksWhetherItReaches(FakeDelivery):
    def reaches(self, destination: Destination) -> bool:
        return os.path.isdir("/") and super().reaches(destination)


@found_by(
    "Delivery",
    "test_a_message_is_there_when_its_receipt_is",
    "test_a_cancelled_filing_is_whole_or_not_there",
    says="before deliver returns",
)
class AnswersBeforeItFiles(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        await trio.lowlevel.checkpoint()
        return Receipt("delivered", "nowhere")


@found_by("Delivery", "test_messages_side_by_side_are_each_filed_once", says="unchanged and once")
class FilesTheSameTwice(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        await super().deliver(filing, deadline_s)
        return await super().deliver(filing, deadline_s)


@found_by("Delivery", "test_a_message_with_an_id_is_filed_once_however_often_it_is_asked", says="message_id only once")
class DropsTheMessageId(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        return await super().deliver(replace(filing, message_id=None), deadline_s)


@found_by("Delivery", "test_a_recipient_that_is_no_handle_is_refused['-a']", says="raise BadHandle")
class TakesEveryName(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        try:
            return await super().deliver(filing, deadline_s)
        except BadHandle:
            return Receipt("delivered", "somewhere")


@found_by("Delivery", "test_a_copy_of_a_broadcast_names_no_recipient", says="store an empty 'to'")
class NamesEachRecipient(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        receipt = await super().deliver(filing, deadline_s)
        self.mailboxes[filing.to][-1]["to"] = filing.to
        return receipt


@found_by("Delivery", "test_what_cannot_be_filed_by_the_deadline_is_an_error", says="within deadline_s")
class KnowsNoDeadline(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        return await super().deliver(filing, 1000.0)


@found_by("Delivery", "test_a_cancelled_filing_is_whole_or_not_there", says="or none of it")
class FilesByHalves(FakeDelivery):
    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        receipt = await super().deliver(filing, deadline_s)
        line = self.mailboxes[filing.to][-1]
        line["msg"] = filing.text[:2]
        await trio.sleep(0.1)
        line["msg"] = filing.text
        return receipt


@found_by("Delivery", "test_a_message_keeps_its_further_fields", says="filing.more")
class StoresNoFields(FakeDelivery):
    async def deliver(self, filing, deadline_s):
        return await super().deliver(replace(filing, more={}), deadline_s)


@found_by("Delivery", "test_a_repeated_message_gets_the_first_receipt", says="first receipt")
class NumbersItsReceipts(FakeDelivery):
    calls = 0

    async def deliver(self, filing, deadline_s):
        self.calls += 1
        return replace(await super().deliver(filing, deadline_s), where=f"row {self.calls}")


@found_by("Delivery", "test_it_does_not_block_trio_while_it_waits", says="blocks trio's thread")
class WaitsOnTriosThread(FakeDelivery):
    async def deliver(self, filing, deadline_s):
        threading.Event().wait(deadline_s)
        return await super().deliver(filing, 0.0)


class _Delivery(DeliveryContract):
    late_s = 0.2
    kind: Callable[[], Any]

    @pytest.fixture
    def delivery(self) -> Any:
        return type(self).kind()

    @pytest.fixture
    def mailbox(self, delivery: FakeDelivery) -> Mailbox:
        def read_back():
            return delivery.mailboxes.get("reader", [])

        def read_more():
            return [message.get("sotbus", {}) for message in read_back()]

        return Mailbox(Destination("fake", "reader"), read_back, delivery.blocked, read_more=read_more)


OWN_MAIL = "test_mail_for_its_own_node_reaches_the_comm_folder"


@found_by("Folder", OWN_MAIL, "test_a_message_keeps_its_further_fields", says="filing.more")
class DropsMore(FolderDelivery):
    async def deliver(self, filing, deadline_s):
        return await super().deliver(replace(filing, more={}), deadline_s)


@found_by("Folder", OWN_MAIL, says="filing.via")
class DropsVia(FolderDelivery):
    async def deliver(self, filing, deadline_s):
        return await super().deliver(replace(filing, via=""), deadline_s)


class _Folder(DeliveryContract):
    kind: Any

    @pytest.fixture
    def delivery(self, tmp_path):
        return self.kind(Folder(str(tmp_path)), "ann.vm", lambda: FLOCK)

    @pytest.fixture
    def mailbox(self, tmp_path):
        def read_back():
            return [json.loads(line) for line in (tmp_path / "inbox/reader.jsonl").read_text().splitlines()]

        box = BoxFacts("vm", "ann", None, str(tmp_path))
        return Mailbox(Destination(box.name, "reader"), read_back, nullcontext, box)


@found_by("OwnMail", OWN_MAIL, says="pass it on to a FolderDelivery")
class KeepsOwnMailInItsDatabase(FakeDelivery):
    pass


class _OwnMail(_Delivery):
    @pytest.fixture
    def delivery(self):
        return type(self).kind("ann.vm")

    @pytest.fixture
    def mailbox(self, delivery, tmp_path):
        box = BoxFacts("vm", "ann", None, str(tmp_path))
        return Mailbox(Destination(box.name, "reader"), lambda: delivery.mailboxes["reader"], delivery.blocked, box)


@found_by(
    "Link",
    "test_a_request_to_an_unknown_node_is_not_sent",
    "test_it_says_without_io_whether_it_reaches_a_node",
    says="peer",
)
class ReachesEverybody(FakeTransport):
    def reaches(self, node: str) -> bool:
        return True

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        return await super().request("far" if self.name == "near" else "near", request, deadline_s)


@found_by(
    "Link",
    "test_a_request_that_gets_no_answer_has_an_unknown_outcome_at_the_deadline",
    says="raise OutcomeUnknownError",
)
class SaysNotSent(FakeTransport):
    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        try:
            return await super().request(node, request, deadline_s)
        except OutcomeUnknownError as error:
            raise NotSentError("not sent") from error


@found_by("Link", "test_an_answer_past_the_deadline_is_dropped", says="within deadline_s")
class WaitsForEver(FakeTransport):
    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        return await super().request(node, request, 1000.0)


@found_by("Link", "test_bytes_go_over_and_come_back_as_they_are[1 MiB]", says="up to 1 MiB")
class CutsLongRequests(FakeTransport):
    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        return await super().request(node, request[:65536], deadline_s)


@found_by("Link", "test_requests_side_by_side_each_get_their_own_answer", says="by an ID")
class MixesAnswersUp(FakeTransport):
    last = b""

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        answer = await super().request(node, request, deadline_s)
        before, self.last = self.last, answer
        return before or answer


@found_by(
    "Link",
    "test_the_answer_to_a_cancelled_request_is_dropped",
    "test_an_answer_past_the_deadline_is_dropped",
    says="drop late ones",
)
class TakesTheNextAnswer(FakeTransport):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.answers = trio.open_memory_channel[bytes](100)

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        assert self._far is not None
        self._far._send.send_nowait(Letter(self.name, request, self.answers[0]))
        with trio.move_on_after(deadline_s):
            return await self.answers[1].receive()
        raise OutcomeUnknownError("no answer")


@found_by("Link", "test_a_request_that_was_not_sent_is_never_seen", says="raised NotSentError")
class SendsAllTheSame(FakeTransport):
    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        try:
            return await super().request(node, request, deadline_s)
        except NotSentError:
            assert self._far is not None
            self._far._send.send_nowait(Letter(self.name, request, trio.open_memory_channel[bytes](1)[0]))
            raise


@found_by("Link", "test_a_request_is_answered_by_the_other_end", says="sender's node name")
class BelievesAnyName(FakeTransport):
    async def serve(self, inbound: Inbound) -> None:
        class Renamed:
            def up(self, peer: str) -> None:
                inbound.up(peer)

            def down(self, peer: str) -> None:
                inbound.down(peer)

            async def answer(self, peer: str, request: bytes) -> bytes:
                return await inbound.answer("root", request)

        await super().serve(Renamed())


@found_by("Link", "test_a_peer_is_up_while_it_serves_and_down_after", says="call inbound.down")
class MissesDowns(FakeTransport):
    async def serve(self, inbound: Inbound) -> None:
        class Deaf:
            def up(self, peer: str) -> None:
                inbound.up(peer)

            def down(self, peer: str) -> None:
                pass

            async def answer(self, peer: str, request: bytes) -> bytes:
                return await inbound.answer(peer, request)

        await super().serve(Deaf())


@found_by("Link", "test_serving_ends_when_cancelled_and_may_begin_again", says="on every call")
class ServesOnce(FakeTransport):
    served = False

    async def serve(self, inbound: Inbound) -> None:
        if not self.served:
            self.served = True
            await super().serve(inbound)


@found_by("Link", "test_a_reload_that_changes_nothing_leaves_the_connection_up", says="prepare must change nothing")
class ChangesBeforeItMay(FakeTransport):
    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        self._far, far = None, self._far

        def commit() -> None:
            self._far = far

        return commit


class _Link(TransportContract):
    late_s = 0.5
    quick_s = 0.2
    link_s = 1.0
    kind: Any

    @pytest.fixture
    def ends(self) -> Ends:
        near, far = self.kind.pair("near", "far")
        return Ends(near, far, "near", "far")


RECOVERS = "test_each_end_reaches_the_other_again_after_every_outage"
DURING = "test_a_request_made_during_an_outage_has_a_true_outcome"
OUTLASTED = "test_a_request_in_flight_has_an_unknown_outcome_if_an_outage_outlasts_it"
ONCE = "test_a_request_in_flight_is_not_resent_after_an_outage"


@found_by("Broker", f"{OUTLASTED}[near]", f"{OUTLASTED}[far]", f"{ONCE}[near-lost]", says="raise OutcomeUnknownError")
class SaysNotSentWhenTheLinkDrops(Brokered):
    def went_down(self):
        super().went_down()
        self.finish_all(NotSentError("the link dropped"))


@found_by("Broker", f"{OUTLASTED}[near]", says="raised NotSentError")
class SaysNotSentIfDownAtTheDeadline(Brokered):
    async def request(self, node, request, deadline_s):
        try:
            return await super().request(node, request, deadline_s)
        except OutcomeUnknownError:
            if self.is_up:
                raise
        raise NotSentError("not connected")


@found_by("Broker", DURING, says="client library's queue")
class SaysNotSentOfAQueuedRequest(Brokered):
    async def request(self, node, request, deadline_s):
        if self.is_up:
            return await super().request(node, request, deadline_s)
        self.broker.kept.append((self.name, node, ("request", None, request)))
        raise NotSentError("not connected")


@found_by("Broker", f"{ONCE}[near-lost]", f"{ONCE}[far-late]", says="never resend")
class ResendsAfterReconnecting(Brokered):
    def came_up(self):
        super().came_up()
        for number, (request, _) in self.pending.items():
            self.publish("request", number, request)


@found_by("Broker", f"{ONCE}[near-lost]", says="never resend")
class ResendsAfterADelay(Brokered):
    def went_down(self):
        async def resend():
            await trio.sleep(15)
            for number, (request, _) in self.pending.items():
                self.publish("request", number, request)

        super().went_down()
        self.tasks.start_soon(resend)


@found_by("Broker", f"{OUTLASTED}[far]", f"{ONCE}[far-lost]", says="redelivery")
class TakesARedeliveredRequest(Brokered):
    async def answer(self, number, request):
        """The broker delivers a request again if its acknowledgement, which follows the answer, was lost."""
        await super().answer(number, request)
        if not self.broker.is_online(self.name):
            self.broker.kept.append((self.peer, self.name, ("request", number, request)))


@found_by("Broker", RECOVERS, says="requests from far still fail")
class DeafAfterReconnecting(Brokered):
    outages, survives = 0, 0

    def went_down(self):
        super().went_down()
        self.outages += self.name == "near"

    async def take(self, number, request):
        if self.outages <= self.survives:
            await super().take(number, request)


@found_by("Broker", RECOVERS, says="serve must connect again")
class ReconnectsOnlyOnce(DeafAfterReconnecting):
    survives = 1


STARTS_CUT = "test_an_end_that_starts_during_an_outage_connects_after_it"


@found_by("Broker", STARTS_CUT, says="serve must keep trying")
class GivesUpAtTheStart(Brokered):
    async def serve(self, inbound):
        if self.name in self.broker.cut:
            await trio.sleep_forever()
        await super().serve(inbound)


@found_by("Broker", STARTS_CUT, says="the broker is down")
class RaisesAtTheStart(Brokered):
    async def serve(self, inbound):
        if self.name in self.broker.cut:
            raise ConnectionRefusedError("the broker is down")
        await super().serve(inbound)


@found_by("Broker", RECOVERS, says="call inbound.up again")
class StaysReportedAsDown(Brokered):
    def came_up(self):
        super().came_up()
        self.came_up = lambda: None


@found_by("Broker", f"{ONCE}[near-lost]", says="other than its answer")
class InventsAnAnswer(Brokered):
    def went_down(self):
        super().went_down()
        self.finish_all(b"")


@found_by("Broker", f"{ONCE}[near-lost]", says="raise NotSentError or OutcomeUnknownError instead")
class LeaksItsLibrarysError(Brokered):
    def went_down(self):
        super().went_down()
        self.finish_all(ConnectionResetError())


@found_by("Broker", DURING, says="within deadline_s")
class WaitsForTheLinkPastTheDeadline(Brokered):
    async def request(self, node, request, deadline_s):
        while not self.is_up:
            await trio.sleep(0.1)
        return await super().request(node, request, deadline_s)


@found_by("Broker", DURING, says="Ends.outage must cut")
class IsNeverCut(Brokered):
    def publish(self, *message):
        self.broker.clients[self.peer].send_nowait(message)


@found_by("Waker", "test_it_keeps_nothing_of_a_session_that_it_cannot_tell")
class KeepsOfEverybody(FakeWaker):
    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        return {self.FACT: environ.get(self.variable, "")}


@found_by("Waker", "test_its_facts_rest_on_the_environment_that_it_is_given")
class KeepsTheTime(FakeWaker):
    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        return super().facts(environ) and {self.FACT: str(trio.current_time())}


@found_by("Waker", "test_a_session_that_has_facts_of_another_waker_is_refused")
class NeedsItsFacts(FakeWaker):
    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        self.woken.append((recipient[self.FACT], unread))
        return await super().wake(recipient, unread)


@found_by("Waker", "test_wakes_side_by_side_each_have_an_outcome")
class OneAtATime(FakeWaker):
    busy = False

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        assert not self.busy
        self.busy = True
        outcome = await super().wake(recipient, unread)
        self.busy = False
        return outcome


@found_by("Waker", "test_a_wake_that_is_cancelled_spoils_none_after_it")
class StaysBusy(OneAtATime):
    pass


@found_by("Waker", "test_a_woken_session_has_been_told", says="was not told")
class TypesNothing(FakeWaker):
    async def wake(self, recipient, unread):
        return WakeOutcome.WOKEN if self.FACT in recipient else WakeOutcome.REFUSED


@found_by("Waker", "test_a_woken_session_has_been_told", says="only wake may notify")
class ChecksByWaking(FakeWaker):
    async def check(self, recipient):
        return await self.wake(recipient, 0) is WakeOutcome.WOKEN


@found_by("Waker", "test_its_check_agrees_with_its_wake", says="check must be true for exactly")
class ClaimsEverySession(FakeWaker):
    async def check(self, recipient):
        return True


@found_by("Waker", "test_a_session_without_a_handle_a_harness_or_a_pid_has_an_outcome", says="ValueError")
class NeedsAPid(FakeWaker):
    async def wake(self, recipient, unread):
        return await super().wake(recipient, int(recipient["pid"]))


class Blocks(FakeWaker):
    async def wake(self, recipient, unread):
        self.block()
        return await super().wake(recipient, unread)


@found_by("Waker", "test_it_does_not_block_trio", says="thread in subprocess.Popen")
class RunsAProgramOnTriosThread(Blocks):
    def block(self):
        subprocess.run(["true"], check=True)


@found_by("Waker", "test_it_does_not_block_trio", says=f"thread in sleep, at {__file__}:")
class SleepsOnTriosThread(Blocks):
    def block(self):
        time.sleep(0.001)


@found_by("Waker", "test_it_does_not_block_trio", says="thread in socket.recv")
class ReceivesOnTriosThread(Blocks):
    def block(self):
        near, far = socket.socketpair()
        with near, far:
            far.send(b"ok")
            near.recv(2)


@found_by("Waker", "test_it_does_not_block_trio", says="for too long")
class KeepsTriosThread(Blocks):
    def block(self):
        threading.Event().wait(0.3)


class _Waker(WakerContract):
    told_s = 0.2
    blocked_s = 0.2
    kind: Callable[[], Any]

    @pytest.fixture
    def was_woken(self, waker):
        return lambda: bool(waker.woken)

    @pytest.fixture
    def waker(self) -> Any:
        return type(self).kind()

    @pytest.fixture
    def environ(self) -> dict[str, str]:
        return {"FAKE_SESSION": "7"}


@found_by("Kind", "test_it_takes_no_other_process_for_one")
class TakesEveryProcess(FakeHarness):
    def runs_in(self, argv: Sequence[str]) -> bool:
        return True


@found_by("Kind", "test_it_knows_its_sessions_by_their_command_lines")
class LooksForItsProgram(FakeHarness):
    def runs_in(self, argv: Sequence[str]) -> bool:
        return os.path.exists("/") and super().runs_in(argv)


@found_by("Kind", "test_an_odd_screen_is_no_free_prompt[cursor below]")
class TrustsTheCursor(FakeHarness):
    def prompt(self, screen: Screen) -> Prompt | None:
        return Prompt("", 80) if screen.lines[screen.row] == self.PROMPT else None


@found_by("Kind", "test_it_takes_no_other_screen_for_one")
class TypesAnywhere(FakeHarness):
    def prompt(self, screen: Screen) -> Prompt | None:
        return Prompt("", 80)


@found_by("Kind", "test_it_knows_whose_a_call_is")
class BelievesTheVariable(FakeHarness):
    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        return environ.get(self.CONVERSATION) or super().conversation(environ, hook_input)


@found_by("Kind", "test_a_call_that_nothing_names_is_nobodys")
class TakesAnyId(FakeHarness):
    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        return str(hook_input.get(self.CONVERSATION) or environ.get(self.CONVERSATION, ""))


@found_by("Kind", "test_its_hook_events_are_known_ones")
class HasOtherEvents(FakeHarness):
    events: Mapping[str, str] = {"on-stop": "stop"}


@found_by("Kind", "test_it_shows_its_live_sessions")
class AsksAnotherProgram(FakeHarness):
    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        subprocess.run(["true"], check=True)
        return super().sessions(environ)


@found_by("Kind", "test_a_hook_prints_the_text_that_it_has")
class HoldsWithoutMail(FakeHarness):
    def answer(self, event: str, text: str) -> str:
        return ascii(text) if event in ("start", "turn-end") else ""


@found_by("Kind", "test_what_a_hook_prints_is_one_line_of_unicode")
class PrintsLines(FakeHarness):
    def answer(self, event: str, text: str) -> str:
        return text if event in ("start", "turn-end") else ""


class _Kind(HarnessContract):
    kind: Callable[[], Any]

    @pytest.fixture
    def harness(self) -> Any:
        return type(self).kind()

    @pytest.fixture
    def examples(self) -> HarnessExamples:
        busy = Screen(["> typed"], 0, 7, 80)
        call = HarnessCall({"FAKE_CONVERSATION": "a"}, {"FAKE_CONVERSATION": "b"}, "b")
        return HarnessExamples([["/bin/fake"]], [["fakes"]], [Screen(["> "], 0, 2, 80)], [busy], [call])


@found_by("Batch", "test_an_outage_is_an_error_and_not_an_end")
class TakesAnOutageForAnEnd(FakeScheduler):
    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        return [replace(job, outcome=JobOutcome.UNKNOWN) for job in jobs] if self.is_down else super().query(jobs)


@found_by("Batch", "test_a_job_that_the_system_does_not_know_ends_as_unknown")
class TakesAForgottenJobForASuccess(FakeScheduler):
    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        return [self.jobs.get(job.id) or replace(job, outcome=JobOutcome.SUCCEEDED) for job in jobs]


@found_by("Batch", "test_a_query_reports_each_job_in_order")
class ReportsEachIdOnce(FakeScheduler):
    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        return list({job.id: job for job in super().query(jobs)}.values())


class _Batch(FakeSchedulerContract):
    kind: Callable[[], Any]

    @pytest.fixture
    def fake(self) -> Any:
        return type(self).kind()


_SUITES = {"Lock": _Lock, "Delivery": _Delivery, "Link": _Link, "Waker": _Waker, "Kind": _Kind, "Batch": _Batch}
_SUITES |= {"Broker": BrokeredContract, "OwnMail": _OwnMail, "Folder": _Folder}
_SUITES |= {"Lease": _Lease, "LeaseOnTwoMounts": _LeaseOnTwoMounts}
NODES = {}
"""What pytest is to run, each with a part of the message with which it must fail."""
for _suite, _pairs in BROKEN.items():
    for _kind, _test, _says in _pairs:
        _name = f"Test{_kind.__name__}"
        globals()[_name] = type(_name, (_SUITES[_suite],), {"kind": _kind, "__module__": __name__})
        NODES[f"{_name}::{_test}"] = _says
