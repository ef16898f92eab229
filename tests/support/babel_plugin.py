"""A third-party transport over TCP whose errors have random words, including those of sotbus for other causes."""

import random
from dataclasses import dataclass

import trio

from sotbus.api import (
    Addresses,
    LinkDelivery,
    LinkMethod,
    NotSentError,
    OutcomeUnknownError,
    StreamSettings,
    StreamTransport,
    hookimpl,
)

ENTRY_POINTS = "[sotbus]\nbabel = babel_plugin\n"

STARTS = ("", "{node}: ", "{node}: ", "{host}: ", "{here}: {node}: ", "{node} is not connected: ", "FAILED: ")

MIDDLES = (
    "",
    "the service queue is down",
    "unknown recipient",
    "request expired: it may be 40s old",
    "the node is stopping",
    "unknown op",
    "lacks the right 'forward'",
    "Verbindung verweigert",
    "接続できません",
)

ENDS = ("", "", "; nothing was sent", "; nothing was done", "; nothing was filed", "; the outcome is unknown")


def word_error(chance, here, node):
    text = "".join(map(chance.choice, (STARTS, MIDDLES, ENDS)))
    return text.format(here=here, node=node, host=node.partition(".")[2])


@dataclass(frozen=True)
class Settings(StreamSettings):
    port: int = 0


def split_address(address):
    _, host, port = address.split(":")
    return host, int(port)


class BabelTransport(StreamTransport):
    def __init__(self, box):
        super().__init__(box)
        self._chance = random.Random(box.name)

    async def connect(self, peer):
        return await trio.open_tcp_stream(*split_address(peer.address))

    async def listen(self):
        if self.box.settings.port:
            await trio.serve_tcp(self.accept, self.box.settings.port)

    async def request(self, node, request, deadline_s):
        try:
            return await super().request(node, request, deadline_s)
        except (NotSentError, OutcomeUnknownError) as error:
            raise type(error)(word_error(self._chance, self.box.name, node)) from None


@hookimpl
def sotbus_settings():
    return Settings


@hookimpl
def sotbus_addresses():
    return Addresses("babel", "babel:HOST:PORT", split_address)


@hookimpl
def sotbus_pairing():
    return LinkMethod()


@hookimpl
def sotbus_delivery(box):
    return LinkDelivery(BabelTransport(box))
