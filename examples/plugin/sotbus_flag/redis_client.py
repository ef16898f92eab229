"""A minimal client for the channels of Redis or Valkey, on trio. It also makes two channels a byte stream."""

import io
from dataclasses import dataclass

import trio

QUIET_S = 5.0
"""Seconds of silence before the server is pinged, and the time that it has to answer."""

Reply = bytes | int | list["Reply"]


class Client:
    """One connection, which both publishes and subscribes (RESP3). *Errors* of all methods: OSError."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._sending = trio.Lock()
        self._buffer = b""

    @classmethod
    async def subscribe(cls, host: str, port: int, user: str, password: str, channel: str) -> "Client":
        """Connect, log in if there is a password, and subscribe to a channel, or to a pattern with ``*``."""
        with trio.move_on_after(QUIET_S):
            client = cls(await trio.open_tcp_stream(host, port))
            try:
                login = ["AUTH", user, password] if password else []
                await client._send("HELLO", "3", *login)
                await client._read()
                await client._send("PSUBSCRIBE" if "*" in channel else "SUBSCRIBE", channel)
                await client._read()
            except BaseException:
                await client.aclose()
                raise
            return client
        raise TimeoutError("the server does not answer")

    async def publish(self, channel: str, data: bytes) -> None:
        """Publish a message. If nobody has subscribed to it, :meth:`receive` raises."""
        await self._send("PUBLISH", channel, data)

    async def receive(self) -> tuple[str, bytes]:
        """Wait for a message, and return its channel and its data."""
        while True:
            match await self._read():
                case [b"message" | b"pmessage", *_, bytes(channel), bytes(data)]:
                    return channel.decode(errors="replace"), data
                case 0:
                    raise ConnectionError("the other node is not connected to the server")

    async def aclose(self) -> None:
        self._stream.socket.close()

    async def _send(self, *words: str | bytes) -> None:
        encoded = [word.encode() if isinstance(word, str) else word for word in words]
        command = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)
        try:
            async with self._sending:
                await self._stream.send_all(command)
        except trio.BrokenResourceError as error:
            raise ConnectionError("the server closed the connection") from error

    async def _read(self) -> Reply:
        while True:
            source = io.BytesIO(self._buffer)
            try:
                reply = _parse(source)
            except EOFError:
                await self._fill()
            else:
                self._buffer = source.read()
                return reply

    async def _fill(self) -> None:
        with trio.move_on_after(QUIET_S):
            return await self._receive_some()
        with trio.move_on_after(QUIET_S):
            await self._send("PING")
            return await self._receive_some()
        raise TimeoutError("the server does not answer")

    async def _receive_some(self) -> None:
        try:
            data = await self._stream.receive_some()
        except trio.BrokenResourceError:
            data = b""
        if not data:
            raise ConnectionError("the server closed the connection")
        self._buffer += data


@dataclass
class ChannelStream(trio.abc.Stream):
    """A byte stream that reads the client's subscription, and writes to the channel ``outgoing``."""

    client: Client
    outgoing: str

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self.client.publish(self.outgoing, bytes(data))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        _, data = await self.client.receive()
        return data

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        await self.client.aclose()


def _parse(source: io.BytesIO) -> Reply:
    """Read one reply. *Errors*: EOFError if it is incomplete, OSError if it is an error."""
    line = source.readline()
    if not line.endswith(b"\r\n"):
        raise EOFError
    kind, value = line[:1], line[1:-2]
    match kind:
        case b"+":
            return value
        case b":":
            return int(value)
        case b"$":
            data = source.read(int(value) + 2)
            if len(data) < int(value) + 2:
                raise EOFError
            return data[:-2]
        case b"*" | b">":
            return [_parse(source) for _ in range(int(value))]
        case b"%":
            return [_parse(source) for _ in range(2 * int(value))]
    raise OSError(f"the server answered: {value.decode(errors='replace')}")
