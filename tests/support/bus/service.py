"""A service in each variant of the API: ``service.py VARIANT NAME``. It prints each request that it begins.

The requests are ``echo TEXT``, ``fail TEXT``, ``wait FILE``, and ``ADDRESS TEXT`` to have another service echo it.
``silent TEXT`` returns None, and ``block FILE`` waits without letting other tasks run.
``segfault now``, ``parse OPTION`` and ``subtask OPTION`` end the process.

``$ON_TERM`` chooses a handler for SIGTERM: ``exit`` or ``cancel``. ``$WORKERS`` is 4 by default. Its topic is ``rig``.
``$STOP_S`` is the time that its handlers get at a stop, by default none. ``$REPEAT`` runs interrupted requests again.
"""

import argparse
import asyncio
import ctypes
import os
import resource
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import trio

import sotbus
from sotbus.bus import interrupts

VARIANT, NAME = sys.argv[1:]
WORKERS = int(os.environ.get("WORKERS", "4"))
interrupts.STOP_S = float(os.environ.get("STOP_S", "0"))
ON_TERM = os.environ.get("ON_TERM")
REPEAT = "REPEAT" in os.environ


def parse(request):
    sys.stdout.write(f"{request.text}\n")
    verb, text = request.text.split(" ", 1)
    if verb == "fail":
        raise ValueError(text)
    if verb == "segfault":
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        ctypes.string_at(0)
    while verb == "block" and not Path(text).exists():
        time.sleep(0.01)
    if verb == "parse":
        argparse.ArgumentParser().parse_args([text])
    return verb, None if verb == "silent" else text


async def parse_option(option):
    argparse.ArgumentParser().parse_args([option])


async def run_subtask(option):
    if VARIANT == "trio":
        async with trio.open_nursery() as tasks:
            tasks.start_soon(parse_option, option)
    else:
        await asyncio.gather(parse_option(option))


def must_wait(verb, text):
    return verb == "wait" and not Path(text).exists()


async def serve_async(opening, sleep):
    async def handle(request):
        verb, text = parse(request)
        if verb == "subtask":
            await run_subtask(text)
        while must_wait(verb, text):
            await sleep(0.01)
        return (await bus.ask(verb, f"echo {text}")).text if "@" in verb else text

    async with opening as bus:
        print("ready")
        await bus.serve(handle, WORKERS, repeat=REPEAT)


async def serve_trio():
    if ON_TERM != "cancel":
        await serve_async(sotbus.open_bus(NAME, expertise=["rig"]), trio.sleep)
        return
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with trio.open_nursery() as tasks:
            tasks.start_soon(serve_async, sotbus.open_bus(NAME, expertise=["rig"]), trio.sleep)
            await anext(signals)
            tasks.cancel_scope.cancel()


async def serve_asyncio():
    if ON_TERM == "cancel":
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    with suppress(asyncio.CancelledError):
        await serve_async(sotbus.aio.open_bus(NAME, expertise=["rig"]), asyncio.sleep)


def serve_blocking():
    def handle(request):
        verb, text = parse(request)
        while must_wait(verb, text):
            time.sleep(0.01)
        return bus.ask(verb, f"echo {text}").text if "@" in verb else text

    with sotbus.sync.open_bus(NAME, expertise=["rig"]) as bus:
        print("ready")
        bus.serve(handle, WORKERS, repeat=REPEAT)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits it as ignored
    if ON_TERM == "exit":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with suppress(KeyboardInterrupt):
        if VARIANT == "trio":
            trio.run(serve_trio)
        elif VARIANT == "asyncio":
            asyncio.run(serve_asyncio())
        else:
            serve_blocking()
