"""A quick test of raw mailbox lines, which spares a search from parsing those that cannot match.

A sieve may let any line through, but never holds back one that the search wants. It looks for words, and also passes
each line in which JSON or a reader could have disguised one.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

ESCAPE = rb"\\u(?!00[01])"
"""The escape of a character that needs none. sotbus writes no such escape, but other programs do."""

ODD_TEXT = rb'"(?:msg|message|text)"(?!:")'
"""A text that may not be a string, and is then searched in another form than it is stored in."""

ODD_LABEL = rb'"label"(?!:"(?:[!#-&(-;=?-\[\]-_a-~]++ ?)*+")'
"""A label that :func:`sotbus.wire.label.clean` may change."""

DROPPED = ("\0", "\ufeff")
"""The characters that readers remove, so that they may stand within a word."""

FOLDED = {"i": "\u0130\u0131", "\u0307": "\u0130", "k": "\u212a", "s": "\u017f"}
"""The characters beyond ASCII that stand for these when case is ignored."""

FEW = 4
"""Maximum number of words that are always searched for separately."""

_UUID_MIDDLE = rb"-(?=([0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4})-)"  # matches may overlap


def _is_literal(character: str, *, ignores_case: bool) -> bool:
    """Check whether a line without an ``ESCAPE`` has this character as its own bytes, apart from ASCII case."""
    if character.isascii():
        return character >= " " and character not in '"\\/'
    if "\ud800" <= character <= "\udfff":
        return False
    return not ignores_case or character.lower() == character == character.upper()


def choose_word(text: str, *, ignores_case: bool = False, begins_string: bool = False) -> str:
    """Return the longest part of a text that a stored line must have, if one of its strings has the text."""
    literal = "".join(each if _is_literal(each, ignores_case=ignores_case) else "\n" for each in text)
    if begins_string and literal[:1].strip("\n"):
        literal = f'"{literal}'
    return max(literal.split("\n"), key=len)


def _find_all(block: bytes, needle: bytes) -> Iterator[int]:
    """Yield a position of some bytes in each line that has them. ``rfind`` is twice as fast as ``find``."""
    end = len(block)
    while (at := block.rfind(needle, 0, end)) >= 0:
        yield at
        end = block.rfind(b"\n", 0, at) + 1


class Clue:
    """The words and patterns of which a wanted line has at least one.

    :param words: results of :func:`choose_word`. With an empty one, every line has the clue.
    :param patterns: regular expressions that match within a line. They must be in lower case if case is ignored.
    :param in_mailbox: whether a word in a mailbox's name counts for all of its lines.
    :param is_plain: consider only lines as sotbus writes them, which is three times as fast.
    """

    def __init__(
        self,
        words: Iterable[str],
        patterns: Sequence[bytes] = (),
        *,
        ignores_case: bool = False,
        in_mailbox: bool = False,
        is_plain: bool = False,
    ) -> None:
        self.words = sorted(set(words))
        self._ignores_case = ignores_case
        self._in_mailbox = in_mailbox
        self._needles = [self._fold(word.encode()) for word in self.words]
        self._patterns = list(map(re.compile, patterns if is_plain else (ESCAPE, *patterns)))
        rare = set() if is_plain else set(DROPPED)
        if ignores_case:
            rare.update(*(FOLDED.get(letter, "") for letter in "".join(self.words).lower()))
        self._rare = [character.encode() for character in rare]
        self._by_middle: dict[bytes, list[bytes]] = {}
        if len(self._needles) > FEW:
            self._group_ids()

    def _group_ids(self) -> None:
        """Set the words with a UUID apart, since one pass finds all of them. A name may stand for hundreds."""
        others = []
        for needle in self._needles:
            if middle := re.search(_UUID_MIDDLE, needle):
                self._by_middle.setdefault(middle[1], []).append(needle)
            else:
                others.append(needle)
        self._needles = others

    def _fold(self, data: bytes) -> bytes:
        return data.lower() if self._ignores_case else data

    def is_in_mailbox(self, stem: str) -> bool:
        """Check whether the name of a mailbox's file gives this clue to all of its lines."""
        return self._in_mailbox and any(self.find(f'"{stem}'.encode(errors="replace")))

    def find(self, block: bytes) -> Iterator[int]:
        """Yield the position after the first byte of a match, at least once for each line that has this clue."""
        block = self._fold(block)
        needles = self._needles + [rare for rare in self._rare if all(byte in block for byte in rare)]
        if self._by_middle:
            for middle in self._by_middle.keys() & re.findall(_UUID_MIDDLE, block):
                needles += self._by_middle[middle]
        for needle in needles:
            for at in _find_all(block, needle):
                yield at + 1
        for pattern in self._patterns:
            at = 0
            while found := pattern.search(block, at):
                yield found.start() + 1
                at = block.find(b"\n", found.start()) + 1 or len(block)


def find_since(since: str) -> list[Clue]:
    """Return the clue of a line with a time stamp from ``since`` on, if that is one."""
    if not message.is_stamp(since):
        return []
    later = ""
    for character in reversed(since):
        has_higher = character in "012345678"
        later = f"(?:{character}{later}|[{int(character) + 1}-9])" if has_higher else character + later
    return [Clue([], [rf'"(?=\d{{4}}-\d\d-\d\dT){later}'.encode()])]


class Sieve(NamedTuple):
    """The clues that each wanted line has. Without any, all lines pass.

    :param clues: the rarest first.
    :param endings: if there are any, the ID or the thread of each wanted message ends with one.
    """

    clues: Sequence[Clue] = ()
    endings: Sequence[str] = ()

    @classmethod
    def of_ids(cls, endings: Iterable[str]) -> Sieve:
        """Return the sieve for the messages whose ID or thread has one of these endings, or is one of them."""
        endings = sorted(set(endings))
        words = list(map(choose_word, endings))
        return cls([Clue(words)], endings) if words and all(words) else cls()

    def adding(self, clues: Iterable[Clue]) -> Sieve:
        return self._replace(clues=[*self.clues, *(clue for clue in clues if all(clue.words))])

    def in_mailbox(self, stem: str) -> Sieve:
        """Return the sieve for the lines of one mailbox."""
        return self._replace(clues=[clue for clue in self.clues if not clue.is_in_mailbox(stem)])

    def sift(self, block: bytes, offset: int) -> list[tuple[int, bytes]]:
        """Return the offset and text of the lines that pass, in order. The sieve must have a clue.

        :param block: complete lines, which begin at ``offset`` in their file.
        """
        first, *others = self.clues
        starts = sorted({block.rfind(b"\n", 0, at) + 1 for at in first.find(block)})
        lines = [(offset + start, block[start : block.index(b"\n", start)]) for start in starts]
        for clue in others:
            lines = [(start, line) for start, line in lines if any(clue.find(line))]
        return lines


ALL_LINES = Sieve()
