"""Validating handles, and deriving them from a project and a host (sot-comm v1, Handles)."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.errors import BadHandle, SotbusError
from sotbus.machine.text import SEPARATOR, quoted

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

HANDLE_BYTES = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
MAX_BYTES = 64
FOLDER_BYTES = 20
HOST_BYTES = 12


def is_handle(text: str) -> bool:
    """Check whether a text is a valid handle: 1 to 64 bytes of ``A-Za-z0-9._-``, without ``..`` or a leading ``-``."""
    if not text.isascii() or not 0 < len(text) <= MAX_BYTES:
        return False
    return not text.encode().translate(None, HANDLE_BYTES) and ".." not in text and text[0] != "-"


def check(text: str) -> str:
    """Return ``text`` if it is a valid handle. *Errors*: :class:`BadHandle`, with the rule as its hint."""
    if is_handle(text):
        return text
    raise BadHandle(
        f"not a handle: {quoted(text)}",
        hint="a handle is 1 to 64 characters from A-Za-z0-9._- with no '..' and no leading '-'",
    )


def component(text: str, max_bytes: int, *, leading: bool = False) -> str:
    """Convert a folder or host name into a non-empty part of a handle, at most ``max_bytes`` long.

    Consecutive dots are collapsed, because a handle cannot contain ``..``.

    :param leading: whether this part starts the handle, in which case leading dots are removed too.
    """
    dashed = bytes(byte if byte in HANDLE_BYTES else 0x2D for byte in os.fsencode(text)).decode("ascii")
    for mark in "-.":
        while mark * 2 in dashed:
            dashed = dashed.replace(mark * 2, mark)
    dashed = dashed.lstrip("-.") if leading else dashed.removeprefix("-")
    return dashed.removesuffix("-")[:max_bytes].removesuffix("-") or "x"


def for_sender(name: str) -> str:
    """Return a sender's name as a valid handle, which sot-comm's daemon requires. A handle stays as it is.

    ``ci · anon@ann.vm`` becomes ``anon--ci--ann.vm``. No derived handle contains ``--``, so the result cannot pass for
    the handle of a project's session.
    """
    if is_handle(name):
        return name
    label, _, address = name.rpartition(SEPARATOR)
    who, _, node = address.partition("@")
    who = component(who, MAX_BYTES - FOLDER_BYTES, leading=True)
    node = component(node, MAX_BYTES - len(who) - 2)
    room = MAX_BYTES - len(who) - len(node) - 4
    return "--".join([who, component(label, room), node] if label and room > 0 else [who, node])


def short_hash(text: str) -> str:
    """Return the first six hex digits of the text's SHA-256."""
    import hashlib

    return hashlib.sha256(os.fsencode(text)).hexdigest()[:6]


def tiers(root: str, raw_host: str) -> Iterator[str]:
    """Yield the three candidate handles for a project, in order of preference. The last includes a hash of its path.

    :param root: the canonical project root.
    :param raw_host: first label of the host name, case kept.
    """
    host = component(raw_host, HOST_BYTES)
    if host != raw_host:
        host += "-" + short_hash(raw_host)
    folder = component(os.path.basename(root), FOLDER_BYTES, leading=True)
    parent = component(os.path.basename(os.path.dirname(root)), FOLDER_BYTES)
    yield f"{folder}-{host}"
    yield f"{folder}-{parent}-{host}"
    yield f"{folder}-{short_hash(root)}-{host}"


def derive(root: str, raw_host: str, agents: dict[str, object]) -> str:
    """Return the first candidate handle (see :func:`tiers`) that is free or already belongs to this project.

    *Errors*: :class:`SotbusError` if other projects hold all three; the user must then choose a name.
    """
    from sotbus.folder.registry.entry import Entry  # a send through the node checks handles, but reads no entries

    for name in tiers(root, raw_host):
        if name not in agents or Entry.find_or_empty(agents, name).root == root:
            return name
    raise SotbusError(
        f"every name derived from {root} is held by another project; nothing was written",
        hint="run 'sotbus join --name NAME' to choose a name",
    )


def beside(name: str, free: Callable[[str], bool]) -> str:
    """Return the first free name among ``name``, ``name-2``, ``name-3`` and so on."""
    candidate, number = name, 1
    while not free(candidate):
        number += 1
        ending = f"-{number}"
        candidate = name[: MAX_BYTES - len(ending)] + ending
    return candidate
