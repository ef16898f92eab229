"""The checker of ``make soak`` passes correct files and finds each kind of fault; the memory trend is judged."""

from __future__ import annotations

import ast
import json
import sys
from pathlib import Path
from typing import Any

import pytest
from soak import checker, planting, resources

INBOX, SESSION, CHILD = "ann.hub/inbox/talk", "ann.hub/instance/P", "P/a1"
TURN = f"ann.hub/turn/{checker.turn_key(CHILD)}"
ORIGIN = {"id": "S", "node": "ann.east"}


class Files:
    """A run's journal and mailboxes, without faults until a test changes them."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.journal: list[dict[str, Any]] = []
        self.lines: dict[str, list[dict[str, Any]]] = {INBOX: [], SESSION: [], TURN: []}
        for number in range(6):
            self.sent(f"m{number}", "accepted", ids=[f"ID-m{number}"])
            self.filed(f"m{number}")
        self.sent("refused", "failed")
        self.sent("maybe", "unknown")
        self.filed("maybe")
        self.sent("maybe-not", "unknown")
        self.sent("all>talk", "accepted", digest=checker.digest("all text"), sender="web")
        self.filed("all", to="", sotbus={})
        self.sent("moved", "accepted", mailbox=SESSION, child=CHILD, ids=["ID-moved"])
        self.filed("moved", TURN, to=CHILD)
        copy = {"id": "other", "thread": "ID-moved", "origin": ORIGIN}
        self.filed("moved", SESSION, to="P", msg="to=P/scout agent_id=a1\nmoved text", sotbus=copy)
        for place, tag in enumerate(("late", "later")):
            self.sent(tag, "held", home=SESSION, to="talk@hub", place=place, crosses=True)
            self.filed(tag)
        self.sent("back", "held", mailbox=None, home=SESSION, ids=["ID-back"], crosses=True)
        self.returned("back", "unknown recipient")
        self.shown = [*(f"m{number}" for number in range(6)), "maybe", "all>talk", "late", "later"]

    def returned(self, tag: str, reason: str, mailbox: str = SESSION) -> None:
        text = f'Returned after 2s: your message ID-{tag} to talk@hub was not delivered: "{tag} text"'
        notice = {"kind": "returned", "message": f"ID-{tag}", "reason": reason}
        self.filed(tag, mailbox, msg=text, to="P", sotbus={"notice": notice})

    def sent(self, tag: str, outcome: str, **more: Any) -> None:
        entry = {"tag": tag, "outcome": outcome, "mailbox": INBOX, "sender": "S@ann.east"}
        self.journal.append(entry | {"digest": checker.digest(f"{tag} text")} | more)

    def filed(self, tag: str, mailbox: str = INBOX, **more: Any) -> None:
        line = {"from": "web", "to": "talk", "repo": "daemon", "msg": f"{tag} text", "ts": "2026-01-01T00:00:00Z"}
        self.lines[mailbox].append(line | {"sotbus": {"id": f"ID-{tag}", "origin": ORIGIN}} | more)

    def write(self) -> Path:
        texts = {"journal/web.sent": map(json.dumps, self.journal)}
        texts["journal/talk.shown"] = [json.dumps([INBOX]), *self.shown]
        for mailbox, lines in self.lines.items():
            node, _, rest = mailbox.partition("/")
            texts[f"{node}/{'comm' if mailbox == INBOX else 'state/sotbus/mail'}/{rest}.jsonl"] = map(json.dumps, lines)
        for name, lines in texts.items():
            (self.base / name).parent.mkdir(parents=True, exist_ok=True)
            (self.base / name).write_text("".join(f"{line}\n" for line in lines))
        return self.base

    def faults(self) -> set[tuple[str, str]]:
        return {(fault.kind, fault.tag) for fault in checker.check(self.write()).faults}


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path / "run")


def test_the_checker_imports_only_the_standard_library() -> None:
    nodes = list(ast.walk(ast.parse(Path(checker.__file__).read_text())))
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    assert {name.partition(".")[0] for name in names} <= sys.stdlib_module_names


def test_correct_files_pass(files: Files) -> None:
    verdict = checker.check(files.write())
    assert not verdict.faults
    others = [("held", False), ("failed", False), ("unknown", True), ("unknown", False)]
    assert verdict.counts == {("accepted", True): 8, ("held", True): 2} | dict.fromkeys(others, 1)
    assert verdict.returns == {("unknown recipient", False): 1}
    assert verdict.crossing_share == 2 / 11


@pytest.mark.parametrize(
    ("tag", "reason", "mailbox", "faults"),
    [
        ("late", "outcome unknown", SESSION, set()),
        ("late", "outcome unknown", TURN, {("altered", "returned:late")}),
        ("late", "refused", SESSION, {("filed and returned", "late")}),
        ("back", "unknown recipient", SESSION, {("returned twice", "back")}),
    ],
)
def test_a_notice_must_be_single_true_and_with_the_sender(files: Files, tag, reason, mailbox, faults) -> None:
    files.returned(tag, reason, mailbox)
    assert files.faults() == faults


def test_held_mail_may_not_vanish(files: Files) -> None:
    files.lines[SESSION].pop()
    assert files.faults() == {("lost", "back")}


def test_held_mail_for_a_recipient_that_exists_may_not_be_returned(files: Files) -> None:
    files.sent("wanted", "held", home=SESSION)
    files.returned("wanted", "unknown recipient")
    assert files.faults() == {("returned without cause", "wanted")}


def test_held_mail_must_keep_its_order(files: Files) -> None:
    files.lines[INBOX].reverse()
    assert files.faults() == {("out of order", "late")}


def test_each_planted_fault_is_found_and_the_run_is_unchanged(files: Files, tmp_path: Path) -> None:
    assert not planting.missed(files.write(), tmp_path / "copy")
    assert not checker.check(files.base).faults


def test_a_checker_that_finds_nothing_is_noticed(files: Files, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(checker, "check", lambda _: checker.Verdict())
    assert planting.missed(files.write(), tmp_path / "copy") == list(planting.KINDS)


def test_an_unknown_outcome_may_not_be_filed_twice(files: Files) -> None:
    files.filed("maybe")
    assert ("doubled", "maybe") in files.faults()


@pytest.mark.parametrize("mailbox", [SESSION, TURN])
def test_mail_for_a_subagent_may_be_once_in_each_mailbox(files: Files, mailbox: str) -> None:
    files.lines[mailbox].append(files.lines[mailbox][0])
    assert files.faults() == {("doubled", "moved")}


def test_mail_that_was_not_handed_over_is_lost(files: Files) -> None:
    del files.lines[SESSION][0]
    assert files.faults() == {("lost", "moved")}


@pytest.mark.parametrize(
    "change",
    [
        {"to": "other"},
        {"sotbus": {"id": "other", "origin": ORIGIN}},
        {"sotbus": {"id": "ID-m0", "origin": ORIGIN | {"node": "ann.west"}}},
        {"sotbus": {"id": "ID-m0", "origin": ORIGIN, "re": "other"}},
        {"sotbus": {"id": "ID-m0"}},
    ],
)
def test_the_fields_of_a_line_are_checked(files: Files, change: dict[str, Any]) -> None:
    files.lines[INBOX][0] |= change
    assert files.faults() == {("altered", "m0")}


def test_a_last_line_without_its_newline_is_torn(files: Files) -> None:
    path = checker.mailboxes(files.write())[SESSION]
    path.write_bytes(path.read_bytes()[:-1])
    assert {fault.kind for fault in checker.check(files.base).faults} == {"torn", "lost"}


def test_a_message_may_not_be_shown_twice(files: Files) -> None:
    files.shown.append("m1")
    assert files.faults() == {("shown too often", "m1")}


@pytest.mark.parametrize(("bytes_a_message", "grown"), [(0, []), (15, ["mib"])])
def test_a_leak_is_distinguished_from_warm_up_and_spikes(bytes_a_message: int, grown: list[str]) -> None:
    def sample(messages: int) -> resources.Sample:
        spike = 20 * (messages % 10_000 == 0)
        mib = 50 + min(messages, 50_000) / 2_000 + spike + messages * bytes_a_message / 2**20
        return resources.Sample(messages, mib, 70 + spike, 20 + spike, messages / 1000)

    assert resources.judge([sample(messages) for messages in range(0, 1_000_001, 1000)])[1] == grown
