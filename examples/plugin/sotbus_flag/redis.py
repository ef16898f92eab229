"""Links nodes through the channels of a Redis or Valkey server."""

import secrets
from contextlib import aclosing, suppress
from dataclasses import dataclass

import trio

from sotbus import api
from sotbus_flag.redis_client import ChannelStream, Client


@dataclass(frozen=True)
class Settings(api.StreamSettings):
    host: str = "localhost"
    port: int = 6379
    password_file: str = ""  # with it, the node logs in under its own name


class RedisTransport(api.StreamTransport):
    @property
    def settings(self) -> Settings:
        assert isinstance(self.box.settings, Settings)
        return self.box.settings

    async def connect(self, peer: api.Peer) -> ChannelStream:
        stream_id = secrets.token_hex(16)
        stream = await self.open_stream(peer.name, stream_id)
        try:
            await stream.client.publish(f"sotbus:{self.box.name}:{peer.name}", stream_id.encode())
            await stream.receive_some()  # the peer has subscribed
        except BaseException:
            await stream.aclose()
            raise
        return stream

    async def listen(self) -> None:
        server = f"Redis at {self.settings.host}:{self.settings.port}"
        async with trio.open_nursery() as tasks:
            while True:
                try:
                    async with aclosing(await self.subscribe(f"sotbus:*:{self.box.name}")) as dials:
                        self.report_server(server)
                        while True:
                            tasks.start_soon(self.answer_dial, *await dials.receive())
                except OSError as error:
                    self.report_server(server, error)
                await trio.sleep(self.settings.reconnect_min_s)

    async def answer_dial(self, channel: str, stream_id: bytes) -> None:
        caller = channel.removeprefix("sotbus:").removesuffix(f":{self.box.name}")
        with suppress(OSError, UnicodeError):  # the caller dials again
            async with await self.open_stream(caller, stream_id.decode()) as stream:
                await stream.send_all(b"ready")
                await self.accept(stream, caller)

    async def open_stream(self, node: str, stream_id: str) -> ChannelStream:
        client = await self.subscribe(f"sotbus:{node}:{self.box.name}:{stream_id}")
        return ChannelStream(client, f"sotbus:{self.box.name}:{node}:{stream_id}")

    async def subscribe(self, channel: str) -> Client:
        settings = self.settings
        password = await trio.Path(settings.password_file).read_text() if settings.password_file else ""
        return await Client.subscribe(settings.host, settings.port, self.box.name, password.strip(), channel)


@api.hookimpl
def sotbus_settings() -> type[Settings]:
    return Settings


@api.hookimpl
def sotbus_addresses(host: str) -> api.Addresses:
    return api.Addresses("redis", "redis:HOST", check=lambda _: None, own=f"redis:{host}")


@api.hookimpl
def sotbus_pairing(settings: Settings) -> api.LinkMethod:
    return api.LinkMethod(between_users=bool(settings.password_file))


@api.hookimpl
def sotbus_delivery(box: api.BoxFacts) -> api.LinkDelivery:
    return api.LinkDelivery(RedisTransport(box))
