"""Explain why the link with a colleague is not up, just after their invitation was accepted."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from sotbus.wire.link_states import LinkCause
from sotbus.wire.results import LinkStatus

ONCE_ACCEPTED = "A link comes up within a minute after its owner accepts your invitation"

OTHER_WAY = "A link can also come up from the other side, if its owner accepts your invitation and can reach this box."


def explain(links: Sequence[LinkStatus], own_address: str) -> Iterator[str]:
    """Yield the reason why each of these links is down, and what to do. Links with the same words share a line.

    :param own_address: the address at which the others dial this box, or ``""``.
    """
    waiting: defaultdict[str, list[str]] = defaultdict(list)
    for link in links:
        if not _has_failed(link):
            waiting[_describe_wait(link, own_address)].append(link.node)
    for text, nodes in waiting.items():
        yield f"{', '.join(nodes)}: {text}"

    failed = [link for link in links if _has_failed(link)]
    for link in failed:
        yield f"{link.node}: {link.why}"
        if link.advice:
            yield f"  -> {link.advice}"
    if failed and own_address:
        yield OTHER_WAY


def _has_failed(link: LinkStatus) -> bool:
    """Check whether the dial has failed in a way that the other person's acceptance will not change."""
    return bool(link.address and link.why) and link.cause not in (LinkCause.REFUSED, LinkCause.KEY_REFUSED)


def _describe_wait(link: LinkStatus, own_address: str) -> str:
    if not link.address:
        return f"waiting for a connection to {own_address or 'this box'}. {ONCE_ACCEPTED}, unless a firewall blocks it."
    if link.cause == LinkCause.REFUSED:
        return f"connection refused. {ONCE_ACCEPTED}; if not, a firewall rejects the port, or the node is down."
    if link.cause == LinkCause.KEY_REFUSED:
        return f"this box's key is not trusted there yet. {ONCE_ACCEPTED}."
    return "still connecting."
