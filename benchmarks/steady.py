"""A node's memory over a long, steady run with the default limits."""

from __future__ import annotations

import multiprocessing
import random
import statistics
import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.aging import Sender
from benchmarks.harness import at_most, memory_mib, sized
from benchmarks.node_place import NodePlace
from benchmarks.past_mail import varied_texts
from sotbus.client.state_folder import StateMail
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from multiprocessing.sharedctypes import Synchronized
    from multiprocessing.synchronize import Barrier

    from sotbus.client.session.client import Client

MESSAGES = sized(300_000, 40)
SESSIONS = sized(48, 2)
PARTS = sized(10, 2)

BURST = 10
TURN_S = sized(1.2, 0.01)
"""Seconds between two turns of a session, which keeps it below the default rate limit."""

SAMPLE_S = sized(1.0, 0.01)

TEXTS = varied_texts(1000)


class Session:
    """A session that sends to the others, reads its mail, and answers its questions."""

    def __init__(self, sender: Sender, mail: Client, others: list[str]) -> None:
        self._sender = sender
        self._mail = mail
        self._others = others
        self._chance = random.Random(sender.id)

    def take_turn(self) -> int:
        """Send some messages and the replies that are due, and return their number."""
        recipient = self._chance.choice(self._others)
        for _ in range(BURST):
            self._send(recipient)
        unread = look_at(self._mail, self._sender.id, print)
        advance(self._mail, self._sender.id, unread)
        replies = 0
        for stored in filter(None, map(StoredMessage.parse, unread.each_line())):
            if stored.is_question:
                self._sender.call("send", to="", re=stored.filing_id, text=self._write())
                replies += 1
            elif stored.re:
                self._sender.call("first_reply", id=stored.re)
            elif self._chance.random() < 0.01:
                self._sender.call("ack", ids=[stored.filing_id])
        return BURST + replies

    def _send(self, recipient: str) -> None:
        extras = ({}, {"describe": True}, {"key": self._chance.randbytes(8).hex()}, {"wait_s": 60}, {"expect_s": 600})
        (extra,) = self._chance.choices(extras, weights=(70, 4, 15, 10, 1))
        sent = self._sender.call("send", to=recipient, text=self._write(), **extra)
        if self._chance.random() < 0.005:
            self._sender.call("message", id=sent["id"])

    def _write(self) -> str:
        return self._chance.choice(TEXTS)


def _work(place: NodePlace, number: int, ids: list[str], joined: Barrier, sent: Synchronized[int]) -> None:
    mail = place.client("reader").with_folder(StateMail(DEFAULTS, str(place.base / "state" / "sotbus"), "instance"))
    with closing(Sender(place, ids[number])) as sender:
        session = Session(sender, mail, ids[:number] + ids[number + 1 :])
        joined.wait()
        while sent.value < MESSAGES:
            count = session.take_turn()
            with sent.get_lock():
                sent.value += count
            time.sleep(TURN_S)
        joined.wait()  # others may still write to this session


def memory(base: Path) -> None:
    """Sends with keys, notes and deadlines, questions, replies, acknowledgements and receipts, among many sessions."""
    place = NodePlace(base, "vm")
    forks = multiprocessing.get_context("fork")
    ids = [f"{number:08x}-9a4d-4e7f-8b21-0c5d6e7f8a90" for number in range(SESSIONS)]
    joined = forks.Barrier(SESSIONS)
    sent = forks.Value("i")
    workers = [forks.Process(target=_work, args=(place, n, ids, joined, sent), daemon=True) for n in range(SESSIONS)]
    levels = []
    with place.running() as pid:
        for worker in workers:
            worker.start()
        for count in range(MESSAGES // PARTS, MESSAGES + 1, MESSAGES // PARTS):
            samples = [memory_mib(pid)]
            while sent.value < count:
                if any(worker.exitcode for worker in workers):
                    raise RuntimeError("a session has failed")
                time.sleep(SAMPLE_S)
                samples.append(memory_mib(pid))
            levels.append(statistics.median(samples))
            print(f"  up to {count:,} messages: {levels[-1]:.1f} MiB", flush=True)
        for worker in workers:
            worker.join()
    at_most(
        f"the node's memory at the end of {MESSAGES:,} messages / halfway", levels[-1] / levels[PARTS // 2 - 1], 1.03
    )


BENCHMARKS = (memory,)
