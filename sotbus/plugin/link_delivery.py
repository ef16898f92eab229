"""Delivery to other nodes: the node-to-node operations, over any :class:`~sotbus.protocols.Transport`."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import trio

from sotbus.errors import BadRequest, Busy, SotbusError
from sotbus.machine.text import seconds
from sotbus.plugin.error_text import error_hint
from sotbus.protocols import (
    BoxFacts,
    Destination,
    Filing,
    Inbound,
    NotSentError,
    OutcomeUnknownError,
    Receipt,
    Transport,
    member,
)
from sotbus.wire import link_frames
from sotbus.wire.operations import FileRequest
from sotbus.wire.response import read_response

MAX_IN_FLIGHT = 128
"""Maximum number of concurrent requests to one peer. Any further request fails immediately with ``busy``."""


class LinkDelivery:
    """A delivery that sends messages to other nodes over a transport, and passes their requests to this node.

    Nothing is queued or retried: a request gets one response, or fails. A second or late response is dropped.

    :param transport: carries requests and responses, and authenticates the peer.
    :param max_in_flight: the maximum number of concurrent requests to one peer.
    """

    def __init__(self, transport: Transport, *, max_in_flight: int = MAX_IN_FLIGHT) -> None:
        self.transport = transport
        self._max_in_flight = max_in_flight
        self._in_flight: Counter[str] = Counter()
        self._counts = {"asked": 0, "answered": 0, "not_sent": 0, "unknown": 0, "busy": 0, "malformed": 0}
        self._round_trip_s: dict[str, float] = {}

    def statistics(self) -> dict[str, Any]:
        """Return request counts since the start and, by peer, the requests in flight and the last round-trip time."""
        ask = getattr(self.transport, "statistics", None)
        return {
            **self._counts,
            "transport": ask() if callable(ask) else {},
            "in_flight": dict(self._in_flight),
            "round_trip_s": dict(self._round_trip_s),
        }

    def reaches(self, destination: Destination) -> bool:
        """Return whether the transport handles the destination's node. No I/O."""
        return self.transport.reaches(destination.node)

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Validate a reloaded config; return a function that applies it, as :meth:`Transport.prepare` does."""
        commit: Callable[[], None] = member(self.transport, Transport, "prepare")(box)
        return commit

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        """Ask the destination node to store a message in the recipient's mailbox.

        *Durability*: a receipt means that the message is on that node's disk.
        *Errors*: the node's error, with its text and code; otherwise as for :meth:`ask`.
        *Cancellation*: a late response is dropped; the message may still be filed.
        """
        answer = await self.ask(filing.node, FileRequest.op, file_request(filing).payload(), deadline_s)
        read_response(answer, filing.node).check()
        return Receipt("delivered", filing.node)

    async def ask(self, node: str, op: str, payload: dict[str, Any], deadline_s: float) -> dict[str, Any]:
        """Send a request and return the response's payload, which may be an error.

        *Errors*: after BadRequest, Busy or :class:`NotSentError`, nothing was sent. Every other error, such as
        :class:`OutcomeUnknownError` or a guarded transport's PluginError, has ``outcome_unknown`` set.
        """
        request = link_frames.encode_request(op, payload, deadline_s)
        if self._in_flight[node] >= self._max_in_flight:
            self._counts["busy"] += 1
            raise Busy(f"{self._max_in_flight} requests to {node} are already in flight; nothing was sent")
        self._in_flight[node] += 1
        self._counts["asked"] += 1
        began = time.monotonic()
        try:
            with trio.move_on_after(max(0.0, deadline_s)) as limit:  # in case the transport ignores its deadline
                data = await self.transport.request(node, request, deadline_s)
            if limit.cancelled_caught:
                raise trio.TooSlowError
            if not isinstance(data, bytes):
                raise TypeError("the transport did not return bytes")
        except NotSentError:
            self._counts["not_sent"] += 1
            raise
        except trio.TooSlowError:
            self._counts["unknown"] += 1
            raise OutcomeUnknownError(
                f"{node} did not answer within {seconds(deadline_s)}; the outcome is unknown"
            ) from None
        except Exception as error:  # even after an unexpected error, the request may have been sent
            self._counts["unknown"] += 1
            if isinstance(error, SotbusError) and error.outcome_unknown:
                raise
            text = f"the request to {node} failed ({type(error).__name__}: {error}); the outcome is unknown"
            raise OutcomeUnknownError(text, hint=error_hint(error)) from error
        finally:
            self._in_flight[node] -= 1
            if not self._in_flight[node]:
                del self._in_flight[node]
        self._round_trip_s[node] = time.monotonic() - began
        try:
            answer = link_frames.decode_response(data)
        except BadRequest as error:
            self._counts["malformed"] += 1
            raise OutcomeUnknownError(f"{node} sent an invalid response ({error}); the outcome is unknown") from error
        self._counts["answered"] += 1
        if answer.get("code") == "unknown_op" and link_frames.is_compressed(request):
            why = f"the text has too many control characters for the release that {node} runs; nothing was sent"
            raise BadRequest(why, hint=f"upgrade sotbus on {node}")
        return answer

    async def serve(self, inbound: Inbound) -> None:
        """Pass the requests of other nodes to ``inbound``, until cancelled."""
        await self.transport.serve(inbound)

    async def accept(self, stream: trio.abc.Stream) -> None:
        """Pass a byte stream from a peer to the transport, if the transport accepts streams."""
        if (accept := getattr(self.transport, "accept", None)) is not None:
            await accept(stream)


def file_request(filing: Filing) -> FileRequest:
    """Build the request that asks another node to store a message in one of its mailboxes."""
    return FileRequest(filing.sender, filing.to, filing.text, filing.broadcast, filing.message_id, more=filing.more)
