"""The programs of a run, which use only the documented API and record what they see in the journal.

``JOURNAL serve API WORKERS`` is the service. ``JOURNAL named`` and ``JOURNAL anonymous`` are askers, which read their
orders from standard input, one JSON object on each line. SIGINT stops each of them cleanly.
"""

import asyncio
import itertools
import json
import logging
import os
import sys
import time
from contextlib import suppress

from questions.journal import Journal, abridge
from support.sotbus_command import use_test_machine

from sotbus import SotbusError, aio, sync


class Stage:
    """The handlers. A request's text says how long it takes and how it ends, and each run has its own result."""

    def __init__(self, journal):
        self._journal = journal
        self._numbers = itertools.count()

    async def handle(self, request):
        run, work_s = self._begin(request)
        await asyncio.sleep(work_s)
        return self._finish(request, run)

    def handle_blocking(self, request):
        run, work_s = self._begin(request)
        time.sleep(work_s)
        return self._finish(request, run)

    def _begin(self, request):
        question, work_s, *_ = request.text.split()
        run = f"{os.getpid()}.{next(self._numbers)}"
        self._journal.note("began", "service", question=question, run=run, pid=os.getpid())
        return run, float(work_s)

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
        def note_end(outcome, **fields):
            self._journal.note("ended", self._who, question=question, attempt=attempt, outcome=outcome, **fields)

        self._journal.note("asking", self._who, question=question, attempt=attempt, wait_s=wait_s, key=key)
        try:
            async with asyncio.timeout(cancel_after_s):
                reply = await self._bus.ask(address, text, wait_s, id=attempt, key=key)
        except asyncio.CancelledError:
            note_end("cancelled")
            raise
        except TimeoutError:
            note_end("cancelled")
        except SotbusError as error:
            note_end("failed", is_certain=not error.outcome_unknown, code=error.code, why=str(error))
        else:
            if reply is None:
                note_end("timeout")
            else:
                note_end("reply", text=abridge(reply.text), error=reply.error)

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


def main(path, role, api=None, workers=None):
    use_test_machine()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(message)s")
    journal = Journal(path)
    with suppress(KeyboardInterrupt):
        if role != "serve":
            asyncio.run(Asker(journal, role).run())
        elif api == "aio":
            asyncio.run(serve(journal, int(workers)))
        else:
            serve_blocking(journal, int(workers))


if __name__ == "__main__":
    main(*sys.argv[1:])
