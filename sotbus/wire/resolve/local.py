"""Resolution of an address to one recipient of this node, and the ranking of the candidates (docs/addressing.md).

An ID is never looked up as a name. A name is looked up as a service, then as a registry handle, then as a session's
label. The first match wins, so a label can never divert the mail of a service or a handle.

Mail that a parent gets for its subagent begins with the header line ``to=<P>/<child> agent_id=<agent_id>``. If a
sender's own text looks like that header, it is escaped with a backslash, so that the header cannot be forged.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from enum import StrEnum

from sotbus.errors import NoLiveSession, SotbusError
from sotbus.machine.text import bounded
from sotbus.wire.address import Address, AtHandle, Instance, Name, Recipient, Subagent, Target
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import ANONYMOUS
from sotbus.wire.resolve.directory import (
    Child,
    Claim,
    Directory,
    RegisteredSession,
    children_named,
)
from sotbus.wire.resolve.errors import Ambiguous, Gone, NotFound, ServiceDown, unlisted


class RankRule(StrEnum):
    """A rule by which a candidate recipient matches a name or an ID. The best comes first."""

    LIVE = "a live session"
    PARKED = "a parked conversation"
    FORKS = "only forks are live"
    BY_SERVICE = "services come first"
    LIVE_HANDLE = "a live handle"
    PARKED_HANDLE = "a parked handle"
    ENDED_HANDLE = "a handle without a session"
    BY_LABEL = "a label, since no service or handle matches"


def rank(wanted: Instance | Name, claims: Iterable[Claim]) -> tuple[RankRule | None, list[Claim]]:
    """Pick the candidate recipients that match a name or an ID best.

    The rules are tried in order. Return the first rule that any candidate meets, and all candidates that
    meet it. Return ``(None, [])`` if none matches.
    """
    by_rule: dict[RankRule | None, list[Claim]] = {}
    for claim in claims:
        by_rule.setdefault(_rule(wanted, claim), []).append(claim)
    if len(handles := by_rule.get(RankRule.LIVE_HANDLE, [])) > 1:
        by_rule[RankRule.LIVE_HANDLE] = _without_replaced(handles)
    for rule in RankRule:
        if found := by_rule.get(rule):
            found.sort(key=lambda candidate: (candidate.node, candidate.recipient))
            return rule, found
    return None, []


def _without_replaced(handles: list[Claim]) -> list[Claim]:
    """Leave out the services that are down, if one of that name is up: it has moved to another box."""
    if any(claim.is_up for claim in handles):
        return [claim for claim in handles if claim.is_up is not False]
    return handles


def _rule(wanted: Instance | Name, claim: Claim) -> RankRule | None:
    """Return the ranking rule by which a candidate recipient matches a name or an ID, or None if it does not."""
    recipient = claim.recipient
    if isinstance(wanted, Instance):
        if recipient == wanted:
            if claim.live:
                return RankRule.LIVE
            return RankRule.PARKED if claim.parked else None
        is_fork = isinstance(recipient, Instance) and recipient.uuid == wanted.uuid and wanted.fork == 1
        return RankRule.FORKS if is_fork and claim.live else None
    if claim.kind == RecipientKind.SERVICE and str(recipient).lower() == wanted.text.lower():
        return RankRule.BY_SERVICE
    if claim.kind == RecipientKind.HANDLE and recipient == wanted:
        if claim.live:
            return RankRule.LIVE_HANDLE
        return RankRule.PARKED_HANDLE if claim.parked else RankRule.ENDED_HANDLE
    return (
        RankRule.BY_LABEL
        if claim.kind == RecipientKind.INSTANCE and claim.label == wanted.text and claim.live
        else None
    )


def claims_on(wanted: Instance | Name, directory: Directory) -> list[Claim]:
    """Return one node's candidate recipients for a name or an ID."""
    node = directory.node

    def claims(sessions: Iterable[RegisteredSession], label: str = "") -> list[Claim]:
        return [
            Claim(RecipientKind.INSTANCE, session.instance, node, True, False, label, session.harness)
            for session in sessions
        ]

    if isinstance(wanted, Instance):
        found = claims(filter(directory.is_live, directory.sessions.get(wanted.uuid, ())))
        if not found and is_resumable(wanted, directory):  # a conversation with a live fork is not parked
            return [Claim(RecipientKind.INSTANCE, wanted, node, live=False, parked=True)]
        return found
    labelled = directory.labels.get(wanted.text, ())
    moving = (session for session in labelled if directory.is_moving(str(session.instance)))
    found = claims(filter(directory.is_live, labelled), wanted.text) or claims(moving, wanted.text)
    if (service := directory.services.get(wanted.text.lower())) is not None:
        found.append(Claim(RecipientKind.SERVICE, Name(service.name), node, service.is_live))
    if (handle := directory.handles.get(wanted.text)) is not None:
        is_parked = handle.dead is not None and is_resumable(handle.dead, directory)
        found.append(handle._replace(parked=True) if is_parked else handle)
    return found


