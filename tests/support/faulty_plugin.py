"""A third-party plugin whose methods misbehave on request. ``$FAULTY`` is a folder with a file for each one that does.

The file's text is the way: ``raise``, ``hang``, ``thread`` (hang in a worker thread) or ``block`` (trio's thread).
The hooks also know ``wrong``, and ``sotbus_delivery`` knows ``none``.
"""

import os
import time
from pathlib import Path

import trio

from sotbus.api import (
    Addresses,
    FolderDelivery,
    LinkDelivery,
    LinkMethod,
    StreamTransport,
    WakeOutcome,
    hookimpl,
)


def way(method):
    try:
        return Path(os.environ["FAULTY"], method).read_text().strip()
    except FileNotFoundError:
        return ""


def block(method):
    while way(method) in ("block", "thread"):
        time.sleep(0.05)


def misbehave(method):
    if way(method) == "raise":
        raise KeyError(f"bug in {method}")  # raises here
    block(method)


async def misbehave_async(method):
    if way(method) == "hang":
        await trio.sleep_forever()
    if way(method) == "thread":
        await trio.to_thread.run_sync(block, method)
    misbehave(method)


class Sockets(StreamTransport):
    async def connect(self, peer):
        return await trio.open_unix_socket(peer.address.removeprefix("sock:"))

    async def listen(self):
        await misbehave_async("serve")
        path = Path(os.environ["FAULTY"], "socket")
        path.unlink(missing_ok=True)
        with trio.socket.socket(trio.socket.AF_UNIX) as sock:
            await sock.bind(str(path))
            sock.listen()
            await trio.serve_listeners(self.accept, [trio.SocketListener(sock)])

    def reaches(self, node):
        misbehave("reaches")
        return super().reaches(node)

    def statistics(self):
        misbehave("statistics")
        return super().statistics()

    async def request(self, node, request, deadline_s):
        await misbehave_async("request")
        return await super().request(node, request, deadline_s)


class Link:
    @hookimpl
    def sotbus_addresses(self):
        return Addresses("sock", "sock:PATH", str)

    @hookimpl
    def sotbus_pairing(self):
        return LinkMethod if way("sotbus_pairing") == "wrong" else LinkMethod()

    @hookimpl
    def sotbus_settings(self):
        return {} if way("sotbus_settings") == "wrong" else None

    @hookimpl
    def sotbus_delivery(self, box):
        if way("sotbus_delivery") == "none":
            return None
        return Sockets(box) if way("sotbus_delivery") == "wrong" else LinkDelivery(Sockets(box))


class Audit(FolderDelivery):
    async def deliver(self, filing, deadline_s):
        await misbehave_async("deliver")
        return await super().deliver(filing, deadline_s)


class Bell:
    def facts(self, environ):
        return {"bell": "1"}

    async def wake(self, recipient, unread):
        await misbehave_async("wake")
        return WakeOutcome.WOKEN


class Local:
    @hookimpl
    def sotbus_delivery(self, box):
        return Audit.of(box, "")

    @hookimpl
    def sotbus_wake(self):
        misbehave("sotbus_wake")
        return Bell if way("sotbus_wake") == "wrong" else Bell()


link, local = Link(), Local()
