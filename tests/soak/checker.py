"""Compares what the senders were told with the files on disk. It uses only the standard library, and nothing of sotbus.

    python tests/soak/checker.py FOLDER

FOLDER has a folder for each node, and ``journal``. There, ``*.sent`` has a JSON object for each message:

=========== ====================================================================================================
``tag``     the first word of its text; for a copy of a broadcast, followed by ``>`` and the handle
``outcome`` ``accepted``, ``held``, ``failed`` (certainly) or ``unknown``
``mailbox`` ``NODE/KIND/KEY``, where KIND is ``inbox``, ``instance``, ``service`` or ``turn``; null if it has none
``digest``  of its text, by :func:`digest`
``sender``  ``ID@NODE``, or the handle that plain mail is from
``ids``     the message IDs that its line must have: one for each response that named one
``re``      the ID of the message that it replies to
``child``   ``ID/AGENT``, if it is for a subagent whose session gets it. The subagent's mailbox may keep one copy
``crosses`` whether its recipient is on another node
``home``    the mailbox for the notice of its return, if it may be held
``place``   a number, if it must arrive after the messages with lower ones from its sender to its address ``to``
=========== ====================================================================================================

``*.shown`` begins with a JSON list of the mailboxes that one recipient reads, followed by the tag of each message read.
"""

from __future__ import annotations

import hashlib
import json
import re
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

ACCEPTED, HELD, FAILED, UNKNOWN = "accepted", "held", "failed", "unknown"

NOTICE, UNSURE = "returned:", "outcome unknown"
"""Begins the tag of a notice, before that of its message; the only reason with which that may have been filed."""

_QUOTED = re.compile(r'Returned after .*? delivered: "(\S+)')


class Fault(NamedTuple):
    kind: str
    tag: str
    detail: str


@dataclass
class Verdict:
    """``counts`` has the number of messages by outcome and by whether they are on disk.

    ``returns`` has the number of notices by reason and by whether their message is on disk. ``crossed`` is the
    number of messages on disk that came over a link.
    """

    faults: list[Fault] = field(default_factory=list)
    counts: Counter[tuple[str, bool]] = field(default_factory=Counter)
    returns: Counter[tuple[str, bool]] = field(default_factory=Counter)
    crossed: int = 0

    @property
    def crossing_share(self) -> float:
        return self.crossed / max(1, sum(count for (_, is_filed), count in self.counts.items() if is_filed))

    def add(self, kind: str, tag: str, detail: str) -> None:
        self.faults.append(Fault(kind, tag, detail))

    def __str__(self) -> str:
        counts = self.counts
        lines = [
            f"{outcome}: {counts[outcome, True]:,} on disk, {counts[outcome, False]:,} not"
            for outcome in (ACCEPTED, HELD, FAILED, UNKNOWN)
        ]
        lines.append(f"{self.crossing_share:.1%} of those on disk crossed a link")
        for (reason, is_filed), count in sorted(self.returns.items()):
            lines.append(f"returned as {reason}: {count:,}{' on disk' if is_filed else ''}")
        for kind, count in Counter(fault.kind for fault in self.faults).items():
            lines.append(f"{count:,} {kind}, such as:")
            lines += [f"  {fault.tag}: {fault.detail}" for fault in self.faults if fault.kind == kind][:5]
        return "\n".join(lines)


class Message:
    """A journal's entry, and how often it was found."""

    __slots__ = (
        "child",
        "copies",
        "crosses",
        "digest",
        "home",
        "ids",
        "kept",
        "mailbox",
        "order",
        "outcome",
        "re",
        "reasons",
        "sender",
    )

    def __init__(self, entry: dict[str, Any]) -> None:
        self.outcome, self.sender = sys.intern(entry["outcome"]), sys.intern(entry["sender"])
        self.mailbox = sys.intern(entry["mailbox"] or "")
        self.digest, self.ids = entry["digest"], tuple(entry.get("ids", ()))
        self.re, self.child = entry.get("re"), entry.get("child")
        self.crosses = entry.get("crosses", False)
        self.home = sys.intern(entry.get("home", ""))
        self.order = (sys.intern(entry["to"]), entry["place"]) if "place" in entry else None
        self.copies = self.kept = 0
        self.reasons: tuple[str, ...] = ()


def digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


def turn_key(child: str) -> str:
    """The name of a subagent's mailbox."""
    return hashlib.sha256(child.encode()).hexdigest()[:32]


def tag_of(text: str, broadcast_to: str = "") -> str:
    """The tag of a text as a mailbox has it."""
    if text.startswith("to="):
        text = text.partition("\n")[2]
    if quoted := _QUOTED.match(text):
        return NOTICE + quoted[1]
    return text.partition(" ")[0] + (broadcast_to and f">{broadcast_to}")


def mailboxes(base: Path) -> dict[str, Path]:
    paths = [*base.glob("*/comm/inbox/*.jsonl"), *base.glob("*/state/sotbus/mail/*/*.jsonl")]
    return {f"{path.relative_to(base).parts[0]}/{path.parent.name}/{path.stem}": path for path in sorted(paths)}


def entries(base: Path) -> Iterator[dict[str, Any]]:
    for path in sorted(base.glob("journal/*.sent")):
        with path.open(encoding="utf-8") as file:
            yield from map(json.loads, file)


