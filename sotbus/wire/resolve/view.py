"""Resolution of a name or ID without ``@node``, from the answers of several nodes (docs/addressing.md). No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sotbus.errors import SotbusError
from sotbus.machine.text import bounded
from sotbus.wire.address import Address, Instance, Name, Recipient, Subagent
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.directory import Claim
from sotbus.wire.resolve.errors import Ambiguous, NotFound, Unavailable
from sotbus.wire.resolve.local import (
    RankRule,
    rank,
)

OWN_USER = ""

HANDLE_RULES = (RankRule.LIVE_HANDLE, RankRule.PARKED_HANDLE, RankRule.ENDED_HANDLE)


class NodeClaims(NamedTuple):
    """One node's candidates for a name or an ID, or the ``failure`` that kept it from answering.

    :param user: ``OWN_USER``, or a key that identifies the other user who owns the node.
    :param had: for a failure, whether the node was last seen to have a handle or a service of that name; None if it has
        never been listed.
    """

    node: str
    user: str
    claims: Sequence[Claim] = ()
    failure: str = ""
    had: bool | None = None


class Decision(NamedTuple):
    """The result of resolving a name or an ID across nodes.

    :param outcome: the chosen recipient, or the error.
    :param rule: a phrase that explains the outcome to the user.
    :param best: the candidate recipients that ranked first.
    :param unreachable: the user's own nodes that did not answer. It is set only if the ID was found on another of the
        user's nodes, so that their answers were not needed.
    """

    outcome: Claim | SotbusError
    rule: str
    best: Sequence[Claim] = ()
    unreachable: tuple[str, ...] = ()


def looked_up(wanted: Recipient) -> Instance | Name:
    """Return the name or ID to ask the nodes for. For a subagent, this is its parent's ID."""
    return wanted.parent if isinstance(wanted, Subagent) else wanted


def claim_address(claim: Claim, wanted: Recipient) -> Address:
    """Build the full address, with ``@node``, of the chosen candidate ``claim``.

    If ``wanted`` is a subagent, the candidate is its parent session, and the subagent's address is returned.
    """
    if isinstance(wanted, Subagent) and isinstance(claim.recipient, Instance):
        return Address(Subagent(claim.recipient, wanted.child), claim.node)
    return Address(claim.recipient, claim.node)


def decide_own(wanted: Recipient, here: str, answers: Sequence[NodeClaims]) -> Decision | None:
    """Resolve an ID using only the answers of the user's own nodes.

    Return None if none of them lists the ID, or if ``wanted`` is a name. The caller must then consider the answers of
    other users' nodes too.
    """
    if isinstance(wanted, Name):
        return None
    own = [answer for answer in answers if answer.user == OWN_USER]
    rule, best = _rank(wanted, own)
    if not best:
        return None
    failed = tuple(answer.node for answer in own if answer.failure)
    return Decision(choose(wanted, here, rule, best), f"your own nodes list the ID: {rule}", best, failed)


def decide(wanted: Recipient, here: str, answers: Sequence[NodeClaims]) -> Decision:
    """Choose the recipient from the nodes' answers.

    Every node must have answered, unless the recipient is a handle and the node was last seen without that name.

    :param answers: one for each node that was asked, including this node, whose name is ``here``.
    """
    if (own := decide_own(wanted, here, answers)) is not None:
        return own
    rule, best = _rank(wanted, answers)
    if rule in HANDLE_RULES:
        if failed := _possible_holders(answers):
            return Decision(_unavailable(wanted, failed, best), "every node that may have the handle must answer")
    elif failed := [answer for answer in answers if answer.failure]:
        return Decision(_unavailable(wanted, failed, best), "every node in view must answer")
    if not best:
        return Decision(NotFound(f"unknown recipient {bounded(str(wanted))}"), "no node lists it")
    if not isinstance(wanted, Name) and rule != RankRule.FORKS:
        users = dict.fromkeys(answer.user for answer in answers)
        ranked = [_rank(wanted, [answer for answer in answers if answer.user == user]) for user in users]
        if len(listing := [claims for found, claims in ranked if found not in (None, RankRule.FORKS)]) > 1:
            best = [claim for claims in listing for claim in claims]
            error = _ambiguous(
                f"{looked_up(wanted)} exists on the nodes of {len(listing)} different users", wanted, best
            )
            return Decision(error, "different users list the ID", best)
    return Decision(choose(wanted, here, rule, best), rule or "", best)