def is_resumable(wanted: Instance, directory: Directory) -> bool:
    """Check whether a session that is not running can be resumed, so that mail may be queued for it."""
    seen = [session for session in directory.sessions.get(wanted.uuid, ()) if session.instance == wanted]
    if not seen or wanted.fork > 1 or seen[-1].ended:
        return False
    return wanted.is_program or seen[-1].harness in directory.parkable


HERE, ANY_BOX = "", "*"
"""Special values for a destination's node: this node, and whichever linked box has the recipient's handle."""

MOVING = "the conversation is moving to another process, which will get the mail"

NEXT_RUN = "it is not running; its next run gets the mail"


@dataclass(frozen=True)
class ResolvedTarget:
    """The result of resolving an address: the recipient, its mailbox, and the node that files the message.

    :param kind: a subagent has the kind ``SUBAGENT``, and a mailbox of its own, only while it is working.
    :param address: the recipient's canonical address, or ``@handle`` if the sender used that form.
    :param waits: the reason why the mail will not be read at once, or ``""`` if the recipient is live.
    :param child: the subagent that the address names, if any. Unless ``kind`` is ``SUBAGENT``, its parent gets the
        mail, with a header that names the subagent.
    :param node: ``HERE`` if this node files the message. Otherwise the node to forward it to, or ``ANY_BOX`` if it is
        not known which linked machine has the recipient.
    """

    kind: RecipientKind
    address: Target
    waits: str = ""
    child: Child | None = None
    node: str = HERE

    @property
    def mailbox(self) -> str:
        """The name that identifies the recipient's mailbox among the mailboxes of the same ``kind``.

        It is a session ID, a handle, a service's name in lower case, or ``PARENT_ID/AGENT_ID`` for a subagent.
        """
        if isinstance(self.address, AtHandle):
            return self.address.name
        if self.kind == RecipientKind.SUBAGENT and self.child is not None:
            return f"{self.child.parent}/{self.child.agent_id}"
        key = str(self.address.recipient)
        return key.lower() if self.kind == RecipientKind.SERVICE else key


@dataclass
class ResolveResult:
    """The ``outcome`` of resolving an address, and the ``steps`` that explain it."""

    outcome: ResolvedTarget | SotbusError
    steps: list[tuple[str, str]] = field(default_factory=list)
    """The steps of the resolution, each as its name and what it found."""
    claim: Claim | None = None
    """The recipient as another node listed it, or None if no other node was asked."""
    unreachable: tuple[str, ...] = ()
    """The user's own nodes that could not be asked."""

    @property
    def is_here(self) -> bool:
        """Whether this node files the message."""
        return isinstance(self.outcome, ResolvedTarget) and self.outcome.node == HERE

    def destination(self) -> ResolvedTarget:
        """Return the destination, or raise the error if resolution failed."""
        if isinstance(self.outcome, SotbusError):
            raise self.outcome
        return self.outcome


def resolve(recipient: Recipient, directory: Directory, *, exact: bool = False) -> ResolveResult:
    """Resolve a recipient on this node. The sender's own session is a candidate like any other.

    :param exact: resolve as for a reply, which must reach the original sender and no substitute. Mail for a closed
        conversation is then queued, even if forks (further processes that run the same conversation) are live. Mail for
        a subagent that the node no longer knows goes to its parent session.
    """
    search = _Search(directory, exact=exact)
    try:
        outcome: ResolvedTarget | SotbusError = search.find(recipient)
    except SotbusError as error:
        outcome = error.with_traceback(None)  # it would hold this frame, which holds the error
    return ResolveResult(outcome, search.steps)