def check(base: Path) -> Verdict:
    verdict, sent = Verdict(), {}
    for entry in entries(base):
        if entry["tag"] in sent:
            raise ValueError(f"the journals have {entry['tag']} twice")
        sent[entry["tag"]] = Message(entry)
    tags = {mailbox: _check_mailbox(mailbox, path, sent, verdict) for mailbox, path in mailboxes(base).items()}
    for tag, one in sent.items():
        verdict.counts[one.outcome, bool(one.copies)] += 1
        verdict.crossed += one.crosses and bool(one.copies)
        if one.outcome == FAILED and (one.copies or one.kept):
            verdict.add("filed despite failure", tag, f"for {one.mailbox}")
        elif one.copies > 1 or one.kept > 1:
            verdict.add("doubled", tag, f"{max(one.copies, one.kept)} copies, {one.outcome}, for {one.mailbox}")
        elif one.reasons:
            _check_return(tag, one, verdict)
        elif not one.copies and (one.outcome in (ACCEPTED, HELD) or one.kept):
            verdict.add("lost", tag, f"{one.outcome}, but not in {one.mailbox} and not returned")
    for path in sorted(base.glob("journal/*.shown")):
        _check_reader(path, tags, verdict)
    return verdict


def _check_return(tag: str, one: Message, verdict: Verdict) -> None:
    """A returned message has one notice, which is true. Only a lost answer may keep it from a recipient that exists."""
    reason = one.reasons[0]
    verdict.returns[reason, bool(one.copies)] += 1
    if len(one.reasons) > 1:
        verdict.add("returned twice", tag, ", ".join(one.reasons))
    elif one.copies and reason != UNSURE:
        verdict.add("filed and returned", tag, f"as {reason}")
    elif one.outcome in (ACCEPTED, FAILED) or (one.mailbox and reason != UNSURE):
        verdict.add("returned without cause", tag, f"{one.outcome}, and returned as {reason}")


def _check_notice(value: dict[str, Any], one: Message, mailbox: str) -> str:
    """Count a notice for its message; returns which part of it is wrong."""
    notice = value.get("sotbus", {}).get("notice", {})
    one.reasons += (notice.get("reason", ""),)
    parts = {
        "kind": notice.get("kind") == "returned",
        "mailbox": mailbox == one.home,
        "message ID": {notice.get("message")}.issuperset(one.ids),
    }
    return next((part for part, is_same in parts.items() if not is_same), "")


def _check_mailbox(mailbox: str, path: Path, sent: dict[str, Message], verdict: Verdict) -> list[str]:
    """Check and count each line; returns their tags."""
    node, kind, key = mailbox.split("/")
    tags, places = [], {}
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            try:
                value = json.loads(line.decode())
                tag = tag_of(value["msg"], "" if value["to"] else key)
                is_whole = line.endswith(b"\n") and all(isinstance(value[name], str) for name in ("from", "repo", "ts"))
            except (ValueError, KeyError, TypeError, AttributeError):
                is_whole = False
            if not is_whole:
                verdict.add("torn", mailbox, f"line {number} is {line[:80]!r}")
                continue
            tags.append(tag)
            if (one := sent.get(tag.removeprefix(NOTICE))) is None:
                verdict.add("never sent", tag, f"line {number} of {mailbox}")
                continue
            if tag.startswith(NOTICE):
                if wrong := _check_notice(value, one, mailbox):
                    verdict.add("altered", tag, f"line {number} of {mailbox} has another {wrong}")
                continue
            if one.order is not None:
                to, place = one.order
                if place < places.get((one.sender, to), 0):
                    verdict.add("out of order", tag, f"line {number} of {mailbox}")
                places[one.sender, to] = place
            is_kept = bool(one.child) and (node, kind, key) == (one.mailbox.split("/")[0], "turn", turn_key(one.child))
            one.kept += is_kept
            one.copies += not is_kept
            if mailbox != one.mailbox and not is_kept:
                verdict.add("misfiled", tag, f"line {number} of {mailbox}, but for {one.mailbox}")
            elif wrong := _difference(value, one, key, is_handed_over=bool(one.child) and not is_kept):
                verdict.add("altered", tag, f"line {number} of {mailbox} has another {wrong}")
    return tags


def _difference(value: dict[str, Any], one: Message, key: str, *, is_handed_over: bool) -> str:
    """Which part of a line is not what was sent."""
    text, to, more = value["msg"], value["to"], value.get("sotbus", {})
    ids = {more.get("id")}
    if is_handed_over:
        header, _, text = text.partition("\n")
        parent, _, agent = one.child.partition("/")
        if not (header.startswith(f"to={parent}/") and header.endswith(f" agent_id={agent}")):
            return "header"
        ids.add(more.get("thread"))  # the copy has an ID of its own
    origin = more.get("origin")
    parts = {
        "text": digest(text) == one.digest,
        "recipient": not to or key == (turn_key(to) if "/" in to else to),
        "sender": one.sender == (f"{origin['id']}@{origin['node']}" if origin else value["from"]),
        "ID": ids.issuperset(one.ids),
        "message that it replies to": more.get("re") == one.re,
    }
    return next((part for part, is_same in parts.items() if not is_same), "")


def _check_reader(path: Path, tags: dict[str, list[str]], verdict: Verdict) -> None:
    """A recipient that has read to the end was shown each of its lines once, and nothing else."""
    first, *shown = path.read_text(encoding="utf-8").splitlines()
    left = Counter(tag for mailbox in json.loads(first) for tag in tags.get(mailbox, ()))
    left.subtract(shown)
    for tag, count in left.items():
        if count:
            verdict.add("never shown" if count > 0 else "shown too often", tag, f"to {path.stem}")


if __name__ == "__main__":
    result = check(Path(sys.argv[1]))
    print(result)
    sys.exit(bool(result.faults) or not result.counts)
