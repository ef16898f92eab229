"""Links nodes through a Unix socket in a private folder."""

import os
from contextlib import suppress
from dataclasses import dataclass

import trio

from sotbus.api import (
    Addresses,
    BoxFacts,
    LinkDelivery,
    LinkMethod,
    Peer,
    SotbusError,
    StreamSettings,
    StreamTransport,
    hookimpl,
)


@dataclass(frozen=True)
class Settings(StreamSettings):
    listen: str = ""  # the path of this node's socket, if others dial it


def socket_path(address: str) -> str:
    if not address.startswith("unix:/"):
        raise ValueError("unix:/PATH")
    return address.removeprefix("unix:")


def prepare_folder(path: str) -> None:
    found = os.stat(os.path.dirname(path))
    if found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise SotbusError(f"other users can open {path}", hint="use a folder of your own with mode 700")
    with suppress(FileNotFoundError):
        os.unlink(path)


class UnixTransport(StreamTransport):
    async def connect(self, peer: Peer) -> trio.SocketStream:
        return await trio.open_unix_socket(socket_path(peer.address or ""))

    async def listen(self) -> None:
        assert isinstance(self.box.settings, Settings)
        if path := self.box.settings.listen:
            await trio.to_thread.run_sync(prepare_folder, path)
            with trio.socket.socket(trio.socket.AF_UNIX) as sock:
                await sock.bind(path)
                sock.listen()
                await trio.serve_listeners(self.accept, [trio.SocketListener(sock)])


@hookimpl
def sotbus_settings() -> type[Settings]:
    return Settings


@hookimpl
def sotbus_addresses(settings: Settings) -> Addresses:
    return Addresses("unix", "unix:/PATH", socket_path, own=f"unix:{settings.listen}" if settings.listen else None)


@hookimpl
def sotbus_pairing() -> LinkMethod:
    return LinkMethod()


@hookimpl
def sotbus_delivery(box: BoxFacts) -> LinkDelivery:
    return LinkDelivery(UnixTransport(box))
