"""One tmux pane: what it shows, and keys that are sent only while its cursor is where it was seen (tmux(1))."""

from __future__ import annotations

import re
import subprocess
from dataclasses import dataclass

import trio

from sotbus.api import Screen

SGR = re.compile("\x1b\\[([0-9;:]*)m|\x1b\\][^\x1b\x07]*(?:\x07|\x1b\\\\)|\x1b.")
"""What ``capture-pane -e`` puts between the characters: attributes, and links."""

FIELDS = ("pane_dead", "pane_in_mode", "pane_pid", "cursor_x", "cursor_y", "pane_width")

STALE = "stale"

BOUND_S = 5.0
"""How long one command of tmux may take."""


@dataclass(frozen=True)
class PaneCapture:
    """What a pane shows. :param pid: of its own process."""

    pid: int
    screen: Screen

    def above(self) -> tuple[object, ...]:
        """All that must stay as it is while the pane is still: the cursor, and the rows up to the one below it."""
        return self.screen.row, self.screen.column, tuple(self.screen.lines[: self.screen.row + 2])


class Pane:
    """A pane of the server at a socket."""

    def __init__(self, socket: str, name: str) -> None:
        self._socket = socket
        self._name = name

    async def view(self) -> PaneCapture | None:
        """What it shows now; None where there is no such pane, or it is dead or in copy mode."""
        wanted = " ".join(f"#{{{field}}}" for field in FIELDS)
        words = ("display-message", "-p", "-t", self._name, wanted, ";", "capture-pane", "-e", "-p", "-t", self._name)
        printed = await self._run(*words)
        first, _, text = printed.partition("\n")
        values = first.split(" ")
        if len(values) != len(FIELDS) or values[0] == "1" or values[1] != "0":
            return None
        pid, column, row, width = map(int, values[2:])
        lines, dim = plain(text)
        return PaneCapture(pid, Screen(lines, row, column, width, dim))

    async def send(self, seen: PaneCapture, *keys: str) -> bool:
        """Send keys, if the cursor still is where it was seen; the server itself compares. Returns whether it did."""
        at = f"#{{&&:#{{==:#{{cursor_x}},{seen.screen.column}}},#{{==:#{{cursor_y}},{seen.screen.row}}}}}"
        still = f"#{{&&:{at},#{{==:#{{pane_in_mode}},0}}}}"
        send = " ".join(["send-keys", "-t", self._name, *keys])
        printed = await self._run("if-shell", "-F", "-t", self._name, still, send, f"display-message -p {STALE}")
        return printed == ""

    async def _run(self, *words: str) -> str:
        """What tmux prints; ``STALE`` where it fails."""
        with trio.move_on_after(BOUND_S):
            try:
                done = await trio.run_process(
                    ["tmux", "-S", self._socket, *words],
                    stdin=subprocess.DEVNULL,
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                )
            except OSError:
                return STALE
            return done.stdout.decode("utf-8", "replace") if done.returncode == 0 else STALE
        return STALE


def plain(text: str) -> tuple[list[str], frozenset[tuple[int, int]]]:
    """The lines of a captured pane without attributes, and the cells that are dim, each by row and column."""
    lines: list[str] = []
    dim: set[tuple[int, int]] = set()
    is_dim = False
    for row, line in enumerate(text.removesuffix("\n").split("\n")):
        shown, at = "", 0
        for found in SGR.finditer(line):
            shown, at = _add(shown, line[at : found.start()], row, dim, is_dim), found.end()
            if found[1] is not None:
                is_dim = _is_dim(found[1], is_dim)
        lines.append(_add(shown, line[at:], row, dim, is_dim))
    return lines, frozenset(dim)


def _add(shown: str, piece: str, row: int, dim: set[tuple[int, int]], is_dim: bool) -> str:
    if is_dim:
        dim.update((row, len(shown) + column) for column in range(len(piece)))
    return shown + piece


def _is_dim(codes: str, before: bool) -> bool:
    """Whether text is dim after these attributes: 2 begins it, 0, 1 and 22 end it."""
    values = iter(codes.split(";"))
    for code in values:
        if code in ("38", "48", "58"):  # a colour, whose numbers follow
            following = 4 if next(values, "") == "2" else 2
            for _ in range(following - 1):
                next(values, "")
        elif code == "2":
            before = True
        elif code in ("", "0", "22"):
            before = False
    return before