class _Search:
    """One run of :func:`resolve`, which records its steps."""

    def __init__(self, directory: Directory, *, exact: bool = False) -> None:
        self._in = directory
        self._exact = exact
        self.steps: list[tuple[str, str]] = []

    def find(self, recipient: Recipient) -> ResolvedTarget:
        if isinstance(recipient, Name):
            return self._name(recipient.text)
        if isinstance(recipient, Subagent):
            return self._subagent(recipient)
        return self._instance(recipient)

    def _at(self, recipient: Recipient) -> Address:
        return Address(recipient, self._in.node)

    def _note(self, step: str, found: str) -> None:
        self.steps.append((step, found))

    def _live(self, sessions: Iterable[RegisteredSession]) -> list[RegisteredSession]:
        return [session for session in sessions if self._in.is_live(session)]

    def _instance(self, wanted: Instance, subagent: Subagent | None = None) -> ResolvedTarget:
        """Resolve the session ID ``wanted``.

        :param subagent: the subagent that the sender addressed, if ``wanted`` is its parent and gets the mail for it.
        """
        rule, best = rank(wanted, claims_on(wanted, self._in))
        if rule == RankRule.LIVE and len(best) > 1 and not self._exact:  # a reply is safe: they share one mailbox
            self._note("ID", f"{len(best)} live sessions")
            raise Ambiguous(f"{wanted} is running in {len(best)} agents", [self._at(subagent or wanted)])
        if rule == RankRule.LIVE:
            self._note("ID", f"a live {best[0].harness} session")
            return ResolvedTarget(RecipientKind.INSTANCE, self._at(wanted))
        if rule == RankRule.FORKS and not self._exact and subagent is None:
            self._note("ID", f"not running; live forks: {len(best)}")
            forks = [self._at(fork.recipient) for fork in best]
            raise Ambiguous(f"only forks of {wanted} are running", forks)
        self._note("ID", "no live session")
        seen = self._in.sessions.get(wanted.uuid, ())
        return self._not_running(wanted, [session for session in seen if session.instance == wanted])

    def _not_running(self, wanted: Instance, seen: list[RegisteredSession]) -> ResolvedTarget:
        # A reply proves that its program has run here, even if that has left since.
        if wanted.is_program and (self._exact or is_resumable(wanted, self._in)):
            self._note("seen before", "a parked program")
            return ResolvedTarget(
                RecipientKind.INSTANCE, self._at(wanted), "the program is not running; its next run gets the mail"
            )
        if not seen:
            self._note("seen before", "no")
            raise unlisted(f"unknown session {wanted}; it was never seen here, or has been inactive too long")
        last = seen[-1]
        if self._exact and self._has_next_run(last):
            self._note("seen before", "a script with its own self file")
            return ResolvedTarget(RecipientKind.INSTANCE, self._at(wanted), NEXT_RUN)
        if wanted.fork > 1:
            self._note("seen before", "a fork that has ended")
            raise Gone(f"the fork {wanted} has ended and cannot be resumed")
        if not is_resumable(wanted, self._in):
            what = f"a {last.harness} session" if last.harness else "a terminal or program"
            self._note("seen before", f"{what} that has ended")
            hint = "" if last.harness else "to reach its next run, send to its name: sotbus send NAME TEXT"
            raise Gone(f"{wanted} was {what} that has ended and cannot be resumed", hint=hint)
        self._note("seen before", f"a parked {last.harness} conversation")
        if self._in.is_moving(str(wanted)):
            return ResolvedTarget(RecipientKind.INSTANCE, self._at(wanted), MOVING)
        return ResolvedTarget(
            RecipientKind.INSTANCE, self._at(wanted), f"the conversation is parked; {last.harness} can resume it"
        )

    def _has_next_run(self, session: RegisteredSession) -> bool:
        """Check whether a script still has its handle, so that its next shell is the same session."""
        if not session.pin or session.ended:
            return False
        claim = self._in.handles.get(session.handle)
        return claim is not None and claim.instance == str(session.instance)

    def _subagent(self, wanted: Subagent) -> ResolvedTarget:
        if not self._exact:
            self._check_forks(wanted)
        child = self._child(wanted.parent, wanted.child)
        if child is None and self._exact:
            child = Child(wanted.parent, "", wanted.child)
        if child is None:
            self._note("subagent", "not found in the parent session")
            raise NotFound(f"{wanted.parent} has no subagent {bounded(wanted.child)}")
        if child.active:
            self._note("subagent", "in a turn")
            return ResolvedTarget(
                RecipientKind.SUBAGENT, self._at(wanted), "the subagent will read it during its turn", child
            )
        self._note("subagent", "not in a turn, so its parent gets the mail")
        return replace(self._instance(wanted.parent, wanted), child=child)

    def _child(self, parent: Instance, text: str) -> Child | None:
        found = children_named(self._in.children.get(parent, ()), text)
        if len(found) > 1:
            self._note("subagent", f"{len(found)} with that name")
            raise Ambiguous(
                f"{len(found)} subagents of {parent} are named {bounded(text)}",
                [self._at(Subagent(parent, child.agent_id)) for child in found],
            )
        return found[0] if found else None

    def _check_forks(self, wanted: Subagent) -> None:
        """Raise Ambiguous if a subagent's parent is not running, but a running fork of the parent has such a subagent.

        A fork is a further process that runs the same conversation. Its ID is ``UUID~2``, ``UUID~3`` and so on. After
        this error, the sender must use a fork's ID in the address.
        """
        seen = self._in.sessions.get(wanted.parent.uuid, ())
        if wanted.parent.fork > 1 or self._live(candidate for candidate in seen if candidate.instance == wanted.parent):
            return
        having = []
        for fork in self._live(seen):
            found = children_named(self._in.children.get(fork.instance, ()), wanted.child)
            having += [
                Subagent(fork.instance, candidate.agent_id if len(found) > 1 else wanted.child) for candidate in found
            ]
        if having:
            self._note("subagent", f"{len(having)} in live forks of the parent")
            raise Ambiguous(
                f"only forks of {wanted.parent} are running with that subagent",
                map(self._at, sorted(having)),
            )

    def _name(self, text: str) -> ResolvedTarget:
        rule, best = rank(Name(text), claims_on(Name(text), self._in))
        if rule == RankRule.BY_SERVICE:
            name = best[0].recipient
            if best[0].live:
                self._note("service", "up")
                return ResolvedTarget(RecipientKind.SERVICE, self._at(name))
            self._note("service", "registered, but down")
            raise ServiceDown(str(name))
        self._note("service", "none")
        if self._exact:
            raise Gone(f"the service {bounded(text)} was released and no longer receives mail")
        if best and rule != RankRule.BY_LABEL:
            return self._handle(text, best[0])
        self._note("handle", "none")
        return self._label(text, best)

    def _handle(self, text: str, claim: Claim) -> ResolvedTarget:
        if claim.live:
            self._note("handle", "a service that is down, but still accepts mail" if claim.is_up is False else "live")
            return ResolvedTarget(RecipientKind.HANDLE, self._at(Name(text)))
        if (dead := claim.dead) is not None:
            self._note("handle", f"its process has exited; its session was {dead}")
            return self._instance(dead)
        if claim.parked and not claim.harness:
            self._note("handle", "its process has exited, but it still accepts mail")
            return ResolvedTarget(RecipientKind.HANDLE, self._at(Name(text)), NEXT_RUN)
        if claim.parked:
            self._note("handle", "its conversation is parked")
            return ResolvedTarget(
                RecipientKind.HANDLE, self._at(Name(text)), "its conversation is parked and can be resumed"
            )
        if claim.is_up is not None:
            self._note("handle", "a service that is down")
            raise ServiceDown(text)
        self._note("handle", "registered, but not live")
        raise NoLiveSession(f"no live session holds @{text}")

    def _label(self, text: str, live: list[Claim]) -> ResolvedTarget:
        if len(live) == 1:
            self._note("label", "one live session")
            waits = MOVING if self._in.is_moving(str(live[0].recipient)) else ""
            return ResolvedTarget(RecipientKind.INSTANCE, self._at(live[0].recipient), waits)
        self._note("label", f"{len(live)} live sessions" if live else "none")
        if live:
            candidates = [self._at(claim.recipient) for claim in live]
            raise Ambiguous(f"{len(live)} live sessions have the label {bounded(text)}", candidates)
        if text == ANONYMOUS:
            raise NotFound(
                "an anonymous sender has no mailbox", hint="run 'sotbus reply ID TEXT' to reply to its message"
            )
        raise unlisted(f"unknown recipient {bounded(text)}")


LIKE_HEADER = re.compile(r"[\s\\]*to\s*=.*agent_id\s*=", re.IGNORECASE)
"""A pattern for message text that looks like the ``to=... agent_id=...`` header of a subagent's mail.

It also matches such text after leading backslashes.
"""


def subagent_header(child: Child) -> str:
    """Return the header line that tells a parent session which of its subagents a message was sent to.

    The header uses the subagent's name if it has one.
    """
    return f"to={child.parent}/{child.name or child.agent_id} agent_id={child.agent_id}"


def for_parent(text: str, header: str = "") -> str:
    """Prepare a message's text for the mailbox of a session, which may be the parent of subagents.

    A parent can get mail that was sent to one of its subagents. Such mail begins with a header line that names the
    subagent. So that a sender cannot forge that line, a backslash is put in front of a text that looks like it.

    :param header: the real header line to put in front, if the text was sent to a subagent.
    """
    body = f"\\{text}" if LIKE_HEADER.match(text) else text
    return f"{header}\n{body}" if header else body
