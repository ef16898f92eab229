"""The subjects that one node uses: ``PREFIX.req.TO.FROM`` for requests, and ``PREFIX.res.TO.FROM.ID`` for responses.

The server lets a node publish only with its own token as FROM, which is how the receiver knows the sender.
"""

from __future__ import annotations

import re

from sotbus_nats.spiffe import uri_of

REQUEST, RESPONSE = "req", "res"

_ID = re.compile("[A-Za-z0-9_-]{1,64}")


def token_of(address: str) -> str:
    """An identity as one token of a subject. No two are alike, since a SPIFFE ID never contains ``~``."""
    return uri_of(address).removeprefix("spiffe://").replace(".", "~")


class Subjects:
    """The subjects of the node with this address. Other nodes are given as tokens."""

    def __init__(self, prefix: str, address: str) -> None:
        self.prefix = prefix
        self.own = token_of(address)
        self.requests = self.request_from("*")
        self.responses = self.response_from("*", "*")

    def request_to(self, other: str) -> str:
        return f"{self.prefix}.{REQUEST}.{other}.{self.own}"

    def request_from(self, other: str) -> str:
        return f"{self.prefix}.{REQUEST}.{self.own}.{other}"

    def response_to(self, other: str, request_id: str) -> str:
        return f"{self.prefix}.{RESPONSE}.{other}.{self.own}.{request_id}"

    def response_from(self, other: str, request_id: str) -> str:
        return f"{self.prefix}.{RESPONSE}.{self.own}.{other}.{request_id}"

    def split(self, subject: str) -> tuple[str, str | None]:
        """The sender of a message that this node received, and the request's ID if it is a response."""
        kind, _, sender, *rest = subject[len(self.prefix) + 1 :].split(".")
        return sender, rest[0] if kind == RESPONSE else None

    def may_respond(self, other: str, reply: str) -> bool:
        """Whether a request's reply subject is its sender's own. Any other would let it speak as this node."""
        request_id = reply.rpartition(".")[2]
        return _ID.fullmatch(request_id) is not None and reply == self.response_to(other, request_id)

    def may_publish(self) -> list[str]:
        return [self.request_to("*"), self.response_to("*", "*")]

    def may_subscribe(self) -> list[str]:
        return [self.requests, self.responses]
