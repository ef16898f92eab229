"""A service in each variant of the API: ``service.py VARIANT NAME``. It prints each request that it begins.

The requests are ``echo TEXT``, ``fail TEXT``, ``wait FILE``, and ``ADDRESS TEXT`` to have another service echo it.
"""

import asyncio
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import trio

import sotbus

WORKERS = 4


def parse(request):
    sys.stdout.write(f"{request.text}\n")
    verb, text = request.text.split(" ", 1)
    if verb == "fail":
        raise ValueError(text)
    return verb, text


def must_wait(verb, text):
    return verb == "wait" and not Path(text).exists()


async def serve_async(opening, sleep):
    async def handle(request):
        verb, text = parse(request)
        while must_wait(verb, text):
            await sleep(0.01)
        return (await bus.ask(verb, f"echo {text}")).text if "@" in verb else text

    async with opening as bus:
        print("ready")
        await bus.serve(handle, WORKERS)


def serve_blocking(name):
    def handle(request):
        verb, text = parse(request)
        while must_wait(verb, text):
            time.sleep(0.01)
        return bus.ask(verb, f"echo {text}").text if "@" in verb else text

    with sotbus.sync.open_bus(name) as bus:
        print("ready")
        bus.serve(handle, WORKERS)


if __name__ == "__main__":
    variant, name = sys.argv[1:]
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits it as ignored
    with suppress(KeyboardInterrupt):
        if variant == "trio":
            trio.run(serve_async, sotbus.open_bus(name), trio.sleep)
        elif variant == "asyncio":
            asyncio.run(serve_async(sotbus.aio.open_bus(name), asyncio.sleep))
        else:
            serve_blocking(name)
