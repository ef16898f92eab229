"""Add and remove the comma-separated members between a pair of brackets, in JSON, TOML or YAML."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from sotbus.config.syntax import lines


@dataclass
class Member:
    """The text offsets of one member of a list or table.

    Its key, if it has one, spans ``start`` to ``key_end``. Its value spans ``value`` to ``end``.
    """

    start: int
    key_end: int
    value: int
    end: int
    comma: int | None = None


class Brackets:
    """A bracketed list or table in a file's text, whose opening bracket is at the offset ``opening``.

    :param tokens: a pattern that matches every token of the format, and comments as the group ``comment``.
    """

    def __init__(self, text: str, opening: int, tokens: re.Pattern[str]) -> None:
        self.text, self.opening = text, opening
        self.members: list[Member] = []
        self._comments: list[re.Match[str]] = []
        depth, member, previous = 0, None, ""
        for token in tokens.finditer(text, opening + 1):
            word = token[0]
            if token["comment"]:
                self._comments.append(token)
            elif depth == 0 and word in ("]", "}"):
                self.closing = token.start()
                return
            elif depth == 0 and word == ",":
                self.members[-1].comma, member = token.start(), None
            elif not word.isspace():
                if member is None:
                    self.members.append(member := Member(*[token.start()] * 4))
                elif depth == 0 and word in (":", "="):
                    member.key_end = member.end
                elif depth == 0 and previous in (":", "="):
                    member.value = token.start()
                member.end, previous = token.end(), word
                depth += (word in ("[", "{")) - (word in ("]", "}"))
        raise ValueError("unclosed bracket")

    def append(self, inline: str, block: Sequence[str] = (), indent: str = "") -> str:
        """Return the file's text with a member added at the end of this list or table, laid out like the previous one.

        :param inline: the new member, written on one line.
        :param block: the new member, written on several lines. If given, it is used when members start on new lines.
        :param indent: used only if the brackets are empty. If given, the member starts on a new line, indented by this
            much more than the line of the opening bracket.
        """
        text, newline = self.text, lines.newline(self.text)

        def own_lines(margin: str) -> str:
            return "".join(newline + margin + line for line in block or [inline])

        if not self.members:
            margin = lines.indentation(text, self.opening)
            if not indent:
                return _splice(text, self.opening + 1, inline)
            if self._comments:
                return _splice(text, self._comments[-1].end(), own_lines(margin + indent))
            return _splice(text, self.closing, own_lines(margin + indent) + newline + margin)
        last = self.members[-1]
        if not self._begins_line(last):
            return _splice(text, last.end, f", {inline}")
        at = last.end if last.comma is None else last.comma + 1
        for comment in self._comments:  # a comment beside the last member stays beside it
            if comment.start() >= at and not text[at : comment.start()].strip(" \t"):
                at = comment.end()
        new = own_lines(lines.indentation(text, last.start))
        return _splice(_splice(text, at, new), last.end, ",") if last.comma is None else _splice(text, at, f"{new},")

    def remove(self, index: int) -> str:
        """Return the text without a member. Comments stay, even those inside the member."""
        text, member = self.text, self.members[index]
        comma_before = self.members[index - 1].comma if index else None
        margin = lines.newline(text) + lines.indentation(text, member.start)
        inside = "".join(
            comment[0] + margin for comment in self._comments if member.start < comment.start() < member.end
        )
        if not inside and comma_before is not None and not text[comma_before + 1 : member.start].strip(" \t"):
            return text[:comma_before] + text[member.end :]
        before, after = text[: member.start] + inside, text[member.end :]
        if member.comma is not None:
            after = text[member.end : member.comma] + text[member.comma + 1 :]
        elif comma_before is not None:
            before = before[:comma_before] + before[comma_before + 1 :]
        if not (inside or self._begins_line(member)):
            return before + (after if member.comma is None else after.lstrip(" \t"))
        follows_comment = inside or any(
            not text[comment.end() : member.start].strip() and not comment[0].startswith("/*")
            for comment in self._comments
            if comment.end() <= member.start
        )
        if not re.match(r"[ \t]*[\r\n]" if follows_comment else r"[ \t]*[\r\n\]}]", after):
            return before + after.lstrip(" \t")
        if len(self.members) == 1 and not self._comments:
            after = after.lstrip()
        return before.rstrip(" \t").removesuffix("\n").removesuffix("\r") + after

    def _begins_line(self, member: Member) -> bool:
        return not self.text[lines.start(self.text, member.start) : member.start].strip()


def _splice(text: str, position: int, new: str) -> str:
    return text[:position] + new + text[position:]
