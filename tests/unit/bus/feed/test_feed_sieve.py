"""A sieve passes every line that its filter accepts, however that line was written."""

import json
import os
import random
import re
from functools import partial
from types import SimpleNamespace

import pytest

from sotbus.bus.feed import mailbox_files, reader
from sotbus.bus.feed.entry import parse_filed
from sotbus.bus.feed.filters import build_filter, sift_ending
from sotbus.bus.feed.naming import FeedNaming
from sotbus.bus.feed.pattern_words import find_clue
from sotbus.bus.feed.reader import BoxReader, SessionReader
from sotbus.bus.feed.scope import Scope
from sotbus.bus.feed.selection import NameMatcher
from sotbus.bus.feed.sieve import ALL_LINES, FOLDED, find_since
from sotbus.client.session.mail import Mailboxes, SessionMailbox
from sotbus.client.state_folder import StateMail
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire import message
from sotbus.wire.history import NO_END, Bearer
from sotbus.wire.id_endings import has_ending

START_S = 1_600_000_000
IDS = [f"{digit * 8}-9a4d-4e7f-8b2{digit}-0c5d6e7f8a90" for digit in "abcdef"]
NAMES = ["kim", "Kim", "\u212aim", "k'im", " kim", "k\x01im", "sé", "s_", "a/b", "a  b", "a b", "İs", "None", "api"]
PIECES = [
    "disk",
    "DISK",
    "di\u017f\u212a",
    "dİsk",
    "dısk",
    "di\ufeffsk",
    "a/b",
    'a"b',
    "a\\b",
    "a\r\nb",
    "é",
    "É",
    "完了",
    "😀",
]
ODD_TEXTS = [None, 1e3, ["disk", None], {"a": True}, ["\xad"]]
ATOMS = ["disk", "a/b", 'a"b', r"a\\b", r"a\nb", "é", "完了", "😀", "None", "1000", "xad", "sk", ".", r"\w", "[d]", " "]
FORMS = [
    "{}",
    "{}",
    "{}{}",
    "{}|{}",
    "({})?{}",
    "(?:{})+{}",
    "(?i:{}){}",
    "(?!{}){}",
    "({}|){}",
    "^{}$",
    "(?:{}){{0}}{}",
]
MESSAGE_IDS = ["01ABCDEFGHJKMNPQRSTVWXYZ12", "01ABCDEFGHJKMNPQRSTVWXYZ34", "job/7é", 'a"b-job', "f" * 64]


def write_line(chance, at_s):
    """Return a line as sotbus, sot-comm, another JSON library or a damaged disk might have left it."""
    text = " ".join(chance.choices(PIECES, k=2)) if chance.random() < 0.9 else chance.choice(ODD_TEXTS)
    value = {"from": chance.choice([*NAMES, None]), "to": chance.choice(NAMES + IDS), "repo": "r"}
    value |= {chance.choice(["msg"] * 5 + ["message", "text"]): text, "ts": message.stamp(at_s)}
    if chance.random() < 0.7:
        origin = {"id": chance.choice([*IDS, f"{IDS[0]}/x", "anon"]), "node": "u.vm", "label": chance.choice(NAMES)}
        extra = chance.choice(
            [("thread", chance.choice(MESSAGE_IDS)), ("to_name", chance.choice(NAMES)), ("passed", 1)]
        )
        value["sotbus"] = dict([("id", chance.choice(MESSAGE_IDS)), ("origin", origin), extra])
    separators = (",", ":") if chance.random() < 0.8 else (", ", " : ")
    line = json.dumps(value, ensure_ascii=chance.random() < 0.2, separators=separators)
    if chance.random() < 0.2:
        line = line.replace("/", "\\/")
    if chance.random() < 0.1:
        letter = chance.choice("ikmsA2")
        line = re.sub(rf"\\u....|\\.|({letter})", lambda found: rf"\u{ord(letter):04X}" if found[1] else found[0], line)
    data = line.encode()
    if chance.random() < 0.1:
        data = data.replace(b"i", b"i\0").replace(b"Z", b"\0Z")
    return chance.choice([b""] * 8 + [b"\n\n", b"\xef\xbb\xbf", b"torn\n"]) + data + b"\n"


def has_id(typed, entry):
    return has_ending(entry.id, typed) or has_ending(entry.thread, typed)


def choose_filter(chance):
    """Return a test and its sieve."""
    given = {"since": "", "grep": None, "threads": [], "sender": None}
    for kind in chance.choices(["grep", "grep", "sender", "party", "threads", "ending"], k=chance.choice([1, 1, 2])):
        if kind == "ending":
            typed = chance.choice(MESSAGE_IDS)[chance.choice([0, -4]) :].lower()
            return partial(has_id, typed), sift_ending(typed)
        if kind == "grep":
            pattern = chance.choice(FORMS).format(*chance.choices(ATOMS, k=2))
            given[kind] = re.compile(chance.choice(["", "", "(?i)", "(?x)"]) + pattern)
        elif kind == "threads":
            given[kind] = chance.sample(MESSAGE_IDS, 2)
        else:
            form = chance.choice(["{}", "{}", "@{}", "{}@vm", "{}:r", "[{}:r]", "kim · {}@u.vm", "{}/x"])
            typed = form.format(chance.choice([*NAMES, *IDS[:2], IDS[2][:8].upper()]))
            known = chance.sample(IDS, chance.choice([0, 1, 5]))
            bearers = [Bearer(id=each, handle=chance.choice(["", "api"]), since=0, until=NO_END) for each in known]
            given[kind] = NameMatcher(FeedNaming("u.vm", lambda _: "", str), typed, bearers)
    return build_filter(**given)


