"""The programs of a run, which use only the documented API and record what they see in the journal.

``JOURNAL serve API WORKERS`` is the service. ``JOURNAL named``, ``anonymous`` and ``notebook`` are askers, which read
their orders from standard input, one JSON object on each line. SIGINT stops each of them cleanly.
"""

import asyncio
import itertools
import json
import logging
import math
import os
import signal
import sys
import time
from contextlib import contextmanager, suppress
from functools import partial

from questions.journal import Journal, abridge
from support.sotbus_command import use_test_machine

from sotbus import SotbusError, aio, sync

LOOK_S = 0.05
"""Seconds between two looks at whether a long request is released."""


class Stage:
    """The handlers. A request's text says how long it takes and how it ends, and each run has its own result."""

    def __init__(self, journal):
        self._journal = journal
        self._numbers = itertools.count()

    async def handle(self, request):
        run = self._begin(request)
        for work_s in self._work(request):
            await asyncio.sleep(work_s)
        return self._finish(request, run)

    def handle_blocking(self, request):
        run = self._begin(request)
        for work_s in self._work(request):
            time.sleep(work_s)
        return self._finish(request, run)

    def _begin(self, request):
        question, *_ = request.text.split()
        run = f"{os.getpid()}.{next(self._numbers)}"
        self._journal.note("began", "service", question=question, run=run, pid=os.getpid())
        return run

    def _work(self, request):
        """Yield the seconds of each step of a request's work."""
        question, work_s, *_ = request.text.split()
        if float(work_s) < math.inf:
            yield float(work_s)
            return
        while not self._journal.find("released", question=question):
            yield LOOK_S

    def _finish(self, request, run):
        question, _, result, padding, *_ = request.text.split()
        label = f"{question} by {run}"
        fields = {"question": question, "run": run, "pid": os.getpid()}
        if result == "raise":
            self._journal.note("returned", "service", **fields, text=f"error: ValueError: {label}", error=True)
            raise ValueError(label)
        text = None if result == "none" else label + "." * int(padding)
        self._journal.note("returned", "service", **fields, text=abridge(text or ""), error=False)
        return text


async def serve(journal, workers):
    async with aio.open_bus("stage") as bus:
        journal.note("ready", "service", pid=os.getpid())
        await bus.serve(Stage(journal).handle, workers=workers)


def serve_blocking(journal, workers):
    with sync.open_bus("stage") as bus:
        journal.note("ready", "service", pid=os.getpid())
        bus.serve(Stage(journal).handle_blocking, workers=workers)


class RecordedAsk:
    """A context manager that records a call of ``ask`` and its end. It consumes the errors that end only this call."""

    def __init__(self, journal, who, question, attempt, wait_s, key):
        self.reply = None
        self._note = partial(journal.note, who=who, question=question, attempt=attempt)
        self._note("asking", wait_s=wait_s, key=key)

    def __enter__(self):
        return self

    def __exit__(self, _kind, error, _trace):
        if isinstance(error, SotbusError):
            self._note("ended", outcome="failed", is_certain=not error.outcome_unknown, code=error.code, why=str(error))
        elif isinstance(error, TimeoutError | asyncio.CancelledError | KeyboardInterrupt):
            self._note("ended", outcome="cancelled")
        elif self.reply is not None:
            self._note("ended", outcome="reply", text=abridge(self.reply.text), error=self.reply.error)
        elif error is None:
            self._note("ended", outcome="timeout")
        return isinstance(error, SotbusError | TimeoutError | CellInterrupt)


class Asker:
    def __init__(self, journal, who):
        self._journal = journal
        self._who = who

    async def run(self):
        orders = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
        name = "scan" if self._who == "named" else None
        async with aio.open_bus(name) as self._bus, asyncio.TaskGroup() as tasks:
            self._journal.note("ready", self._who, pid=os.getpid())
            async for line in orders:
                order = json.loads(line)
                tasks.create_task(getattr(self, order.pop("action"))(**order))

    async def ask(self, question, attempt, address, text, wait_s, key, cancel_after_s):
        with RecordedAsk(self._journal, self._who, question, attempt, wait_s, key) as recorded:
            async with asyncio.timeout(cancel_after_s):
                recorded.reply = await self._bus.ask(address, text, wait_s, id=attempt, key=key)

    async def check(self, question, attempt, states, wait_s, is_final):
        """Record a receipt's state, or the code of its error, once it is one of ``states`` or the wait has ended."""
        deadline = time.monotonic() + wait_s
        state = await self._fetch_state(attempt)
        while state not in states and time.monotonic() < deadline:
            await asyncio.sleep(0.2)
            state = await self._fetch_state(attempt)
        self._journal.note("receipt", self._who, question=question, attempt=attempt, state=state, is_final=is_final)

    async def _fetch_state(self, attempt):
        try:
            return (await self._bus.receipt(attempt)).state
        except SotbusError as error:
            return error.code


class CellInterrupt(KeyboardInterrupt):
    """Ctrl-C in a notebook, which ends a cell. The process and its bus go on."""


@contextmanager
def interrupted_after(seconds):
    """Interrupt the block after this time, unless that is None."""

    def interrupt(_number, _frame):
        raise CellInterrupt

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, seconds or 0)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def run_notebook(journal):
    """Ask with a blocking bus. The other anonymous asker fetches the receipts."""
    with sync.open_bus() as bus:

        def ask(action, question, attempt, address, text, wait_s, key, cancel_after_s):
            recorded = RecordedAsk(journal, "notebook", question, attempt, wait_s, key)
            with recorded, interrupted_after(cancel_after_s):
                recorded.reply = bus.ask(address, text, wait_s, id=attempt, key=key)

        journal.note("ready", "notebook", pid=os.getpid())
        for line in sys.stdin:
            ask(**json.loads(line))


def main(path, role, api=None, workers=None):
    use_test_machine()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(message)s")
    journal = Journal(path)
    with suppress(KeyboardInterrupt):
        if role == "notebook":
            run_notebook(journal)
        elif role != "serve":
            asyncio.run(Asker(journal, role).run())
        elif api == "aio":
            asyncio.run(serve(journal, int(workers)))
        else:
            serve_blocking(journal, int(workers))


if __name__ == "__main__":
    main(*sys.argv[1:])