def is_lacking(name: Name, answers: Sequence[NodeClaims]) -> bool:
    """Check whether the view has no recipient for a name, as far as is known. A handle without a session is none."""
    rule, _ = _rank(name, answers)
    return rule in (None, RankRule.ENDED_HANDLE) and not _possible_holders(answers)


def decide_beyond(name: Name, here: str, view: Sequence[NodeClaims], beyond: Sequence[NodeClaims]) -> Decision:
    """Choose the recipient of a name that the view lacks, among the handles of the user's other boxes.

    A registered service or a label there is not chosen, but the error names it. Such a service still outranks handles.
    """
    rule, best = _rank(name, beyond)
    is_missing_holder = bool(_possible_holders(beyond))
    if rule in (RankRule.LIVE_HANDLE, RankRule.PARKED_HANDLE) or (is_missing_holder and rule != RankRule.BY_SERVICE):
        handles = [
            answer._replace(claims=[c for c in answer.claims if c.kind == RecipientKind.HANDLE]) for answer in beyond
        ]
        return decide(name, here, [*view, *handles])
    decision = decide(name, here, view)
    if isinstance(decision.outcome, SotbusError) and rule not in (None, RankRule.ENDED_HANDLE):
        addresses = " or ".join(str(Address(name, claim.node)) for claim in best)
        decision.outcome.hint = f"outside this node's view, only a handle is found by its bare name; use {addresses}"
    return decision


def _possible_holders(answers: Sequence[NodeClaims]) -> list[NodeClaims]:
    """Return the failed answers of the nodes that may have the name as a handle or a service."""
    return [answer for answer in answers if answer.failure and answer.had is not False]


def choose(wanted: Recipient, here: str, rule: RankRule | None, best: Sequence[Claim]) -> Claim | SotbusError:
    """Choose one of the best candidates, as returned by :func:`rank`. Return an error if the choice is ambiguous."""
    if rule == RankRule.FORKS:
        return _ambiguous(f"only forks of {looked_up(wanted)} are running", wanted, best)
    if rule in (RankRule.PARKED, RankRule.ENDED_HANDLE):
        return min(best, key=lambda claim: (claim.node != here, claim.node))
    if len(best) > 1:
        return _ambiguous(f"{len(best)} recipients match {bounded(str(looked_up(wanted)))}", wanted, best)
    return best[0]


def _rank(wanted: Recipient, answers: Sequence[NodeClaims]) -> tuple[RankRule | None, list[Claim]]:
    return rank(looked_up(wanted), (claim for answer in answers if not answer.failure for claim in answer.claims))


def _ambiguous(text: str, wanted: Recipient, claims: Sequence[Claim]) -> Ambiguous:
    return Ambiguous(text, dict.fromkeys(claim_address(claim, wanted) for claim in claims))


def _unavailable(wanted: Recipient, failed: Sequence[NodeClaims], best: Sequence[Claim]) -> Unavailable:
    why = "; ".join(f"cannot query {answer.node} ({answer.failure})" for answer in failed)
    last_seen = [str(Address(wanted, answer.node)) for answer in failed if answer.had]
    if known := [str(claim_address(claim, wanted)) for claim in best if claim.live or claim.parked]:
        hint = f"add the node: {' or '.join(dict.fromkeys([*known, *last_seen]))}"
    elif last_seen:
        hint = f"send to {' or '.join(last_seen)} instead, where it was last seen; that mail waits for the box"
    elif unknown := [answer.node for answer in failed if answer.had is None or not isinstance(wanted, Name)]:
        hint = f"use {Address(wanted, unknown[0])} if it is there; no reachable node has it"
    else:
        hint = ""  # the caller knows which other boxes there are
    error = Unavailable(f"{why}, so {bounded(str(wanted))} cannot be resolved; nothing was sent", hint=hint)
    error.nodes = tuple(answer.node for answer in failed)
    return error