@pytest.mark.parametrize("seed", range(3))
def test_a_sieve_passes_every_wanted_line(seed):
    chance = random.Random(seed)
    block = b"".join(write_line(chance, START_S) for _ in range(120))
    lines = [(found.start(), found[0]) for found in re.finditer(rb"[^\n]+", block)]
    boxes = [("instance", IDS[0]), ("instance", "0"), ("handle", "Kim"), ("handle", "web"), ("subagent", "0")]
    entries = {box: list(filter(None, (parse_filed(line, *box, at) for at, line in lines))) for box in boxes}
    held_back = 0
    for _ in range(200):
        is_wanted, sieve = choose_filter(chance)
        kind, stem = chance.choice(boxes)
        if (sieve := sieve.in_mailbox(stem)).clues:
            passed = sieve.sift(block, 0)
            assert {(entry.offset, entry.line) for entry in entries[kind, stem] if is_wanted(entry)} <= set(passed)
            held_back += len(lines) - len(passed)
    assert held_back > 5000


@pytest.fixture
def mail(world, monkeypatch):
    """Two mailboxes of many blocks, with both kinds of reader."""
    monkeypatch.setattr(mailbox_files, "SIFTED_BYTES", 600)
    monkeypatch.setattr("sotbus.folder.mailbox.blocks.BLOCK_BYTES", 2000)
    folder = StateMail(DEFAULTS, str(world.base / "state"), "instance")
    folder.ensure()
    client = world.client("a").with_folder(folder)
    chance = random.Random(0)
    for number, key in enumerate(IDS[:2]):
        with open(folder.inbox(key), "wb") as file:
            file.writelines(write_line(chance, START_S + 2 * step + number) for step in range(40))
    scope = Scope(Mailboxes([SessionMailbox(client, IDS[0])]), [SessionMailbox(client, IDS[1])])
    box = BoxReader({"instance": client}, lambda _: None, pytest.fail)
    return SimpleNamespace(folder=folder, box=box, session=SessionReader(scope, print))


def search(mail_reader, *arguments):
    with mail_reader.search(*arguments) as found:
        return [entry.line for entry in found]


@pytest.mark.parametrize("kind", ["box", "session"])
def test_a_sifted_search_gives_the_same_messages(mail, kind, monkeypatch):
    chance, mail_reader = random.Random(1), getattr(mail, kind)
    for _ in range(20):
        passes, sieve = choose_filter(chance)
        most, since = chance.choice([None, 3]), chance.choice(["", message.stamp(START_S + chance.randrange(80))])

        def is_wanted(entry, passes=passes, since=since):
            return entry.ts >= since and passes(entry)

        sifted = search(mail_reader, is_wanted, most, since, sieve)
        with monkeypatch.context() as patch:
            patch.setattr(reader, "_sift_copies", lambda: ALL_LINES)
            assert sifted == search(mail_reader, is_wanted, most)


def rewrite(mail, texts_and_times):
    os.unlink(mail.folder.inbox(IDS[1]))
    with open(mail.folder.inbox(IDS[0]), "wb") as file:
        file.writelines(message.encode("x", "y", "r", text, message.stamp(at_s)) for text, at_s in texts_and_times)


def test_a_search_parses_only_candidates_and_stops_at_old_mail(mail, monkeypatch):
    rewrite(mail, [("new" if step == 298 else "old", START_S + step) for step in range(300)])
    parsed, sifted, parse = [], [], message.parse
    monkeypatch.setattr(message, "parse", lambda line: parsed.append(line) or parse(line))
    is_wanted, sieve = build_filter(since="", grep=re.compile("new"), threads=[], sender=None)
    assert len(search(mail.box, is_wanted, None, "", sieve)) == 1
    assert len(set(parsed)) == 1

    sift = type(sieve).sift
    monkeypatch.setattr(type(sieve), "sift", lambda *given: sifted.append(given) or sift(*given))
    assert len(search(mail.box, is_wanted, None, message.stamp(START_S + 297), sieve)) == 1
    assert len(sifted) == 1


def test_matches_from_a_slow_clock_hide_no_earlier_match(mail):
    rewrite(mail, [("needle", START_S + 900), *[("needle", 0), ("hay", START_S + 900)] * 30])
    since = message.stamp(START_S)
    is_wanted, sieve = build_filter(since=since, grep=re.compile("needle"), threads=[], sender=None)
    assert len(search(mail.box, is_wanted, None, since, sieve)) == 1


def test_the_clue_of_a_time_passes_exactly_the_later_stamps():
    chance = random.Random(0)
    stamps = [message.stamp(START_S + chance.choice([-1, 1]) * int(10 ** chance.uniform(0, 9))) for _ in range(100)]
    block = "".join(f'"{stamp}"\n' for stamp in stamps).encode()
    for since in stamps[:20]:
        passed = ALL_LINES.adding(find_since(since)).sift(block, 0)
        assert [json.loads(line) for _, line in passed] == [stamp for stamp in stamps if stamp >= since]


def test_all_characters_that_fold_to_ascii_are_known():
    others = "".join(map(chr, range(0x80, 0x20000)))
    assert set(re.findall("(?i)[a-z]", others)) == set("".join(FOLDED.values()))


@pytest.mark.parametrize(
    ("pattern", "words"),
    [("loss.*is nan", ["is nan"]), ("(?i)error|Panic", ["Panic", "error"]), ("(ab)+c?", ["ab"]), (r"a|\d", [""])],
)
def test_the_words_of_a_pattern(pattern, words):
    assert find_clue(re.compile(pattern)).words == words
