"""The SPIFFE IDs that name nodes, in certificates and in ``nats:`` addresses."""

from __future__ import annotations

import re

from sotbus.api import Identity

SCHEME = "nats"

FORMS = "spiffe://DOMAIN/host/HOST/user/USER", "spiffe://DOMAIN/ns/NAMESPACE/sa/ACCOUNT"

_NAME = "[A-Za-z0-9_-]{1,63}"
_ID = re.compile(rf"spiffe://([a-z0-9_.-]{{1,255}})/(?:host/({_NAME})/user/({_NAME})|ns/({_NAME})/sa/({_NAME}))")


def identify(address: str) -> Identity:
    """The node that a ``nats:`` address names. *Errors*: ValueError with what is expected.

    A user is the same on all hosts of one trust domain. A pod is a user of its own, whatever its name.
    """
    found = _ID.fullmatch(uri_of(address))
    if found is None:
        raise ValueError(f"{SCHEME}:{FORMS[0]} or {SCHEME}:{FORMS[1]}, with dots only in DOMAIN")
    domain, host, user, namespace, account = found.groups()
    if user:
        return Identity(user, host, f"spiffe://{domain}/user/{user}", address)
    return Identity(account, namespace, found[0], address)


def address_of(uri: str) -> str:
    return f"{SCHEME}:{uri}"


def uri_of(address: str) -> str:
    return address.removeprefix(f"{SCHEME}:")


def domain_of(address: str) -> str:
    return address.split("/")[2]
